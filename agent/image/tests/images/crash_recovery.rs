//! Crash test: the store stays consistent no matter when its process is killed.
//!
//! `SHOAL_KILLS` sets the number of rounds (300 in `make kills`). Each round takes half a second.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use shoal_image::{CommitOptions, Digest, ImageStore, ImportOptions, PruneOptions, RegistryConfig};
use shoal_lock::Mutex;

use crate::image_fixtures::{big, image, tar};
use crate::mock_registry::Server;
use crate::real_registry::{Registry, skip_without_registry};
use crate::{amd64, reference, skip_without_root};

/// Environment variables for the child process: its round, its working directory, the registry to
/// pull from, and an optional registry to push to.
const ROUND: &str = "SHOAL_TEST_ROUND";
const DIR: &str = "SHOAL_TEST_KILLED";
const REGISTRY: &str = "SHOAL_TEST_REGISTRY";
const PUSHED: &str = "SHOAL_TEST_PUSHED";
const KILLS: &str = "SHOAL_KILLS";

#[tokio::test(flavor = "multi_thread")]
async fn store_is_consistent_after_kill() {
    if let (Some(dir), Ok(registry)) = (std::env::var_os(DIR), std::env::var(REGISTRY)) {
        return run_workload(Path::new(&dir), &registry).await;
    }
    if skip_without_root() {
        return;
    }
    let (server, dir) = (Server::start().await, tempfile::tempdir().unwrap());
    for tag in 0..4 {
        server.push("app", &tag.to_string(), &image(&[big(7, 200_000), big(tag, 100_000)]));
    }
    let pushed = if skip_without_registry() { None } else { Some(Registry::start(false).await) };
    let kills = std::env::var(KILLS).ok().and_then(|text| text.parse().ok()).unwrap_or(12);
    for round in 0..kills {
        let test = "crash_recovery::store_is_consistent_after_kill";
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([test, "--exact", "--nocapture"])
            .env(ROUND, round.to_string())
            .env(DIR, dir.path())
            .env(REGISTRY, server.name("app"))
            .envs(pushed.as_ref().map(|registry| (PUSHED, registry.name("own"))))
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        // Vary the delay so that some kills land while the store opens and most land during an
        // operation.
        tokio::time::sleep(Duration::from_millis(round * 137 % 700)).await;
        assert_eq!(
            child.try_wait().unwrap(),
            None,
            "round {round}: the child exited before it was killed"
        );
        child.kill().unwrap();
        child.wait().unwrap();
        assert_consistent(dir.path(), round).await;
    }
}

/// Asserts that every completed operation was persisted and that nothing in the store is corrupt.
async fn assert_consistent(dir: &Path, round: u64) {
    let root = dir.join("store");
    let store = ImageStore::open(&root, RegistryConfig::default()).await.unwrap();
    assert_eq!(store.verify(None).await.unwrap(), [], "round {round}");
    let journal = fs::read_to_string(dir.join("done")).unwrap_or_default();
    let mut done: BTreeMap<&str, Option<&str>> = BTreeMap::new();
    for line in journal.lines().filter(|line| line.ends_with('.')) {
        let mut words = line.trim_end_matches('.').split(' ');
        done.insert(words.next().unwrap(), words.next());
    }
    for (name, id) in done {
        if let Some(id) = id {
            let found = store.resolve(name).await.unwrap();
            let found = found.unwrap_or_else(|| panic!("round {round}: {name} is missing"));
            assert_eq!(found.id.as_str(), id, "round {round}: {name}");
            let id = format!("look-{round}");
            store.prepare_snapshot(&id, &found).await.unwrap();
            store.remove_snapshot(&id).await.unwrap();
        }
    }
    for name in crate::names(&root.join("registry/sha256")) {
        let bytes = fs::read(root.join("registry/sha256").join(&name)).unwrap();
        assert_eq!(Digest::of(&bytes).hex(), name, "round {round}: corrupt registry blob");
    }
    let names = |dir: &str| crate::names(&root.join(dir));
    crate::wait(
        || names("tmp").is_empty() && names("trash").is_empty(),
        || format!("round {round}: {:?} {:?}", names("tmp"), names("trash")),
    )
    .await;
}

/// Pulls, imports, commits, pushes, saves, loads, uploads and removes images until the process is
/// killed.
async fn run_workload(dir: &Path, registry: &str) {
    let store = ImageStore::open(&dir.join("store"), RegistryConfig::default()).await.unwrap();
    let done = File::options().create(true).append(true).open(dir.join("done")).unwrap();
    let record = |line: String| (&done).write_all(format!("{line}.\n").as_bytes()).unwrap();
    // A killed process leaves its snapshot, and a later process may get the same PID.
    let start = std::env::var(ROUND).unwrap();
    let pulls = async {
        for iteration in 0.. {
            let name = format!("{registry}:{}", iteration % 4);
            let reference = reference(&name);
            store.pull(&reference, &amd64(), &Default::default(), |_| ()).await.unwrap();
            if iteration % 3 == 0 {
                store.remove(&name, true).await.unwrap();
            }
            store.prune(PruneOptions::default()).await.unwrap();
        }
    };
    let commits = async {
        for iteration in 0.. {
            let name = format!("own{}", iteration % 3);
            // The tag's target is indeterminate until the commit completes.
            record(name.clone());
            let text = format!("{start} {iteration}");
            let archive = tar(&[("a", text.as_str())]);
            let options = ImportOptions::new(reference(&format!("base{}", iteration % 2)));
            let base = store.import(&archive[..], options).await.unwrap();
            let id = format!("c{start}-{iteration}");
            let snapshot = store.prepare_snapshot(&id, &base).await.unwrap();
            fs::write(snapshot.upper.join("b"), &text).unwrap();
            let options =
                CommitOptions { reference: Some(reference(&name)), ..CommitOptions::default() };
            let committed = store.commit(&id, options).await.unwrap();
            record(format!("{name} {}", committed.id));
            if let Ok(pushed) = std::env::var(PUSHED) {
                let pushed = reference(&format!("{pushed}:{}", iteration % 3));
                store.tag(&name, &pushed).await.unwrap();
                store.push(&pushed, &Default::default(), |_| ()).await.unwrap();
            }
            store.remove_snapshot(&id).await.unwrap();
            let archive = Archive::default();
            store.save(&[name], archive.clone()).await.unwrap();
            let bytes = std::mem::take(&mut *archive.0.lock());
            store.load(&bytes[..]).await.unwrap();
        }
    };
    // Exercise blob uploads and garbage collection in the cluster registry.
    let uploads = async {
        let blobs = store.registry_blobs();
        for iteration in 0_u32.. {
            let bytes = Bytes::from(format!("{start} {iteration} ").repeat(50_000));
            let mut incoming = blobs.receive().await.unwrap();
            for piece in bytes.chunks(64 << 10) {
                incoming = incoming.write(bytes.slice_ref(piece)).await.unwrap();
            }
            assert!(incoming.commit(&Digest::of(&bytes)).await.unwrap());
            if iteration % 8 == 0 {
                blobs.sweep(BTreeSet::new(), Duration::ZERO).await.unwrap();
            }
        }
    };
    tokio::join!(pulls, commits, uploads);
}

#[derive(Clone, Default)]
struct Archive(Arc<Mutex<Vec<u8>>>);

impl Write for Archive {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
