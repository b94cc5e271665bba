//! Tests that crash damage is repaired and other corruption is reported, without silent data loss.

use std::io::Write;
use std::path::Path;

use super::super::snapshot::SnapshotFiles;
use super::super::storage::LogStorage;
use super::*;

/// Creates a Raft directory with `count` stacks, each in a separate write.
async fn dir_with_stacks(count: u64) -> Scratch {
    let scratch = Scratch::new();
    let raft = open(scratch.config()).await;
    for number in 0..count {
        raft.propose(create(number)).await.unwrap();
    }
    raft.shutdown().await;
    scratch
}

/// Creates a Raft directory whose log has been compacted, and returns it with its store.
async fn compacted() -> (Scratch, Store) {
    let scratch = Scratch::new();
    let raft = open(frequent_snapshot_config(&scratch)).await;
    let mut seen = BTreeSet::new();
    // By the third snapshot, the log has been compacted up to the first.
    for number in 0..1000 {
        raft.propose(create(number)).await.unwrap();
        seen.extend(scratch.files("snapshots", "snap"));
        if seen.len() > 2 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert!(seen.len() > 2, "no third snapshot: {seen:?}");
    let store = raft.store();
    raft.shutdown().await;
    (scratch, store)
}

fn frequent_snapshot_config(scratch: &Scratch) -> RaftConfig {
    RaftConfig { snapshot_every: 10, ..scratch.config() }
}

fn last_log(scratch: &Scratch) -> PathBuf {
    scratch.files("log", "raftlog").pop().unwrap()
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 0x55;
    fs::write(path, bytes).unwrap();
}

async fn start_error(scratch: &Scratch) -> RaftError {
    start(scratch.config(), Box::new(drop)).await.err().expect("opening the directory should fail")
}

#[tokio::test]
async fn torn_tail_loses_only_last_write() {
    for cut in [1, 7, 40] {
        let scratch = dir_with_stacks(5).await;
        let log = fs::File::options().write(true).open(last_log(&scratch)).unwrap();
        log.set_len(log.metadata().unwrap().len() - cut).unwrap();

        let raft = open(scratch.config()).await;
        assert_eq!(stacks(&raft.store()), [0, 1, 2, 3], "{cut} bytes truncated");
        // No crash tears a write that was applied.
        assert_eq!(raft.status().lost_entries, 1);
        raft.propose(create(4)).await.unwrap();
        raft.shutdown().await;
        let raft = open(scratch.config()).await;
        assert_eq!(stacks(&raft.store()), [0, 1, 2, 3, 4], "{cut} bytes truncated");
        assert_eq!(raft.status().lost_entries, 0);
        raft.shutdown().await;
    }
}

#[tokio::test]
async fn trailing_garbage_is_discarded() {
    for tail in [vec![0u8; 5000], vec![0xaa; 50], vec![0; 3]] {
        let scratch = dir_with_stacks(5).await;
        let mut log = fs::File::options().append(true).open(last_log(&scratch)).unwrap();
        log.write_all(&tail).unwrap();
        let raft = open(scratch.config()).await;
        assert_eq!(stacks(&raft.store()), [0, 1, 2, 3, 4]);
        raft.shutdown().await;
    }
}

#[tokio::test]
async fn file_of_a_failed_rotation_is_discarded() {
    let torn_header = [&b"RAFT-LOG-FILE"[..], &[0; 500]].concat();
    for contents in [&[][..], &[0; 5000], &torn_header] {
        // The copy ends in allocated zeros, as after a crash.
        let running = Scratch::new();
        let raft = open(running.config()).await;
        raft.propose(create(0)).await.unwrap();
        let scratch = running.copy();
        raft.shutdown().await;
        for name in ["0000000000000002.raftlog", "0000000000000002.rewrite"] {
            fs::write(scratch.0.join("log").join(name), contents).unwrap();
        }

        for number in 1..3 {
            let raft = open(scratch.config()).await;
            assert_eq!(stacks(&raft.store()), Vec::from_iter(0..number));
            raft.propose(create(number)).await.unwrap();
            raft.shutdown().await;
        }
    }
}

/// Appends a record with `raft-engine` alone, which begins a new file after `file_bytes`.
fn append_with_plain_engine(scratch: &Scratch, file_bytes: u64) {
    let engine = raft_engine::Engine::open(raft_engine::Config {
        dir: scratch.0.join("log").to_str().unwrap().to_owned(),
        target_file_size: raft_engine::ReadableSize(file_bytes),
        enable_log_recycle: false,
        ..Default::default()
    });
    let mut batch = raft_engine::LogBatch::default();
    batch.put(2, b"key".to_vec(), b"value".to_vec()).unwrap();
    engine.unwrap().write(&mut batch, true).unwrap();
}

#[tokio::test]
async fn file_of_format_1_is_read_and_verified() {
    let scratch = dir_with_stacks(1).await;
    let old = scratch.0.join("log/0000000000000002.raftlog");
    // `raft-engine` continues an empty last file in format 1.
    fs::write(&old, "").unwrap();
    append_with_plain_engine(&scratch, 1 << 20);
    assert_eq!(fs::read(&old).unwrap()[log_integrity::HEADER_BYTES - 9], 1);

    let raft = open(scratch.config()).await;
    for number in 1..4 {
        raft.propose(create(number)).await.unwrap();
    }
    raft.shutdown().await;
    let damaged = scratch.copy();
    flip(&last_log(&damaged), 200);
    assert!(matches!(start_error(&damaged).await, RaftError::Corrupt { .. }));

    append_with_plain_engine(&scratch, 1);
    assert_ne!(last_log(&scratch), old);
    let raft = open(scratch.config()).await;
    assert_eq!(stacks(&raft.store()), [0, 1, 2, 3]);
    raft.shutdown().await;
}

#[tokio::test]
async fn missing_log_of_the_only_voter_names_the_restore() {
    let scratch = dir_with_stacks(1).await;
    fs::remove_dir_all(scratch.0.join("log")).unwrap();
    for _ in 0..2 {
        let config = RaftConfig { bootstrap_mode: BootstrapMode::Join, ..scratch.config() };
        let error = start(config, Box::new(drop)).await.err().unwrap().to_string();
        assert!(error.contains("is missing") && error.contains("ctl cluster restore"), "{error}");
    }
}

#[tokio::test]
async fn corruption_before_valid_records_is_reported() {
    let intact = dir_with_stacks(10).await;
    let half = fs::metadata(last_log(&intact)).unwrap().len() / 2;
    for at in (0..usize::try_from(half).unwrap()).step_by(37) {
        let scratch = intact.copy();
        let log = last_log(&scratch);
        flip(&log, at);
        let damaged = fs::read(&log).unwrap();
        let error = start_error(&scratch).await;
        assert!(
            matches!(&error, RaftError::Corrupt { path, .. } if *path == log),
            "byte {at}: {error}"
        );
        assert_eq!(fs::read(&log).unwrap(), damaged, "the corrupt log was modified");
    }
}

#[tokio::test]
async fn compacted_log_and_snapshot_restore_store() {
    let (scratch, store) = compacted().await;
    let key = scratch.config().key;
    let snapshots =
        SnapshotFiles::open(scratch.0.join("snapshots"), &key, &scratch.reserve()).unwrap();
    let newest = snapshots.newest().unwrap().unwrap().0;
    let found = Some((newest, Members::default()));
    let log =
        LogStorage::open(&scratch.0.join("log"), &key, &scratch.reserve(), Some(1), found).unwrap();
    assert!(log.last_compacted().index > 0, "the log was not compacted");
    assert!(
        log.last_compacted().index < newest.index,
        "the log was compacted up to the newest snapshot"
    );
    drop(log);
    let raft = open(frequent_snapshot_config(&scratch)).await;
    assert_eq!(raft.store().snapshot(), store.snapshot());
    raft.shutdown().await;
}

#[tokio::test]
async fn corrupt_snapshot_falls_back_to_previous() {
    let (scratch, store) = compacted().await;
    let snapshots = scratch.files("snapshots", "snap");
    flip(snapshots.last().unwrap(), 100);
    let raft = open(frequent_snapshot_config(&scratch)).await;
    assert_eq!(raft.store().snapshot(), store.snapshot());
    raft.shutdown().await;
}

#[tokio::test]
async fn rejects_compacted_log_without_valid_snapshot() {
    let (scratch, _) = compacted().await;
    for snapshot in scratch.files("snapshots", "snap") {
        flip(&snapshot, 100);
    }
    assert!(matches!(start_error(&scratch).await, RaftError::Corrupt { .. }));
}

#[tokio::test]
async fn rejects_snapshot_without_log() {
    let (scratch, _) = compacted().await;
    fs::remove_dir_all(scratch.0.join("log")).unwrap();
    assert!(matches!(start_error(&scratch).await, RaftError::Corrupt { .. }));
}

#[tokio::test]
async fn files_are_encrypted_and_wrong_key_fails() {
    let (scratch, _) = compacted().await;
    let files = [scratch.files("log", "raftlog"), scratch.files("snapshots", "snap")].concat();
    for file in files {
        let bytes = fs::read(&file).unwrap();
        assert!(!bytes.windows(6).any(|part| part == b"stack-"), "{}", file.display());
    }
    let mut config = frequent_snapshot_config(&scratch);
    config.key = DataKey::generate();
    assert!(start(config, Box::new(drop)).await.is_err());
}
