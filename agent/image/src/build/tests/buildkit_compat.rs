//! Compatibility tests for COPY, ADD and related behavior, adapted from moby/buildkit
//! (`frontend/dockerfile/*_test.go`).

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixListener;

use super::*;

impl Fixture {
    /// Returns the metadata of `path` from the topmost layer that contains it.
    pub(super) async fn stat(&self, path: &str) -> Option<Metadata> {
        let image = self.store.resolve("app:1").await.unwrap().unwrap();
        let snapshot = self.store.prepare_snapshot("look", &image).await.unwrap();
        self.store.remove_snapshot("look").await.unwrap();
        snapshot.lower.iter().find_map(|layer| fs::symlink_metadata(layer.join(path)).ok())
    }

    pub(super) async fn build_ok(&self, dockerfile: &str) {
        let built = tokio::time::timeout(Duration::from_secs(60), self.build(dockerfile)).await;
        built.expect("the build should finish in time").0.unwrap();
    }
}

#[tokio::test]
async fn octal_chmod_applies_to_created_parent_dirs() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("foo", "text");
    for (copy, dir, mode) in [
        ("COPY foo /a/foo", "a", 0o755),
        ("COPY --chmod=777 foo /a/foo", "a", 0o777),
        ("COPY --chmod=4770 foo /a/b/foo", "a/b", 0o770),
        ("COPY --chmod=go= foo /a/foo", "a", 0o755),
    ] {
        fixture.build_ok(&format!("FROM scratch\n{copy}\n")).await;
        let found = fixture.stat(dir).await.unwrap();
        assert_eq!(found.mode() & 0o7777, mode, "{copy}");
    }
}

#[tokio::test]
async fn extracted_files_keep_their_mode() {
    let Some(fixture) = Fixture::new().await else { return };
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(4);
    header.set_mode(0o640);
    archive.append_data(&mut header, "tool", &b"tool"[..]).unwrap();
    fs::write(fixture.context().join("app.tar"), archive.into_inner().unwrap()).unwrap();
    fixture.build_ok("FROM scratch\nADD --chmod=777 --chown=5:6 app.tar /out/\n").await;
    for (path, mode) in [("out", 0o755), ("out/tool", 0o640)] {
        let found = fixture.stat(path).await.unwrap();
        let own = (found.mode() & 0o7777, found.uid(), found.gid());
        assert_eq!(own, (mode, 5, 6), "{path}");
    }
}

#[tokio::test]
async fn destination_is_relative_to_workdir() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("foo", "text");
    for (copy, path) in [
        ("COPY foo $NONE", "a/b/foo"),
        ("COPY --link foo $NONE", "a/b/foo"),
        ("COPY foo ..", "a/foo"),
        ("COPY foo ../c/.", "a/c/foo"),
    ] {
        fixture.build_ok(&format!("FROM scratch\nWORKDIR /a/b\n{copy}\n")).await;
        assert_eq!(fixture.read("app:1", path).await.as_deref(), Some("text"), "{copy}");
    }
}

#[tokio::test]
async fn socket_is_copied_as_empty_file() {
    let Some(fixture) = Fixture::new().await else { return };
    let _listener = UnixListener::bind(fixture.context().join("socket")).unwrap();
    fixture.build_ok("FROM scratch\nCOPY . /all/\nCOPY socket /\n").await;
    for path in ["all/socket", "socket"] {
        let found = fixture.stat(path).await.unwrap();
        assert!(found.is_file() && found.len() == 0, "{path}: {found:?}");
    }
}

#[tokio::test]
async fn parents_are_preserved_from_pivot() {
    let Some(fixture) = Fixture::new().await else { return };
    for path in ["a/b/c/d/e", "a/b2/c/d/e", "a/b2/c/d/k/e", "a/b3/x", "a/b4"] {
        fixture.write(path, path);
    }
    for (sources, want) in [
        ("a/b*/./c/**/e", &["c/d/e", "c/d/k/e"][..]),
        ("a/b2/c*/./d/**/e", &["d/e", "d/k/e"]),
        ("a/b2/./c/d/k", &["c/d/k/e"]),
        ("a/*/x", &["a/b3/x"]),
    ] {
        fixture.build_ok(&format!("FROM scratch\nCOPY --parents {sources} /out/\n")).await;
        for path in want {
            let path = format!("out/{path}");
            assert!(fixture.stat(&path).await.is_some(), "{sources}: {path}");
        }
    }
    let (missing, _) = fixture.build("FROM scratch\nCOPY --parents a/b3/./c/d /out/\n").await;
    let missing = missing.unwrap_err().to_string();
    assert!(missing.contains("\"a/b3/c/d\" not found"), "{missing}");
}

#[tokio::test]
async fn onbuild_trigger_can_require_unplanned_stage() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.build_ok("FROM scratch\nONBUILD COPY --from=tools /tool /bin/tool\n").await;
    let stages =
        "FROM scratch AS first\nRUN write tool T\nFROM first AS tools\nRUN append tool !\n";
    fixture.build_ok(&format!("{stages}FROM app:1\n")).await;
    assert_eq!(fixture.read("app:1", "bin/tool").await.as_deref(), Some("T!"));
}

#[tokio::test]
async fn dockerfile_can_set_source_date_epoch() {
    let Some(fixture) = Fixture::new().await else { return };
    let dockerfile = "ARG SOURCE_DATE_EPOCH=42\nFROM scratch\nWORKDIR /new\nCOPY <<a /new/\na\n";
    fixture.build_ok(dockerfile).await;
    for path in ["new", "new/a"] {
        assert_eq!(fixture.stat(path).await.unwrap().mtime(), 42, "{path}");
    }
    let image = fixture.store.resolve("app:1").await.unwrap().unwrap();
    assert_eq!(image.config.created().as_deref(), Some("1970-01-01T00:00:42Z"));
    let wrong = fixture.build("ARG SOURCE_DATE_EPOCH=now\nFROM scratch\n").await.0.unwrap_err();
    assert!(wrong.to_string().contains("seconds since 1970"), "{wrong}");
}

#[tokio::test]
async fn invalid_dockerignore_fails_only_if_context_is_used() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write(".dockerignore", "a\n[\n");
    fixture.build_ok("FROM scratch\nRUN write a 1\n").await;
    let error = fixture.build("FROM scratch\nCOPY . /\n").await.0.unwrap_err().to_string();
    assert!(error.contains(".dockerignore:2"), "{error}");
}

#[tokio::test]
async fn named_context_can_be_scratch() {
    let Some(fixture) = Fixture::new().await else { return };
    let scratch = |name: &str| (name.to_owned(), Context::Image("scratch".to_owned()));
    let dockerfile = "FROM docker.io/library/busybox:latest\nCOPY --from=none / /\nCOPY <<a /\na\n";
    let request = BuildRequest {
        spec: spec(dockerfile),
        contexts: ["busybox", "none"].map(scratch).into(),
        credentials: RegistryCredentials::default(),
        ssh: BTreeMap::new(),
        client: None,
    };
    let (sender, _receiver) = mpsc::channel(64);
    fixture.builder.build(fixture.runner.clone(), request, sender).await.unwrap();
    assert_eq!(fixture.read("app:1", "a").await.as_deref(), Some(""));
}

#[tokio::test]
async fn no_op_step_keeps_image_reproducible() {
    let Some(fixture) = Fixture::new().await else { return };
    let dockerfile = "FROM scratch\nWORKDIR /app\nWORKDIR /app\n";
    let first = fixture.build(dockerfile).await.0.unwrap();
    assert_eq!(fixture.build(dockerfile).await.0.unwrap().id, first.id);
}

#[tokio::test]
async fn unknown_chown_name_falls_back_to_root_with_a_warning() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("a", "text");
    let (done, captured) = fixture.build("FROM scratch\nCOPY --chown=5:staff a /a\n").await;
    done.unwrap();
    let found = fixture.stat("a").await.unwrap();
    assert_eq!((found.uid(), found.gid(), captured.warnings.len()), (5, 0, 1));
}

#[tokio::test]
async fn parents_creates_destination_without_a_match() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.build_ok("FROM scratch\nCOPY --parents d/*.none /o/\n").await;
    assert!(fixture.stat("o").await.unwrap().is_dir());
}

#[tokio::test]
async fn destination_is_cleaned_before_symlinks_are_followed() {
    let Some(fixture) = Fixture::new().await else { return };
    fixture.write("d/a", "text");
    std::os::unix::fs::symlink("/p/q", fixture.context().join("l")).unwrap();
    fixture.build_ok("FROM scratch\nCOPY . /\nCOPY d/a /l/../\n").await;
    assert!(fixture.stat("a").await.is_some());
}
