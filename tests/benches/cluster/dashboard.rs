//! Measures the dashboard in Chromium against a real manager. The workers are simulated: they join
//! and hold sessions like agents, and report each task as running without starting it.

use std::time::{Duration, SystemTime};

use futures_util::stream;
use shoal_manager::ca::{NodeKey, manager_client};
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::agent_message::Message;
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::dispatcher_client::DispatcherClient;
use shoal_proto::v1::node_ca_client::NodeCaClient;
use shoal_proto::v1::{self, manager_message};
use shoal_tests::BrowserLab;
use tokio::sync::{mpsc, oneshot};
use tonic::transport::{Channel, Endpoint};

/// Default number of workers. `SHOAL_BENCH_NODES` overrides it, in multiples of ten.
const NODES: usize = 500;
const TASKS_PER_NODE: usize = 20;
/// Number of workers while every view is measured with 200 services and 1,000 tasks.
const VIEW_NODES: usize = 20;
/// Default number of log lines. `SHOAL_BENCH_LOG_LINES` overrides it.
const LOG_LINES: &str = "200000";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn measure() {
    if let Some(lab) = BrowserLab::start(0) {
        with_workers(&lab, VIEW_NODES, &["views"]);
    }

    let Some(lab) = BrowserLab::start(0) else { return };
    let lines = std::env::var("SHOAL_BENCH_LOG_LINES");
    lab.run("benchmark.ts", &["logs", lines.as_deref().unwrap_or(LOG_LINES)]);

    let nodes = std::env::var("SHOAL_BENCH_NODES").map_or(NODES, |text| text.parse().unwrap());
    with_workers(&lab, nodes, &["overview", &(nodes * TASKS_PER_NODE).to_string()]);
}

/// Runs a part of the benchmark script while `nodes` simulated workers are connected.
fn with_workers(lab: &BrowserLab, nodes: usize, args: &[&str]) {
    let manager = &lab.cluster.managers[0];
    let token = manager.must(&["cluster", "join-token", "worker", "-q"]);
    let root = manager.must(&["cluster", "ca"]);
    let url = format!("https://{}:2377", manager.host.address());
    let endpoint = Endpoint::from_shared(url).unwrap();
    let host = &lab.host;
    std::thread::scope(|scope| {
        let (joined, all_joined) = oneshot::channel();
        let (_running, finished) = oneshot::channel::<()>();
        scope.spawn(move || {
            host.block_on(async move || {
                for number in 0..nodes {
                    let hello = hello(number);
                    let channel = join(&endpoint, &root, token.trim(), &hello).await;
                    tokio::spawn(hold_session(channel, hello));
                }
                joined.send(()).unwrap();
                let _ = finished.await;
            });
        });
        all_joined.blocking_recv().unwrap();
        lab.run("benchmark.ts", args);
    });
}

fn hello(number: usize) -> v1::Hello {
    v1::Hello {
        node_name: format!("node-{number}"),
        advertise_address: format!("198.18.{}.{}:2377", number / 250, number % 250 + 1),
        description: Some(v1::NodeDescription::default()),
        protocol: PROTOCOL_VERSION,
        ..v1::Hello::default()
    }
}

/// Joins the cluster, and returns a connection that is authenticated as the new node.
async fn join(endpoint: &Endpoint, root: &str, token: &str, hello: &v1::Hello) -> Channel {
    let key = NodeKey::generate().unwrap();
    let request = v1::IssueCertificateRequest {
        token: token.to_owned(),
        csr_pem: key.request_pem().to_owned(),
        node_name: hello.node_name.clone(),
        now: Some(timestamp(SystemTime::now())),
        protocol: PROTOCOL_VERSION,
        address: hello.advertise_address.clone(),
        readmission: None,
        lacks_wireguard: false,
    };
    let connect = |tls| endpoint.clone().tls_config(tls).unwrap().connect_lazy();
    let mut ca = NodeCaClient::new(connect(manager_client(root)));
    let issued = ca.issue_certificate(request).await.unwrap().into_inner();
    let certificate =
        key.with_certificate(&issued.certificate_pem, &issued.root_pem, &issued.cluster_id);
    connect(certificate.unwrap().client_config())
}

async fn hold_session(channel: Channel, hello: v1::Hello) {
    let (sender, mut outbox) = mpsc::unbounded_channel();
    let send = |message| sender.send(v1::AgentMessage { message: Some(message) }).unwrap();
    send(Message::Hello(hello));
    let outbound = stream::poll_fn(move |context| outbox.poll_recv(context));
    let mut dispatcher = DispatcherClient::new(channel);
    let mut inbound = dispatcher.session(outbound).await.unwrap().into_inner();
    let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);
    for number in 1.. {
        tokio::select! {
            _ = heartbeats.tick() => send(Message::Heartbeat(v1::Heartbeat { number })),
            received = inbound.message() => {
                let message = received.unwrap().unwrap().message;
                if let Some(manager_message::Message::Assignments(assigned)) = message {
                    send(Message::Ack(v1::AssignmentsAck { sequence: assigned.sequence }));
                    let updates = Vec::from_iter(assigned.changes.into_iter().filter_map(obey));
                    if !updates.is_empty() {
                        send(Message::Status(v1::StatusUpdate { updates }));
                    }
                }
            }
        }
    }
}

/// Returns the report that an assigned task has reached its desired state.
fn obey(change: v1::AssignmentChange) -> Option<v1::TaskStatusUpdate> {
    let Change::Task(task) = change.change? else { return None };
    let status = v1::TaskStatus {
        state: task.desired_state.min(v1::TaskState::Shutdown.into()),
        since: Some(timestamp(SystemTime::now())),
        ..v1::TaskStatus::default()
    };
    Some(v1::TaskStatusUpdate { task_id: task.id, status: Some(status) })
}
