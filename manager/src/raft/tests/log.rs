//! Tests of the Raft log storage.

use raft::Storage as _;
use raft::eraftpb::Entry;

use super::super::storage::{LogPosition, LogStorage};
use super::*;

fn entry(index: u64, term: u64, size: usize) -> Entry {
    Entry { index, term, data: vec![7; size], ..Entry::default() }
}

fn open_log(scratch: &Scratch) -> LogStorage {
    LogStorage::open(
        &scratch.0.join("log"),
        &scratch.config().key,
        &scratch.reserve(),
        Some(1),
        None,
    )
    .unwrap()
}

#[test]
fn term_lookup_does_not_read_large_entry() {
    let scratch = Scratch::new();
    let mut log = open_log(&scratch);
    log.append(&[entry(1, 4, 0), entry(2, 5, 8 << 20)], None).unwrap();
    // Simulate a restart.
    drop(log);
    let log = open_log(&scratch);
    let start_time = Instant::now();
    for _ in 0..2000 {
        assert_eq!(log.term(2).unwrap(), 5);
    }
    assert!(start_time.elapsed() < Duration::from_secs(2), "{:?}", start_time.elapsed());
}

#[test]
fn terms_follow_append_compact_and_reset() {
    let scratch = Scratch::new();
    let mut log = open_log(&scratch);
    let terms = |log: &LogStorage| (0..7).map(|index| log.term(index).ok()).collect::<Vec<_>>();
    log.append(&[entry(1, 1, 9), entry(2, 1, 9), entry(3, 2, 9), entry(4, 2, 9)], None).unwrap();
    log.append(&[entry(4, 3, 9), entry(5, 3, 9)], None).unwrap();
    assert_eq!(terms(&log), [Some(0), Some(1), Some(1), Some(2), Some(3), Some(3), None]);
    log.compact(LogPosition { index: 2, term: 1 }).unwrap();
    assert_eq!(terms(&log), [None, None, Some(1), Some(2), Some(3), Some(3), None]);
    log.reset_to_snapshot(LogPosition { index: 5, term: 4 }, &Members::default()).unwrap();
    assert_eq!(terms(&log), [None, None, None, None, None, Some(4), None]);
}
