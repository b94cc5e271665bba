//! Tests for committing a container's changes as an image.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use shoal_image::{CommitOptions, Image, ImageError, ImportOptions};

use crate::image_fixtures::tar;
use crate::snapshots::OverlayMount;
use crate::{Store, names, read, reference, skip_without_root};

async fn base(store: &Store) -> Image {
    let archive =
        tar(&[("etc/", ""), ("etc/gone", "x"), ("etc/kept", "x"), ("var/", ""), ("var/old", "x")]);
    let mut options = ImportOptions::new(reference("base"));
    options.env = vec!["A=b".into()];
    store.store.import(&archive[..], options).await.unwrap()
}

#[tokio::test]
async fn commit_captures_container_changes() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let base = base(&store).await;
    let snapshot = store.store.prepare_snapshot("c", &base).await.unwrap();
    let mounted = OverlayMount::new(store.dir.path(), &snapshot);
    fs::remove_file(mounted.0.join("etc/gone")).unwrap();
    fs::remove_dir_all(mounted.0.join("var")).unwrap();
    fs::create_dir(mounted.0.join("var")).unwrap();
    fs::write(mounted.0.join("var/new"), "y").unwrap();
    fs::write(mounted.0.join("own"), "the container's").unwrap();
    fs::set_permissions(&mounted.0, fs::Permissions::from_mode(0o711)).unwrap();
    let config = store.store.details("base").await.unwrap().unwrap().config;
    let options = CommitOptions {
        config,
        reference: Some(reference("app:2")),
        changes: vec!["CMD [\"/new\"]".into(), "ENV C=$A".into()],
        author: "me".into(),
        comment: "why".into(),
        created_by: "/bin/sh".into(),
        excluded: vec!["own".into()],
    };
    let image = store.store.commit("c", options.clone()).await.unwrap();
    drop(mounted);
    assert_eq!((image.tags.clone(), image.layers.len()), (vec!["app:2".to_owned()], 2));
    let run = image.config.config().clone().unwrap();
    assert_eq!(run.env().clone().unwrap(), ["A=b", "C=b"]);
    assert_eq!(run.cmd().clone().unwrap(), ["/new"]);
    let history = image.config.history().clone().unwrap();
    let last = history.last().unwrap();
    assert_eq!((history.len(), last.comment().as_deref()), (2, Some("why")));
    assert_eq!(last.created_by().as_deref(), Some("/bin/sh"));

    let snapshot = store.store.prepare_snapshot("d", &image).await.unwrap();
    let mounted = OverlayMount::new(store.dir.path(), &snapshot);
    let set = |path: &str| names(&mounted.0.join(path)).into_iter().collect::<Vec<_>>();
    assert_eq!(
        (set(""), set("etc"), set("var")),
        (vec!["etc".into(), "var".into()], vec!["kept".into()], vec!["new".into()],)
    );
    assert_eq!(fs::metadata(&mounted.0).unwrap().permissions().mode() & 0o7777, 0o711);
    drop(mounted);

    // Committing the same files reuses the existing layer.
    let again =
        store.store.commit("c", CommitOptions { reference: None, ..options }).await.unwrap();
    assert_eq!((again.layers, store.count("layers")), (image.layers, 2));
    assert!(store.store.verify(None).await.unwrap().is_empty());
}

#[tokio::test]
async fn commit_stores_no_archive_and_repairs_an_identical_layer() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let base = base(&store).await;
    let snapshot = store.store.prepare_snapshot("c", &base).await.unwrap();
    fs::write(snapshot.upper.join("new"), "x").unwrap();
    let image = store.store.commit("c", CommitOptions::default()).await.unwrap();
    // Each image has a config and a manifest, and only the base has an archive.
    store.wait_for_cleanup(2, 5).await;

    let file = store.layers(&image).await[0].join("new");
    fs::write(&file, "y").unwrap();
    assert_eq!(store.store.verify(None).await.unwrap().len(), 1);
    store.store.commit("c", CommitOptions::default()).await.unwrap();
    assert_eq!(read(&file), "x");
    assert_eq!(store.store.verify(None).await.unwrap(), []);
}

#[tokio::test]
async fn failed_commit_leaves_no_files() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let base = base(&store).await;
    let error = store.store.commit("none", CommitOptions::default()).await.unwrap_err();
    assert!(matches!(error, ImageError::NoSnapshot(_)), "{error}");
    let snapshot = store.store.prepare_snapshot("c", &base).await.unwrap();
    let changes = vec!["RUN x".to_owned()];
    let error =
        store.store.commit("c", CommitOptions { changes, ..CommitOptions::default() }).await;
    assert!(error.unwrap_err().to_string().contains("RUN x"));
    fs::write(snapshot.upper.join(".wh.x"), "").unwrap();
    let error = store.store.commit("c", CommitOptions::default()).await.unwrap_err().to_string();
    assert!(error.contains(".wh.x"), "{error}");
    store.wait_for_cleanup(1, 3).await;
}

#[tokio::test]
async fn commit_is_cancellable_and_limited_to_disk_size() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let base = base(&store).await;
    let snapshot = store.store.prepare_snapshot("c", &base).await.unwrap();
    // A fully sparse file. Reading its zeros would take hours at the first size and minutes at the
    // second.
    let file = fs::File::create(snapshot.upper.join("holes")).unwrap();
    file.set_len(8 << 40).unwrap();
    let error = store.store.commit("c", CommitOptions::default()).await.unwrap_err().to_string();
    assert!(error.contains("holes") && error.contains("larger than the disk"), "{error}");
    file.set_len(64 << 30).unwrap();
    let timeout = std::time::Duration::from_millis(200);
    let commit = store.store.commit("c", CommitOptions::default());
    assert!(!tokio::time::timeout(timeout, commit).await.is_ok_and(|done| done.is_ok()));
    store.wait_for_cleanup(1, 3).await;
}

#[tokio::test]
async fn verify_detects_modified_layer() {
    if skip_without_root() {
        return;
    }
    let store = Store::new().await;
    let base = base(&store).await;
    assert_eq!(store.store.verify(Some("base")).await.unwrap(), []);
    let file = store.layers(&base).await[0].join("etc/kept");
    assert_eq!(read(&file), "x");
    fs::write(&file, "y").unwrap();
    let found = store.store.verify(None).await.unwrap();
    assert!(found[0].reason.contains("do not match its archive"), "{found:?}");
    store.wait_for_cleanup(1, 3).await;
}
