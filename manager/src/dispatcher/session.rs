//! Runs one agent session: sends what the node lacks, then deltas. Commits that occur while a
//! message is in flight are coalesced into the next message.

use std::pin::Pin;
use std::time::{Duration, SystemTime};

use shoal_core::dispatch::liveness::SessionGeneration;
use shoal_core::dispatch::rate_limit::Allowance;
use shoal_core::dispatch::session::Session;
use shoal_core::image::locations::SessionToken;
use shoal_core::store::Store;
use shoal_proto::api::time::proto_duration;
use shoal_proto::panic_scope::catch_future;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{
    AgentMessage, Heartbeat, HeartbeatAck, KnownAssignments, ManagerMessage, NodeMembership,
    Welcome, agent_message,
};
use shoal_proto::{NodeId, ServiceId};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Status, Streaming};

use super::{Dispatcher, HEARTBEAT_INTERVAL, node_membership};
use crate::join::removed;

type Outbound = Result<ManagerMessage, Status>;

/// Capacity of the outbound queue. It is 1 so that changes are coalesced under backpressure.
const BACKLOG: usize = 1;
/// Maximum number of log subscriptions queued for a node that is not reading.
const MAX_QUEUED_SUBSCRIPTIONS: usize = 256;
/// Maximum number of a node's services that each heartbeat checks for logs to discard.
const MAX_LOG_SERVICES: usize = 1024;
/// Rate limit cost of any inbound message, which allows 5,000 per second.
const MESSAGE_COST: Duration = Duration::from_micros(200);
/// Pause in reading from an agent that exceeds its rate limit.
const THROTTLE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks that a session is still valid, in addition to the check of each message.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the session's task, and returns the stream of its messages to the agent.
pub(super) fn serve(
    dispatcher: Dispatcher,
    node: NodeId,
    generation: SessionGeneration,
    address: &str,
    known: Option<KnownAssignments>,
    inbound: Streaming<AgentMessage>,
) -> Pin<Box<dyn Stream<Item = Outbound> + Send>> {
    let (outbound, stream) = mpsc::channel(BACKLOG);
    let images = dispatcher.image_locations().begin_session(node, address);
    shoal_spawn::task(async move {
        let (direct, direct_inbox) = mpsc::channel(MAX_QUEUED_SUBSCRIPTIONS);
        // Keep only the latest heartbeat, so that at most one acknowledgment is queued for a node
        // that does not read.
        let (last_heartbeat, heartbeats) = watch::channel(None);
        let (confirmed, acks) = watch::channel(None);
        dispatcher.shared.broker.add_session(node, direct.clone());

        let raft = dispatcher.shared.raft.clone();
        let exchange = catch_future(async {
            tokio::select! {
                () = send(&dispatcher, node, known, &outbound, direct_inbox, acks) => {}
                () = confirm_heartbeats(&dispatcher, heartbeats, &confirmed) => {}
                () = receive(&dispatcher, node, generation, images, inbound, &last_heartbeat) => {}
                () = raft.deposed() => {}
            }
        });
        // After a panic, the session closes as usual and the node reconnects.
        let _ = exchange.await;

        dispatcher.shared.broker.remove_session(node, &direct);
        dispatcher.image_locations().end_session(node, images);
        tracing::info!(node.id = %node, "session closed");
    });
    Box::pin(ReceiverStream::new(stream))
}

/// Releases heartbeats for acknowledgment once it is safe to renew the node's lease.
async fn confirm_heartbeats(
    dispatcher: &Dispatcher,
    mut heartbeats: watch::Receiver<Option<u64>>,
    confirmed: &watch::Sender<Option<u64>>,
) {
    while heartbeats.changed().await.is_ok() {
        let number = *heartbeats.borrow_and_update();
        if dispatcher.shared.confirmation.confirm(&dispatcher.shared.raft).await {
            confirmed.send_replace(number);
        }
    }
}

/// Reads the agent's messages until it times out, disconnects, is removed or opens another session.
/// Valid heartbeats are acknowledged. Reading pauses when the agent exceeds its rate limit, which
/// applies backpressure.
async fn receive(
    dispatcher: &Dispatcher,
    node: NodeId,
    generation: SessionGeneration,
    images: SessionToken,
    mut inbound: Streaming<AgentMessage>,
    heartbeat: &watch::Sender<Option<u64>>,
) {
    let mut check = shoal_spawn::timer::interval(SESSION_CHECK_INTERVAL);
    let mut read_allowance = Allowance::default();
    let mut log_services = Vec::new();

    loop {
        let is_throttled = read_allowance.available_at() > dispatcher.now();
        let message = tokio::select! {
            message = inbound.next(), if !is_throttled => message,
            () = tokio::time::sleep(THROTTLE_INTERVAL), if is_throttled => continue,
            _ = check.tick() => {
                if !is_valid(dispatcher, node, generation) {
                    return;
                }
                continue;
            }
        };

        let Some(Ok(message)) = message else { return };
        read_allowance.spend(MESSAGE_COST, dispatcher.now());
        if !dispatcher.record_heartbeat(node, generation) {
            return;
        }
        if let Some(message) = message.message {
            handle_message(dispatcher, node, images, message, heartbeat, &mut log_services);
        }
    }
}

/// Returns whether the session may continue.
fn is_valid(dispatcher: &Dispatcher, node: NodeId, generation: SessionGeneration) -> bool {
    let raft = &dispatcher.shared.raft;
    // A removed node that does not read would never receive the removal error.
    dispatcher.is_current(node, generation)
        && !raft.is_superseded()
        && raft.store().node(node).is_some()
}

/// Passes one message of the agent on. `log_services` are the services whose logs the node has.
fn handle_message(
    dispatcher: &Dispatcher,
    node: NodeId,
    images: SessionToken,
    message: agent_message::Message,
    heartbeat: &watch::Sender<Option<u64>>,
    log_services: &mut Vec<ServiceId>,
) {
    let shared = &dispatcher.shared;
    match message {
        agent_message::Message::Status(update) => {
            let store = shared.raft.store();
            let now = SystemTime::now();
            shared.reports.update(|reports| {
                reports.queue_tasks(&store, node, update.updates, now);
            });
        }
        agent_message::Message::Heartbeat(Heartbeat { number }) => {
            heartbeat.send_replace(Some(number));
            if !log_services.is_empty() {
                let store = shared.raft.store();
                shared.broker.discard_removed(&store, node, log_services);
            }
        }
        agent_message::Message::Inventory(inventory) => {
            let ids = inventory.log_service_ids.iter().take(MAX_LOG_SERVICES);
            *log_services = ids.filter_map(|id| id.parse().ok()).collect();
            shared.reports.update(|reports| reports.queue_inventory(node, inventory));
        }
        agent_message::Message::Ack(ack) => {
            shared.feed.acknowledged(node, ack.sequence);
        }
        agent_message::Message::Images(report) => {
            dispatcher.record_images(node, images, &report);
        }
        agent_message::Message::Traffic(report) => {
            shared.traffic.record(&shared.raft.store(), node, &report, dispatcher.now());
        }
        agent_message::Message::Hello(_) => {}
    }
}

/// Sends the welcome and the node's assignments. Then sends their changes, heartbeat
/// acknowledgments, traffic watches and the `direct` messages until the session ends.
async fn send(
    dispatcher: &Dispatcher,
    node: NodeId,
    known: Option<KnownAssignments>,
    outbound: &mpsc::Sender<Outbound>,
    mut direct: mpsc::Receiver<ManagerMessage>,
    mut heartbeats: watch::Receiver<Option<u64>>,
) {
    let newest = dispatcher.shared.raft.store().version();
    let feed = dispatcher.shared.feed.begin(node, newest).await;
    let snapshot = feed.snapshot();
    let Some(mut sent_membership) = node_membership::for_node(&snapshot.store, node) else {
        return;
    };

    let welcome = Message::Welcome(Welcome {
        node_id: node.to_string(),
        heartbeat_period: Some(proto_duration(HEARTBEAT_INTERVAL)),
        membership: Some(sent_membership.clone()),
    });
    let (mut session, first) =
        Session::resume(&snapshot.store, &snapshot.catalog, node, known.as_ref());
    feed.sent(Some(first.sequence));
    // Free both now, instead of holding them for the whole session.
    drop((snapshot, known));

    for message in [welcome, Message::Assignments(first)] {
        if outbound.send(Ok(ManagerMessage { message: Some(message) })).await.is_err() {
            return;
        }
    }

    let mut traffic_watch = dispatcher.shared.traffic.subscribe();
    loop {
        let held_for = session.held_until().map(|until| until.saturating_sub(dispatcher.now()));
        tokio::select! {
            message = direct.recv() => {
                let Some(message) = message else { return };
                if outbound.send(Ok(message)).await.is_err() {
                    return;
                }
                continue;
            }
            beat = heartbeats.changed() => {
                // The session has ended.
                if beat.is_err() {
                    return;
                }
                let Ok(permit) = outbound.reserve().await else { return };
                if let Some(number) = *heartbeats.borrow_and_update() {
                    let message = Some(Message::HeartbeatAck(HeartbeatAck { number }));
                    permit.send(Ok(ManagerMessage { message }));
                }
                continue;
            }
            Ok(()) = traffic_watch.changed() => {
                let Ok(permit) = outbound.reserve().await else { return };
                let watch = traffic_watch.borrow_and_update().clone();
                permit.send(Ok(ManagerMessage { message: Some(Message::TrafficWatch(watch)) }));
                continue;
            }
            () = feed.woken(&session) => {}
            () = tokio::time::sleep(held_for.unwrap_or_default()), if held_for.is_some() => {}
            () = outbound.closed() => return,
        }

        // Wait for send capacity first, so that the message includes all commits up to then.
        let Ok(mut permit) = outbound.reserve().await else { return };
        let snapshot = feed.snapshot();
        if snapshot.membership {
            let sent =
                send_membership(&snapshot.store, node, &mut sent_membership, outbound, permit);
            let Some(next) = sent.await else { return };
            permit = next;
        }

        let others_acked = |version| feed.others_acked(version);
        let next = session.next(&snapshot.store, &snapshot.catalog, dispatcher.now(), others_acked);
        feed.sent(next.as_ref().map(|message| message.sequence));
        if let Some(message) = next {
            permit.send(Ok(ManagerMessage { message: Some(Message::Assignments(message)) }));
        }
    }
}

/// Sends the node's membership if it differs from `sent`. Returns a permit for the next message, or
/// `None` if the node was removed or has disconnected.
async fn send_membership<'a>(
    store: &Store,
    node: NodeId,
    sent: &mut NodeMembership,
    outbound: &'a mpsc::Sender<Outbound>,
    permit: mpsc::Permit<'a, Outbound>,
) -> Option<mpsc::Permit<'a, Outbound>> {
    let Some(current) = node_membership::for_node(store, node) else {
        permit.send(Err(removed(node)));
        return None;
    };
    if current == *sent {
        return Some(permit);
    }

    *sent = current;
    permit.send(Ok(ManagerMessage { message: Some(Message::Membership(sent.clone())) }));
    outbound.reserve().await.ok()
}
