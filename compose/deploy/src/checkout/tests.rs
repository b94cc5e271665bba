//! Tests of commits as archives in memory.

mod encodings;
mod environments;
mod exports;
mod fetches;
mod settings;

mod drafts;

use std::collections::BTreeSet;
use std::path::Path;

use shoal_compose::Stack;
use shoal_lock::Mutex;
use shoal_proto::v1::ProjectFile;
use shoal_proto::v1::build_progress::Progress;

use super::builds::ListedJob;
use super::*;
use crate::ProjectSource;

const LFS_POINTER: &str = "version https://git-lfs.github.com/spec/v1\noid sha256:0\nsize 1\n";
const BUILT: (&str, &str) = ("deploy/compose.yaml", "services: {web: {build: ../app}}");
const DOCKERFILE: (&str, &str) = ("app/Dockerfile", "FROM scratch\nCOPY . /");

/// Packs files as Git does. The text `-> TARGET` is a symlink, `submodule` is a submodule,
/// and `deferred` is an entry that has not been exported.
fn archive(files: &[(&str, &str)]) -> OwnedFd {
    let (mut archive, mut seen) = (tar::Builder::new(Vec::new()), BTreeSet::new());
    for &(path, text) in files {
        let parents = path.match_indices('/').map(|(end, _)| (&path[..end], "submodule"));
        for (path, text) in parents.chain([(path, text)]).filter(|(path, _)| seen.insert(*path)) {
            let mut header = tar::Header::new_gnu();
            header.set_mode(0o664);
            header.set_size(0);
            if let Some(target) = text.strip_prefix("-> ") {
                header.set_entry_type(tar::EntryType::Symlink);
                archive.append_link(&mut header, path, target).unwrap();
            } else if text == "submodule" {
                header.set_entry_type(tar::EntryType::Directory);
                archive.append_data(&mut header, format!("{path}/"), &[][..]).unwrap();
            } else if text == "deferred" {
                header.set_entry_type(tar::EntryType::Fifo);
                archive.append_data(&mut header, path, &[][..]).unwrap();
            } else {
                header.set_size(text.len() as u64);
                archive.append_data(&mut header, path, text.as_bytes()).unwrap();
            }
        }
    }
    let file = rustix::fs::memfd_create("archive", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
    rustix::io::write(&file, &archive.into_inner().unwrap()).unwrap();
    file
}

/// Takes every step that needs no agent, and also returns the hashes of the builds' inputs.
fn load_with(
    project: ComposeProject,
    files: &[(&str, &str)],
) -> Result<(Checkout, Stack, Vec<String>), crate::SourceError> {
    let directory = absolute(ROOT, "deploy");
    let settings = StackSource { directory, project: Some(project), ..StackSource::default() };
    let (checkout, mut stack) =
        Checkout::parse("shop", settings, &Additions::default(), archive(files), None)?;
    checkout.check_mounts(&stack)?;
    crate::read_files(&checkout, &mut stack)?;
    let mut inputs = Vec::new();
    for job in crate::build::jobs(&checkout, &stack, &Vec::from_iter(&stack.builds))? {
        inputs.push(ListedJob::new(&checkout.tree, job)?.inputs);
    }
    Ok((checkout, stack, inputs))
}

fn refusal(files: &[(&str, &str)]) -> String {
    load_with(ComposeProject::default(), files)
        .err()
        .map(|error| error.to_string())
        .unwrap_or_default()
}

fn secret(path: &str, text: &str) -> ProjectFile {
    ProjectFile { path: path.into(), content: text.into(), executable: false }
}

#[test]
fn no_compose_key_reads_outside_the_commit() {
    for compose in [
        "include: [PATH]",
        "services: {a: {extends: {file: PATH, service: a}}}",
        "services: {a: {image: a, env_file: PATH}}",
        "services: {a: {image: a, label_file: PATH}}",
        "services: {a: {image: a, volumes: ['PATH:/data']}}",
        "services: {a: {image: a, secrets: [s]}}\nsecrets: {s: {file: PATH}}",
        "services: {a: {build: PATH}}",
        "services: {a: {build: {context: ../app, dockerfile: PATH}}}",
        "services: {a: {build: {context: ../app, additional_contexts: {b: PATH}}}}",
        "services: {a: {build: {context: ../app, secrets: [s]}}}\nsecrets: {s: {file: PATH}}",
    ] {
        for (path, expected) in [
            ("../../etc/passwd", "the path is outside the repository"),
            ("../absolute/passwd", "a symlink points outside the repository"),
            ("../relative/etc/passwd", "a symlink points outside the repository"),
            ("../cycle", "too many levels of symlinks"),
            ("../module/file", "/module is a submodule"),
            ("../large", "/large is a Git LFS file"),
        ] {
            let compose = compose.replace("PATH", path);
            let error = refusal(&[
                ("deploy/compose.yaml", &compose),
                DOCKERFILE,
                ("absolute", "-> /etc"),
                ("relative", "-> deploy/../.."),
                ("cycle", "-> cycle"),
                ("module", "submodule"),
                ("large", LFS_POINTER),
            ]);
            assert!(error.contains(expected), "{compose}: {error}");
        }
    }
}

#[test]
fn implicit_files_cannot_be_symlinks_to_the_host() {
    for name in ["deploy/.env", "deploy/compose.override.yml", "app/.dockerignore"] {
        let error = refusal(&[BUILT, DOCKERFILE, (name, "-> /etc/passwd")]);
        assert!(error.contains("outside the repository"), "{name}: {error}");
    }
}

#[test]
fn missing_files_point_to_secret_files() {
    for keys in ["env_file: .env", "secrets: [s]", "volumes: ['./key.pem:/key.pem']"] {
        let compose = format!("services: {{a: {{image: a, {keys}}}}}\nsecrets: {{s: {{file: s}}}}");
        let error = refusal(&[("deploy/compose.yaml", &compose)]);
        assert!(error.contains("--secret-file"), "{keys}: {error}");
    }
}

#[test]
fn malformed_archives_are_refused() {
    assert!(refusal(&[("link", "-> /etc"), ("link/file", "")]).contains("invalid path"));
    assert!(refusal(&[("link", &format!("-> {}", "a".repeat(1 << 20)))]).contains("too long"));
}

#[test]
fn unfetched_contents_must_be_excluded_from_a_context() {
    for entry in [("app/vendor/a", "submodule"), ("app/vendor/a", LFS_POINTER)] {
        assert!(refusal(&[BUILT, DOCKERFILE, entry]).contains("list it in .dockerignore"));
        assert_eq!(refusal(&[BUILT, DOCKERFILE, entry, ("app/.dockerignore", "vendor")]), "");
    }
}

#[test]
fn stack_inputs_change_only_with_what_the_project_reads() {
    let compose = "include: [../shared/db.yaml]\n\
        services: {web: {build: {context: ../app, secrets: [npm]}, env_file: ../web.env, \
        volumes: ['../conf:/conf', './data:/data'], secrets: [key], configs: [site]}}\n\
        secrets: {key: {file: ../key}, npm: {file: ../npm}}\nconfigs: {site: {file: ../site}}";
    let hash = |change: (&str, &str)| {
        let mut files = vec![change, (BUILT.0, compose), DOCKERFILE];
        files.extend([
            ("shared/db.yaml", "services: {db: {image: db}}"),
            ("app/.dockerignore", "*.md"),
        ]);
        files.extend(["web.env", "conf/a", "key", "npm", "site"].map(|path| (path, "A=1")));
        let (checkout, stack, _) = load_with(ComposeProject::default(), &files).unwrap();
        super::inputs::hash(&checkout, &stack, &[]).unwrap()
    };

    let original = hash(("README", ""));
    for path in ["other/main", "deploy/README", "app/notes.md", "shared/other.yaml"] {
        assert_eq!(hash((path, "A=2")), original, "{path}");
    }
    for change in [
        ("shared/db.yaml", "services: {db: {image: 'db:2'}}"),
        ("deploy/compose.override.yaml", "services: {web: {init: true}}"),
        ("deploy/.env", "A=2"),
        ("web.env", "A=2"),
        ("conf/a", "A=2"),
        ("conf/a", "-> b"),
        ("conf/b", ""),
        ("deploy/data/seed", ""),
        ("key", "A=2"),
        ("npm", "A=2"),
        ("site", "A=2"),
        ("app/main", ""),
        ("app/Dockerfile", "FROM busybox"),
    ] {
        assert_ne!(hash(change), original, "{change:?}");
    }
}

#[test]
fn file_is_hashed_only_once() {
    let file = archive(&[("a", "one"), ("b", "two")]);
    let tree = tree::Tree::open(file.try_clone().unwrap(), None).unwrap();
    let hash = |path: &str| tree.hash(&[], tree.find(path).unwrap().1).unwrap();
    let first = hash("/repository/a");
    assert_ne!(first, hash("/repository/b"));

    // The contents of the first file follow its header.
    rustix::io::pwrite(&file, b"new", 512).unwrap();
    assert_eq!(hash("/repository/a"), first);
}

#[test]
fn commit_id_is_an_input_only_if_the_project_refers_to_it() {
    for (keys, is_input) in [
        ("image: web", false),
        ("image: 'web:${SHOAL_GIT_COMMIT}'", true),
        ("build: {context: ../app, args: [SHOAL_GIT_COMMIT]}", true),
    ] {
        let compose = format!("services: {{web: {{{keys}}}}}");
        let [first, second] = ["1111", "2222"].map(|commit| {
            let directory = absolute(ROOT, "deploy");
            let settings = StackSource { directory, ..StackSource::default() };
            let additions = Additions { commit: commit.to_owned(), ..Additions::default() };
            let files = archive(&[(BUILT.0, &compose), DOCKERFILE]);
            let (checkout, stack) =
                Checkout::parse("shop", settings, &additions, files, None).unwrap();
            super::inputs::hash(&checkout, &stack, &[])
        });
        assert_eq!(first != second, is_input, "{keys}");
    }
}

#[test]
fn build_inputs_change_only_with_the_included_files() {
    let inputs = |file| {
        let files = [file, BUILT, DOCKERFILE, ("app/.dockerignore", "*.md"), ("app/main", "1")];
        load_with(ComposeProject::default(), &files).unwrap().2
    };
    let original = inputs(("README", ""));
    assert_eq!(inputs(("app/notes.md", "new")), original);
    let with_argument = "services: {web: {build: {context: ../app, args: [A=1]}}}";
    for change in
        [("app/main", "2"), ("app/main", "-> 1"), ("app/new", ""), (BUILT.0, with_argument)]
    {
        assert_ne!(inputs(change), original, "{change:?}");
    }
}

#[test]
fn context_has_the_parents_of_included_files_and_no_secret_files() {
    let project = ComposeProject { files: vec![secret("../app/key", "1")], ..Default::default() };
    let files = [BUILT, DOCKERFILE, ("app/out/a/keep", ""), ("app/out/b", ""), ("app.txt", "")];
    let (checkout, ..) = load_with(project, &files).unwrap();
    let dir = Path::new("/repository/app");
    let listed = checkout.tree.list(dir, "out\n!out/a/keep").unwrap();
    let names = listed.files.iter().map(|file| String::from_utf8_lossy(&file.path));
    assert_eq!(names.collect::<Vec<_>>(), ["Dockerfile", "out", "out/a", "out/a/keep"]);

    // The same rules need no second scan, and other rules do not get its result.
    assert!(Arc::ptr_eq(&listed, &checkout.tree.list(dir, "out\n!out/a/keep").unwrap()));
    assert_eq!(checkout.tree.list(dir, "out").unwrap().files.len(), 1);
}

#[test]
fn stored_values_override_the_commit_and_unused_values_are_not_recorded() {
    let project = ComposeProject {
        files: vec![secret(".env", "NAME=secret\nTAG=secret\nUNUSED=hidden")],
        variables: [("TAG".into(), "variable".into())].into(),
        ..ComposeProject::default()
    };
    let compose = ("deploy/compose.yaml", "services: {a: {image: '$NAME:$TAG${PATH:-}'}}");
    let (checkout, stack, _) = load_with(project, &[compose, ("deploy/.env", "NAME=a")]).unwrap();
    let service = stack.spec.services[0].spec.as_ref().unwrap();
    assert_eq!(service.task().container().image, "secret:variable");
    let stored = crate::stored_source::capture(&checkout, &stack).project.unwrap();
    assert_eq!(stored.files.len(), 1);
    assert_eq!(Vec::from_iter(stored.variables.into_keys()), ["NAME", "TAG"]);
}

#[test]
fn paths_are_relative_to_the_first_compose_file() {
    let project =
        ComposeProject { compose_files: vec!["prod/app.yml".into()], ..Default::default() };
    let files = [
        ("deploy/prod/app.yml", "services: {a: {image: a, volumes: ['./www:/www:ro']}}"),
        ("deploy/prod/www", "-> ../../site"),
        ("site/index.html", "hello"),
    ];
    let (checkout, stack, _) = load_with(project, &files).unwrap();
    let tree = checkout.read_tree(&stack, &stack.paths[0].path).unwrap();
    assert_eq!((&tree.entries[1].path[..], tree.entries[1].mode), (&b"index.html"[..], 0o644));
}

#[test]
fn build_output_is_logged_in_whole_bounded_lines() {
    let lines = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&lines);
    let mut log =
        build_log::BuildLog::new(Arc::new(move |line: &str| sink.lock().push(line.to_owned())));
    for data in ["10%\r\x1b[1;32msec", "ret\x1b[0m\r\n", &"x".repeat(1 << 20), "\n"] {
        let output = shoal_proto::v1::BuildLog { step: 2, data: data.into(), is_stderr: false };
        log.add("web", Progress::Log(output));
    }
    let lines = lines.lock();
    assert_eq!(lines[0], "web#2 secret");
    assert!(lines[1].len() < 10_000);
}
