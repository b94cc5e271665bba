//! Tests the manager's node-facing gRPC services over real connections. No request, authenticated
//! or not, may crash the manager or leave a log entry that crashes it on replay.

#![allow(clippy::unwrap_used)]

mod cluster;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use shoal_core::store::Store;
use shoal_fuzz::{CLUSTER_SERVICES, Dictionary, Schema, env_number, fuzz_services};
use shoal_proto::v1::control_client::ControlClient;
use shoal_proto::v1::dispatcher_client::DispatcherClient;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::node_ca_client::NodeCaClient;
use shoal_proto::v1::raft_client::RaftClient;
use shoal_proto::v1::{
    AgentMessage, CreateNetworkRequest, GetNetworkRequest, Heartbeat, Hello, Inventory,
    NetworkSpec, NodeRole, RaftFrame, agent_message,
};
use shoal_proto::{FILE_DESCRIPTOR_SET, PROTOCOL_VERSION};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use cluster::Cluster;

static PANICS: AtomicUsize = AtomicUsize::new(0);

/// Seconds of fuzzing per cluster. After that, earlier requests may have blocked code paths or
/// triggered rate limits.
const ROUND_SECONDS: u64 = 5;

fn hello() -> AgentMessage {
    let hello =
        Hello { node_name: "w1".to_owned(), protocol: PROTOCOL_VERSION, ..Hello::default() };
    AgentMessage { message: Some(agent_message::Message::Hello(hello)) }
}

/// Closing the stream makes the sender reconnect and reach the node's current Raft instance.
#[tokio::test(flavor = "multi_thread")]
async fn raft_stream_closes_when_raft_stops() {
    let cluster = Cluster::bootstrap().await;
    let other = cluster.join("m2", NodeRole::Manager).await;
    let mut raft = RaftClient::new(cluster.connect(&other).await);
    let (parts, outbound) = mpsc::channel(1);
    parts.send(RaftFrame::default()).await.unwrap();
    let mut call = tokio::spawn(async move { raft.step(ReceiverStream::new(outbound)).await });
    let early = tokio::time::timeout(Duration::from_millis(300), &mut call).await;
    assert!(early.is_err(), "the stream closed while Raft was running: {early:?}");
    cluster.manager.shutdown().await;
    let ended = tokio::time::timeout(Duration::from_secs(10), call).await;
    let status = ended.expect("the stream should close").unwrap().unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    drop(parts);
}

#[tokio::test(flavor = "multi_thread")]
async fn fuzz_manager_requests() {
    std::panic::set_hook(Box::new(|info| {
        eprintln!("{info}\n{}", std::backtrace::Backtrace::force_capture());
        PANICS.fetch_add(1, Ordering::Relaxed);
    }));
    let seed = env_number("SHOAL_FUZZ_SEED", 1);
    let mut left = env_number("SHOAL_FUZZ_SECONDS", 3);
    let mut round = 0;
    while left > 0 {
        let time = left.min(ROUND_SECONDS);
        left -= time;
        fuzz_cluster(seed + round, Duration::from_secs(time)).await;
        round += 1;
    }
}

async fn fuzz_cluster(seed: u64, time: Duration) {
    let cluster = Cluster::bootstrap().await;
    let worker = cluster.join("w1", NodeRole::Worker).await;
    let manager = cluster.join("m2", NodeRole::Manager).await;
    let callers = [
        ("nobody", cluster.connect_anonymous().await),
        ("a worker", cluster.connect(&worker).await),
        ("a manager", cluster.connect(&manager).await),
    ];
    let mut schema = Schema::from_descriptors(FILE_DESCRIPTOR_SET);
    schema.set_first_message("/shoal.v1.Dispatcher/Session", &hello());
    schema.set_first_message(
        "/shoal.v1.NodeCa/IssueCertificate",
        &cluster.join_request("w2", NodeRole::Worker).await.1,
    );
    let mut words = Dictionary::new(&["m1", "w1", "busybox", "web", "net", "tcp", "10.0.0.0/24"]);
    let accepted =
        fuzz_services(&schema, &CLUSTER_SERVICES, &callers, &mut words, (seed, time)).await;
    let panics = PANICS.load(Ordering::Relaxed);
    assert_eq!(panics, 0, "panic with SHOAL_FUZZ_SEED={seed}; see the backtrace above");
    assert!(accepted > 0, "no request was accepted, so the fuzzer covered too little");
    // The manager must still work, both now and after replaying its log.
    let spec = NetworkSpec { name: "afterwards".to_owned(), ..NetworkSpec::default() };
    let request = CreateNetworkRequest { spec: Some(spec) };
    ControlClient::new(cluster.manager.control_service()).create_network(request).await.unwrap();
    let restarted = cluster.restart().await;
    let request = GetNetworkRequest { network: "afterwards".to_owned() };
    ControlClient::new(restarted.manager.control_service()).get_network(request).await.unwrap();
    assert_eq!(
        PANICS.load(Ordering::Relaxed),
        0,
        "panic during log replay with SHOAL_FUZZ_SEED={seed}"
    );
}

/// Nodes that are reported as removed would stop all their tasks.
#[tokio::test(flavor = "multi_thread")]
async fn stale_manager_does_not_report_unknown_nodes_as_removed() {
    let cluster = Cluster::bootstrap().await;
    let older = cluster.copy_disk();
    let worker = cluster.join("w1", NodeRole::Worker).await;
    let manager = cluster.join("m2", NodeRole::Manager).await;
    let cluster = cluster.restart_with(older).await;
    let sent = tokio_stream::iter([hello()]);
    let session = DispatcherClient::new(cluster.connect(&worker).await).session(sent).await;
    let (_, mut renewal) = cluster.join_request("w1", NodeRole::Worker).await;
    renewal.token.clear();
    let other = cluster.connect(&manager).await;
    let renewed = NodeCaClient::new(other.clone()).issue_certificate(renewal).await;
    let parts = tokio_stream::iter([RaftFrame::default()]);
    let stepped = RaftClient::new(other).step(parts).await;
    for status in [session.map(drop), renewed.map(drop), stepped.map(drop)] {
        let status = status.unwrap_err();
        assert!(status.message().contains("is unknown to this manager"), "{status}");
        for word in ["shoal-removed", "shoal-dismissed"] {
            assert!(!status.metadata().contains_key(word), "{status:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_volume_list_does_not_lock_a_node_out() {
    let cluster = Cluster::bootstrap().await;
    let worker = cluster.join("w1", NodeRole::Worker).await;
    let mut client = DispatcherClient::new(cluster.connect(&worker).await);
    let mut message = hello();
    let Some(agent_message::Message::Hello(hello)) = &mut message.message else { panic!() };
    hello.description.get_or_insert_default().volumes =
        (0..10_000).map(|number| (format!("{number:0128}"), Default::default())).collect();
    let messages = async_stream::stream! {
        yield message;
        std::future::pending::<()>().await;
    };
    let mut responses = client.session(messages).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().is_some());
    let store = cluster.manager.store();
    assert_eq!(store.node_by_name("w1").unwrap().status.state(), shoal_proto::v1::NodeState::Ready);
}

#[tokio::test(flavor = "multi_thread")]
async fn inventory_flood_does_not_fill_raft_log() {
    const LAST: usize = 3000;
    let cluster = Cluster::bootstrap().await;
    let worker = cluster.join("w1", NodeRole::Worker).await;
    let mut client = DispatcherClient::new(cluster.connect(&worker).await);
    let volumes = |number| {
        std::collections::BTreeMap::from([(
            format!("volume-{number}"),
            shoal_proto::v1::VolumeCopy::default(),
        )])
    };
    let messages = async_stream::stream! {
        yield hello();
        for number in 1..=LAST {
            let inventory = Inventory { volumes: volumes(number), ..Inventory::default() };
            yield AgentMessage { message: Some(agent_message::Message::Inventory(inventory)) };
        }
        std::future::pending::<()>().await;
    };
    let before = cluster.manager.store().version();
    let _responses = client.session(messages).await.unwrap();
    let has_last = |store: &Store| {
        store.node_by_name("w1").is_some_and(|node| node.description.volumes == volumes(LAST))
    };
    let stored =
        tokio::time::timeout(Duration::from_secs(60), cluster.manager.store_until(has_last));
    assert!(stored.await.expect("the last inventory should be stored"));
    let written = cluster.manager.store().version() - before;
    // The rate limit allows a burst of 100, then 20 per second.
    assert!(written < LAST as u64 / 2, "{written} entries for {LAST} messages");
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_acks_are_coalesced_for_slow_reader() {
    const LAST: u64 = 20_000;
    let cluster = Cluster::bootstrap().await;
    let worker = cluster.join("w1", NodeRole::Worker).await;
    let mut client = DispatcherClient::new(cluster.connect(&worker).await);
    let beat = |number| agent_message::Message::Heartbeat(Heartbeat { number });
    let beats = (1..=LAST).map(move |number| AgentMessage { message: Some(beat(number)) });
    let (sent, all_sent) = tokio::sync::oneshot::channel();
    let messages = async_stream::stream! {
        yield hello();
        for beat in beats {
            yield beat;
        }
        let _ = sent.send(());
        std::future::pending::<()>().await;
    };
    let mut responses = client.session(messages).await.unwrap().into_inner();
    tokio::time::timeout(Duration::from_secs(60), all_sent).await.unwrap().unwrap();
    let mut acknowledged = Vec::new();
    while acknowledged.last() != Some(&LAST) {
        let response =
            tokio::time::timeout(Duration::from_secs(20), responses.next()).await.unwrap();
        if let Some(Message::HeartbeatAck(ack)) = response.unwrap().unwrap().message {
            acknowledged.push(ack.number);
        }
    }
    // The connection's buffers may hold several acknowledgements.
    let count = acknowledged.len() as u64;
    assert!(count < LAST / 2, "{count} acknowledgements were queued for {LAST} heartbeats");
}
