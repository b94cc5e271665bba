use std::sync::mpsc;

use shoal_proto::v1::NodeRole;

use super::*;
use crate::ca::ClusterCa;
use crate::loops::{Loop, Now, Step, driver};
use crate::peers::Peers;
use crate::raft::{self, DataKey, RaftConfig};

/// A loop whose step blocks its thread until the sender is dropped.
struct BlockedLoop(mpsc::Receiver<()>);

impl Loop for BlockedLoop {
    fn step(&mut self, _: &Store, _: &mut Now<'_>) -> Step {
        // The timeout fails the test if the step blocks the runtime.
        let blocked = self.0.recv_timeout(Duration::from_secs(60));
        assert_eq!(blocked, Err(mpsc::RecvTimeoutError::Disconnected));
        Step::default()
    }
}

async fn leader(dir: &std::path::Path) -> Leader {
    // Fails only if another test has already installed the provider.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let (node, now) = (NodeId::from_bits(1), SystemTime::now());
    let ca = ClusterCa::open_or_create(&dir.join("ca"), "cluster", now).unwrap();
    let certificate = ca.issue(node, NodeRole::Manager, Duration::from_secs(3600), now).unwrap();
    let credentials = Credentials::new(certificate);

    let config = RaftConfig::new(dir.join("raft"), DataKey::generate());
    let raft = raft::start(config, Box::new(|_| {})).await.unwrap();
    assert!(raft.elected().await);

    let peers = Peers::new(credentials.clone());
    Leader {
        node,
        dispatcher: Dispatcher::new(raft.clone(), peers, Arc::default()),
        raft,
        credentials,
        git: None,
        config: LoopConfig::default(),
        watchdog: Watchdog::new(Duration::from_millis(120)),
    }
}

async fn until_stalled(leader: &Leader, expected: &[&str]) {
    let mut stalled = leader.watchdog.subscribe();
    let listed = stalled.wait_for(|names| names == expected);
    let is_listed = tokio::time::timeout(Duration::from_secs(30), listed).await.is_ok();
    assert!(is_listed, "expected {expected:?}, found {:?}", *stalled.borrow());
}

/// The runtime has one thread, as on a host with one core.
#[tokio::test(flavor = "current_thread")]
async fn blocked_loop_is_reported_until_its_step_returns_and_blocks_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let leader = leader(dir.path()).await;
    let start = |name| {
        let (release, blocked) = mpsc::channel();
        let body = Box::new(BlockedLoop(blocked));
        (release, tokio::spawn(driver::run(name, body, |_| false, leader.environment())))
    };

    let (release_first, first) = start("first");
    until_stalled(&leader, &["first"]).await;
    leader.raft.read_barrier().await.unwrap();

    // The loss of leadership cancels the loop, but cannot end its step.
    first.abort();
    let (release_second, _second) = start("second");
    until_stalled(&leader, &["first", "second"]).await;

    drop(release_first);
    until_stalled(&leader, &["second"]).await;
    drop(release_second);
    until_stalled(&leader, &[]).await;
    leader.raft.shutdown().await;
}
