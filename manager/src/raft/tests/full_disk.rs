//! Tests of a member whose disk is full, and of the bounds on its log.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use shoal_core::rules::space_claim::SpaceClaim;
use shoal_core::store::Key;

use super::super::admission::Admission;
use super::*;

const SPARE_BYTES: u64 = 16 << 10;

/// Decides which calls of a [`Disk`] fail with `ENOSPC`.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    calls: AtomicU64,
    /// The numbers of the calls that fail.
    failing: Mutex<std::ops::Range<u64>>,
    /// Whether another writer takes every free block at once.
    is_full: AtomicBool,
}

impl Faults {
    pub(in crate::raft) fn next_call(&self, needs_blocks: bool) -> io::Result<()> {
        let number = self.calls.fetch_add(1, Relaxed);
        if self.failing.lock().contains(&number) || (needs_blocks && self.is_full.load(Relaxed)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

/// A sole voter that the test drives without a thread.
struct Manager {
    member: Member,
    published: PublishedState,
}

impl Manager {
    fn open(config: &RaftConfig) -> Result<Self, RaftError> {
        let (member, published) = Member::open(config.clone(), Box::new(drop), Box::new(|| 7))?;
        Ok(Self { member, published })
    }

    fn run<T>(&mut self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T, ProposeError> {
        let (reply, mut response) = oneshot::channel();
        self.member.handle_command(command(reply));
        // A failed write fails the command.
        let _ = self.member.process_ready();
        self.member.finish_snapshot();
        let _ = self.member.process_ready();
        response.try_recv().unwrap()
    }

    fn propose(&mut self, changes: Vec<Change>, by_user: bool) -> Result<Commit, ProposeError> {
        let origin = Origin { author: by_user.then(Author::default), ..Origin::default() };
        self.run(|reply| Command::Propose { changes, origin, reply })
    }

    fn version(&self, number: u64) -> u64 {
        self.published.store().stack(id(number)).map_or(0, |stack| stack.meta.version)
    }

    /// Creates or replaces a stack that takes `bytes` in the log.
    fn put(&mut self, number: u64, bytes: u64, by_user: bool) -> Result<Commit, ProposeError> {
        let name = format!("{number}-{}", "x".repeat(bytes as usize));
        let spec = Arc::new(StackSpec { name, ..StackSpec::default() });
        let object = Stack { spec, ..stack(number) }.into();
        self.propose(vec![Change::Put { expected: self.version(number), object }], by_user)
    }

    fn remove(&mut self, number: u64) -> Result<Commit, ProposeError> {
        let key = Key::Stack(id(number));
        self.propose(vec![Change::Delete { expected: self.version(number), key }], true)
    }

    fn read(&mut self) -> Vec<u64> {
        stacks(&self.run(|reply| Command::Read { reply }).unwrap())
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.member.wait_for_snapshot();
    }
}

/// Returns a directory in memory, because these tests sync thousands of times.
fn in_memory() -> Scratch {
    let dir = PathBuf::from(format!("/dev/shm/shoal-raft-{:032x}", random::bits()));
    fs::create_dir(&dir).unwrap();
    Scratch(dir)
}

fn config(scratch: &Scratch) -> RaftConfig {
    RaftConfig { spare_bytes: SPARE_BYTES, ..scratch.config() }
}

/// Returns a manager with stack 0, whose disk has just filled up.
fn on_full_disk(config: &RaftConfig) -> Manager {
    Manager::open(config).unwrap().put(0, 10, true).unwrap();
    config.faults.is_full.store(true, Relaxed);
    Manager::open(config).unwrap()
}

fn log_bytes(scratch: &Scratch) -> u64 {
    let files = [scratch.files("log", "raftlog"), scratch.files("log", "rewrite")].concat();
    files.iter().map(|file| fs::metadata(file).unwrap().len()).sum()
}

#[test]
fn no_acknowledged_change_is_missing_after_any_failed_call() {
    // Each seed selects the first call that fails, how many fail, and whether the reserve is in use.
    let mut refusals = 0;
    for seed in 0.. {
        let (first, count, is_full) =
            (seed / 2, [1, 2, 5, 1000, 3][seed as usize % 5], seed % 2 == 1);
        let scratch = in_memory();
        let config = RaftConfig { snapshot_every: 4, ..config(&scratch) };
        drop(Manager::open(&config).unwrap());
        config.faults.calls.store(0, Relaxed);
        config.faults.is_full.store(is_full, Relaxed);
        *config.faults.failing.lock() = first..first + count;

        let mut acknowledged = Vec::new();
        let mut crashed = None;
        if let Ok(mut manager) = Manager::open(&config) {
            acknowledged.extend((0..9).filter(|number| manager.put(*number, 5000, false).is_ok()));
            crashed = Some(scratch.copy());
        }
        refusals += 9 - acknowledged.len();
        let has_passed_all_calls = is_full && config.faults.calls.load(Relaxed) < first;

        for dir in crashed.iter().chain([&scratch]) {
            let config = RaftConfig { snapshot_every: 4, spare_bytes: 0, ..dir.config() };
            let mut expected = acknowledged.clone();
            for number in [100, 101] {
                let mut manager = Manager::open(&config).unwrap_or_else(|e| panic!("{seed}: {e}"));
                let found = manager.read();
                assert!(expected.iter().all(|stack| found.contains(stack)), "{seed}: {found:?}");
                assert_eq!(manager.published.status().lost_entries, 0, "{seed}");
                manager.put(number, 5000, true).unwrap();
                expected.push(number);
            }
        }
        if has_passed_all_calls {
            assert!(seed > 100 && refusals > 100, "{seed} seeds, {refusals} refusals");
            return;
        }
    }
}

#[test]
fn manager_lives_on_its_reserve_through_restarts() {
    let scratch = in_memory();
    let config = config(&scratch);
    let mut manager = on_full_disk(&config);

    // The changes add up to three times the reserve.
    for round in 0..30 {
        for _ in 0..10 {
            manager.put(1, 3500, false).unwrap_or_else(|error| panic!("round {round}: {error}"));
        }
        drop(manager);
        manager = Manager::open(&config).unwrap();
        assert_eq!(manager.read(), [0, 1]);
    }
}

#[test]
fn reserve_grows_with_the_store() {
    let scratch = in_memory();
    let config = config(&scratch);
    let mut manager = Manager::open(&config).unwrap();
    for number in 10..30 {
        manager.put(number, SPARE_BYTES, true).unwrap();
        manager.member.check_disks();
    }

    config.faults.is_full.store(true, Relaxed);
    for number in 0..300 {
        manager.put(1, 3500, false).unwrap_or_else(|error| panic!("change {number}: {error}"));
    }
}

#[test]
fn leader_spares_the_reserves_of_followers_that_the_quorum_needs() {
    let scratch = in_memory();
    let manager = Manager::open(&config(&scratch)).unwrap();
    let reserve = &manager.member.reserve;
    for (voters, with_room, is_spared) in
        [(1, 0, false), (2, 1, false), (2, 0, true), (3, 1, false), (3, 0, true), (5, 1, true)]
    {
        let mut admission = Admission::new(reserve);
        admission.note_peers(voters, (0..with_room).collect());
        let mut admits = |claim, bytes| {
            admission.note_written();
            admission.admit(reserve, claim, bytes).is_ok()
        };

        let name = format!("{with_room} of {voters}");
        assert_eq!(admits(SpaceClaim::Addition, SPARE_BYTES), !is_spared, "{name}");
        assert_eq!(admits(SpaceClaim::Upkeep, 5 * SPARE_BYTES), !is_spared, "{name}");
        let small = (0..100).filter(|_| admits(SpaceClaim::Addition, 1000)).count();
        assert_eq!(small, if is_spared { 29 } else { 100 }, "{name}");
        assert!(admits(SpaceClaim::Relief, SPARE_BYTES) && admits(SpaceClaim::Upkeep, 1000));
    }
}

#[test]
fn end_of_the_reserve_is_kept_for_a_removal() {
    let scratch = in_memory();
    let config = RaftConfig { snapshot_every_bytes: u64::MAX, ..config(&scratch) };
    let mut manager = on_full_disk(&config);
    let refusal = manager.put(1, SPARE_BYTES / 2, true).unwrap_err().to_string();
    assert!(refusal.contains("is full") && refusal.contains("ctl status"), "{refusal}");

    // Users are refused first, and then the cluster's own changes. No snapshot holds all of these.
    let requested = (1..500).take_while(|number| manager.put(*number, 3000, true).is_ok()).count();
    let own = (500..999).take_while(|number| manager.put(*number, 3000, false).is_ok()).count();
    assert!((10..100).contains(&requested) && (10..100).contains(&own), "{requested}, {own}");

    for number in 0..3 {
        drop(manager);
        manager = Manager::open(&config).unwrap();
        assert!(manager.put(999, 3000, false).is_err());
        manager.remove(number).unwrap();
        manager.put(500, 3000, false).unwrap();
    }
    assert!(!manager.published.status().is_stuck);

    config.faults.is_full.store(false, Relaxed);
    manager.put(999, SPARE_BYTES, true).unwrap();
    assert!(!manager.member.reserve.is_in_use());
}

#[tokio::test]
async fn manager_without_any_space_starts_and_answers_reads() {
    let scratch = in_memory();
    let config = RaftConfig { spare_bytes: 0, ..scratch.config() };
    drop(on_full_disk(&config));

    let raft = open(config.clone()).await;
    assert!(raft.status().is_stuck);
    assert_eq!(stacks(&raft.read_barrier().await.unwrap()), [0]);
    assert!(matches!(raft.propose(create(1)).await, Err(ProposeError::Storage(_))));

    config.faults.is_full.store(false, Relaxed);
    while raft.propose(create(2)).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(stacks(&raft.read_barrier().await.unwrap()).contains(&2));
    raft.shutdown().await;
}

#[test]
fn log_is_bounded_by_bytes() {
    let scratch = in_memory();
    let unbounded =
        RaftConfig { snapshot_every_bytes: u64::MAX, spare_bytes: 0, ..scratch.config() };
    let mut manager = Manager::open(&unbounded).unwrap();
    for _ in 0..40 {
        manager.put(0, 900_000, true).unwrap();
    }
    drop(manager);
    assert!(log_bytes(&scratch) > 34 << 20);

    // A start compacts a log that is too long, and later writes keep it short.
    let bounded = RaftConfig { snapshot_every_bytes: 4 << 20, ..unbounded };
    let mut manager = Manager::open(&bounded).unwrap();
    for number in 0..70 {
        manager.put(0, 900_000, true).unwrap();
        let bytes = log_bytes(&scratch);
        assert!(bytes < 40 << 20, "{bytes} bytes after {number} changes");
    }
    let moved = scratch.files("log", "rewrite");
    assert!(moved.iter().all(|file| fs::metadata(file).unwrap().len() < 1000), "{moved:?}");
}
