//! Tests of multi-member Raft groups in one process, with on-disk logs and a simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use shoal_lock::Mutex;

use super::*;

/// A simulated network that drops messages to and from partitioned members.
#[derive(Clone, Default)]
struct Network {
    shared: Arc<Mutex<Links>>,
}

#[derive(Default)]
struct Links {
    members: BTreeMap<u64, Raft>,
    partitioned: BTreeSet<u64>,
    snapshots: usize,
}

impl Network {
    fn outbox(&self, from: u64) -> Outbox {
        let shared = self.shared.clone();
        Box::new(move |message| {
            let mut links = shared.lock();
            let lost = links.partitioned.contains(&from) || links.partitioned.contains(&message.to);
            if message.is_snapshot() {
                links.snapshots += usize::from(!lost);
                let shared = shared.clone();
                std::thread::spawn(move || deliver_snapshot(&shared, from, message, lost));
                return;
            }
            match links.members.get(&message.to) {
                Some(target) if !lost => target.step(message.bytes),
                _ => {}
            }
        })
    }

    fn set_partitioned(&self, member: u64, partitioned: bool) {
        let mut links = self.shared.lock();
        if partitioned {
            links.partitioned.insert(member)
        } else {
            links.partitioned.remove(&member)
        };
    }
}

fn deliver_snapshot(links: &Mutex<Links>, from: u64, message: Outgoing, lost: bool) {
    let to = message.to;
    let read = message.complete().ok().filter(|_| !lost);
    let links = links.lock();
    if let Some(sender) = links.members.get(&from) {
        sender.sent_snapshot(to, read.is_some());
    }
    if let Some((target, bytes)) = links.members.get(&to).zip(read) {
        target.step(bytes);
    }
}

struct Group {
    network: Network,
    dirs: BTreeMap<u64, Scratch>,
    members: BTreeMap<u64, Raft>,
    snapshot_every: u64,
}

impl Group {
    fn empty(snapshot_every: u64) -> Self {
        Self {
            network: Network::default(),
            dirs: BTreeMap::new(),
            members: BTreeMap::new(),
            snapshot_every,
        }
    }

    async fn start(size: u64, snapshot_every: u64) -> Self {
        let mut group = Self::empty(snapshot_every);
        group.open(1, BootstrapMode::New).await;
        assert!(group.members[&1].leadership_until(is_leader).await);
        for member in 2..=size {
            group.add_member(member).await;
        }
        group
    }

    async fn open(&mut self, member: u64, bootstrap_mode: BootstrapMode) {
        let scratch = self.dirs.entry(member).or_insert_with(Scratch::new);
        let config = RaftConfig {
            raft_id: member,
            snapshot_every: self.snapshot_every,
            bootstrap_mode,
            ..scratch.config()
        };
        let raft = raft_start(config, self.network.outbox(member)).await;
        self.network.shared.lock().members.insert(member, raft.clone());
        self.members.insert(member, raft);
    }

    /// Adds a member as a learner and promotes it to voter once it has caught up.
    async fn add_member(&mut self, member: u64) {
        self.open(member, BootstrapMode::Join).await;
        let leader = self.leader().await;
        leader.change_members(MemberChange::Learner(member)).await.unwrap();
        wait_until("the learner has caught up", async || {
            leader.caught_up().await.unwrap().contains(&member)
        })
        .await;
        leader.change_members(MemberChange::Voter(member)).await.unwrap();
    }

    async fn crash(&mut self, member: u64) {
        self.network.shared.lock().members.remove(&member);
        self.members.remove(&member).unwrap().shutdown().await;
    }

    /// Waits for a leader that is not partitioned, and returns the one with the highest term.
    async fn leader(&self) -> Raft {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let partitioned = self.network.shared.lock().partitioned.clone();
            let leading = self.members.iter().filter(|(id, _)| !partitioned.contains(id));
            let leading = leading.filter(|(_, raft)| is_leader(raft.leadership()));
            if let Some((_, raft)) = leading.max_by_key(|(_, raft)| raft.status().term) {
                return raft.clone();
            }
            assert!(Instant::now() < deadline, "no leader was elected");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Creates a stack through the current leader, retrying across leader changes.
    async fn write(&self, number: u64) {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let leader = self.leader().await;
            let wrote =
                tokio::time::timeout(Duration::from_secs(5), leader.propose(create(number)));
            match wrote.await {
                Ok(Ok(_)) => return,
                // An earlier attempt already committed.
                Ok(Err(ProposeError::Conflict(_))) => return,
                Ok(Err(error)) => assert!(Instant::now() < deadline, "{error}"),
                Err(_) => assert!(Instant::now() < deadline, "the proposal timed out"),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn wait_for_stacks(&self, expected: &[u64]) {
        for (id, raft) in &self.members {
            wait_until(&format!("member {id} has all stacks"), async || {
                stacks(&raft.store()) == expected
            })
            .await;
        }
    }
}

async fn raft_start(config: RaftConfig, outbox: Outbox) -> Raft {
    super::super::start(config, outbox).await.unwrap()
}

async fn wait_until(what: &str, condition: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn voters(members: &[u64]) -> Members {
    Members { voters: members.iter().copied().collect(), learners: BTreeSet::new() }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_replicate_to_joined_members() {
    let group = Group::start(3, 1000).await;
    for number in 0..50 {
        group.write(number).await;
    }
    let all: Vec<u64> = (0..50).collect();
    group.wait_for_stacks(&all).await;
    for raft in group.members.values() {
        wait_until("the member sees all three voters", async || {
            raft.members() == voters(&[1, 2, 3])
        })
        .await;
    }
    let followers = group.members.values().filter(|raft| !is_leader(raft.leadership())).count();
    assert_eq!(followers, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_leader_loss() {
    let mut group = Group::start(3, 1000).await;
    for number in 0..20 {
        group.write(number).await;
    }
    let lost = group.leader().await.status().id;
    group.crash(lost).await;
    for number in 20..40 {
        group.write(number).await;
    }
    assert_ne!(group.leader().await.status().id, lost);
    group.open(lost, BootstrapMode::New).await;
    let all: Vec<u64> = (0..40).collect();
    group.wait_for_stacks(&all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_leader_fails_writes_and_steps_down() {
    let group = Group::start(3, 1000).await;
    group.write(0).await;
    let old = group.leader().await;
    group.network.set_partitioned(old.status().id, true);
    let alone = tokio::spawn({
        let old = old.clone();
        async move { old.propose(create(900)).await }
    });
    for number in 1..10 {
        group.write(number).await;
    }
    let refused = alone.await.unwrap();
    assert!(matches!(refused, Err(ProposeError::LeaderChanged)), "{refused:?}");
    assert!(!is_leader(old.leadership()), "the old leader should have stepped down");
    group.network.set_partitioned(old.status().id, false);
    let all: Vec<u64> = (0..10).collect();
    group.wait_for_stacks(&all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_acknowledged_without_quorum() {
    let group = Group::start(3, 1000).await;
    group.write(0).await;
    let leader = group.leader().await.status().id;
    for member in group.members.keys().filter(|member| **member != leader) {
        group.network.set_partitioned(*member, true);
    }
    let raft = &group.members[&leader];
    assert!(raft.propose(create(1)).await.is_err());
    let read = tokio::time::timeout(Duration::from_millis(500), raft.read_barrier()).await;
    assert!(!matches!(read, Ok(Ok(_))), "reads should fail without a leader");
    for member in group.members.keys() {
        group.network.set_partitioned(*member, false);
    }
    group.write(2).await;
    wait_until("all members have the new write", async || {
        group.members.values().all(|raft| stacks(&raft.store()).contains(&2))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_member_installs_and_persists_snapshot() {
    let mut group = Group::start(3, 20).await;
    let offline = (1..=3).find(|id| !is_leader(group.members[id].leadership())).unwrap();
    group.crash(offline).await;
    for number in 0..150 {
        group.write(number).await;
    }
    let before = group.network.shared.lock().snapshots;
    group.open(offline, BootstrapMode::New).await;
    let all: Vec<u64> = (0..150).collect();
    group.wait_for_stacks(&all).await;
    assert!(group.network.shared.lock().snapshots > before, "no snapshot was sent");
    group.crash(offline).await;
    group.open(offline, BootstrapMode::New).await;
    group.write(150).await;
    let all: Vec<u64> = (0..151).collect();
    group.wait_for_stacks(&all).await;
}

/// A guard that blocks reads of a directory's snapshots until it is dropped.
struct SlowDisk {
    pipes: Vec<(PathBuf, fs::File)>,
}

impl SlowDisk {
    fn new(scratch: &Scratch) -> Self {
        let pipe = |path: PathBuf| {
            // A snapshot that is being written replaces an older one in the background.
            fs::rename(&path, path.with_extension("held")).ok()?;
            let status = std::process::Command::new("mkfifo").arg(&path).status().unwrap();
            assert!(status.success());
            let held = fs::File::options().read(true).write(true).open(&path).unwrap();
            Some((path, held))
        };
        Self { pipes: scratch.files("snapshots", "snap").into_iter().filter_map(pipe).collect() }
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        for (path, _) in &self.pipes {
            let _ = fs::rename(path.with_extension("held"), path);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_snapshot_read_does_not_block_leader() {
    let mut group = Group::start(3, 20).await;
    let offline = (1..=3).find(|id| !is_leader(group.members[id].leadership())).unwrap();
    group.crash(offline).await;
    for number in 0..150 {
        group.write(number).await;
    }
    let leader = group.leader().await;
    let (id, term) = (leader.status().id, leader.status().term);
    let slow = SlowDisk::new(&group.dirs[&id]);
    let before = group.network.shared.lock().snapshots;
    group.open(offline, BootstrapMode::New).await;
    let network = group.network.clone();
    wait_until("a snapshot transfer starts", async || network.shared.lock().snapshots > before)
        .await;
    for number in 150..155 {
        group.write(number).await;
    }
    assert_eq!(
        (leader.status().leader, leader.status().term),
        (id, term),
        "the leader and term should be unchanged"
    );
    drop(slow);
    let all: Vec<u64> = (0..155).collect();
    group.wait_for_stacks(&all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_recovers_after_all_members_restart() {
    let mut group = Group::start(3, 20).await;
    for number in 0..50 {
        group.write(number).await;
    }
    for member in 1..=3 {
        group.crash(member).await;
    }
    for member in 1..=3 {
        group.open(member, BootstrapMode::New).await;
    }
    group.write(50).await;
    let all: Vec<u64> = (0..51).collect();
    group.wait_for_stacks(&all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_rolled_back_disk_catches_up() {
    for (snapshot_every, more) in [(1000, 20), (20, 150)] {
        let mut group = Group::start(3, snapshot_every).await;
        group.write(0).await;
        group.wait_for_stacks(&[0]).await;
        let leader = group.leader().await.status().id;
        let member = (1..=3).find(|id| *id != leader).unwrap();
        let older = group.dirs[&member].copy();
        for number in 1..more {
            group.write(number).await;
        }
        let all: Vec<u64> = (0..more).collect();
        group.wait_for_stacks(&all).await;
        group.crash(member).await;
        group.dirs.insert(member, older);
        group.open(member, BootstrapMode::New).await;
        // The member must catch up without further writes.
        group.wait_for_stacks(&all).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removes_members_except_last_voter() {
    let mut group = Group::start(3, 1000).await;
    group.write(0).await;
    let leader = group.leader().await;
    let own = leader.status().id;
    for member in (1..=3).filter(|member| *member != own) {
        let left = leader.change_members(MemberChange::Remove(member)).await.unwrap();
        assert!(!left.voters.contains(&member));
        group.crash(member).await;
    }
    assert_eq!(leader.members(), voters(&[own]));
    for change in [MemberChange::Remove(own), MemberChange::Learner(own)] {
        let refused = leader.change_members(change).await;
        assert!(matches!(refused, Err(ProposeError::Members(_))), "{refused:?}");
    }
    group.write(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_leadership_to_requested_member() {
    let group = Group::start(3, 1000).await;
    group.write(0).await;
    let leader = group.leader().await;
    let next = (1..=3).find(|member| *member != leader.status().id).unwrap();
    leader.transfer_leadership(next);
    wait_until("the target is the leader", async || is_leader(group.members[&next].leadership()))
        .await;
    group.write(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_messages_are_ignored() {
    let group = Group::start(3, 1000).await;
    group.write(0).await;
    for raft in group.members.values() {
        for bytes in [&b""[..], b"\xff\xff\xff", b"no message at all"] {
            raft.step(bytes.to_vec());
        }
    }
    group.write(1).await;
    group.wait_for_stacks(&[0, 1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_on_any_member_see_acknowledged_writes() {
    let group = Group::start(3, 1000).await;
    for number in 0..20 {
        group.write(number).await;
        for raft in group.members.values() {
            assert!(stacks(&raft.read_barrier().await.unwrap()).contains(&number));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_wait_for_the_next_leader() {
    let mut group = Group::start(3, 1000).await;
    group.write(0).await;
    let lost = group.leader().await.status().id;
    group.crash(lost).await;
    for raft in group.members.values() {
        wait_until("the read succeeds", async || {
            let read = tokio::time::timeout(Duration::from_millis(500), raft.read_barrier()).await;
            matches!(read, Ok(Ok(store)) if stacks(&store) == [0])
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn survivor_forces_new_cluster_with_its_state() {
    let mut group = Group::start(3, 20).await;
    for number in 0..50 {
        group.write(number).await;
    }
    let all: Vec<u64> = (0..50).collect();
    group.wait_for_stacks(&all).await;
    for member in 1..=3 {
        group.crash(member).await;
    }
    group.open(2, BootstrapMode::ForceNewCluster).await;
    let alone = group.members[&2].clone();
    wait_until("the survivor is the leader", async || is_leader(alone.leadership())).await;
    assert_eq!((stacks(&alone.store()), alone.members()), (all, voters(&[2])));
    group.write(50).await;
    // The new membership survives a restart, and other members can join.
    group.crash(2).await;
    group.open(2, BootstrapMode::Join).await;
    assert_eq!(group.members[&2].members(), voters(&[2]));
    group.add_member(4).await;
    let all: Vec<u64> = (0..51).collect();
    group.wait_for_stacks(&all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restores_group_from_existing_store() {
    let group = Group::start(1, 1000).await;
    for number in 0..5 {
        group.write(number).await;
    }
    let store = group.members[&1].store();
    let mut restored = Group::empty(1000);
    restored.open(1, BootstrapMode::Restore(Box::new(store.clone()))).await;
    restored.write(5).await;
    // Restarting in restore mode must not discard later writes.
    restored.crash(1).await;
    restored.open(1, BootstrapMode::Restore(Box::new(store))).await;
    restored.write(6).await;
    restored.add_member(2).await;
    restored.wait_for_stacks(&[0, 1, 2, 3, 4, 5, 6]).await;
}
