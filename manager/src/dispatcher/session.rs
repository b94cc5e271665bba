//! Runs one agent session: sends a full snapshot, then deltas. Commits that occur while a message
//! is in flight are coalesced into the next message.

use std::pin::Pin;
use std::time::{Duration, SystemTime};

use shoal_core::dispatch::liveness::Turn;
use shoal_core::dispatch::rate_limit::Allowance;
use shoal_core::dispatch::session::Session;
use shoal_core::image::locations::Told;
use shoal_proto::NodeId;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{
    AgentMessage, Heartbeat, HeartbeatAck, ManagerMessage, Welcome, agent_message,
};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Status, Streaming};

use super::{CHECK, Dispatcher, HEARTBEAT, node_membership};
use crate::join::removed;

type Outbound = Result<ManagerMessage, Status>;

/// Capacity of the outbound queue. It is 1 so that changes are coalesced under backpressure.
const BACKLOG: usize = 1;
/// Maximum number of log subscriptions queued for a node that is not reading.
const QUESTIONS: usize = 256;
/// Rate limit cost of any inbound message, which allows 5,000 per second.
const MESSAGE: Duration = Duration::from_micros(200);

pub(super) fn serve(
    dispatcher: Dispatcher,
    node: NodeId,
    turn: Turn,
    address: &str,
    inbound: Streaming<AgentMessage>,
) -> Pin<Box<dyn Stream<Item = Outbound> + Send>> {
    let (outbound, stream) = mpsc::channel(BACKLOG);
    let images = dispatcher.holders().begin(node, address);
    tokio::spawn(async move {
        let (direct, direct_inbox) = mpsc::channel(QUESTIONS);
        // Keep only the latest heartbeat, so that at most one acknowledgment is queued for a node
        // that does not read.
        let (heard, answers) = watch::channel(None);
        dispatcher.shared.broker.add_session(node, direct.clone());
        let raft = dispatcher.shared.raft.clone();
        tokio::select! {
            () = send(&dispatcher, node, &outbound, direct_inbox, answers) => {}
            () = receive(&dispatcher, node, turn, images, inbound, &heard) => {}
            () = raft.deposed() => {}
        }
        dispatcher.shared.broker.remove_session(node, &direct);
        dispatcher.holders().end(node, images);
        tracing::info!(node.id = %node, "session closed");
    });
    Box::pin(ReceiverStream::new(stream))
}

/// Reads the agent's messages until it times out, disconnects, is removed or opens another session.
/// Valid heartbeats are acknowledged. Reading pauses when the agent exceeds its rate limit, which
/// applies backpressure.
async fn receive(
    dispatcher: &Dispatcher,
    node: NodeId,
    turn: Turn,
    images: Told,
    mut inbound: Streaming<AgentMessage>,
    heartbeat: &watch::Sender<Option<u64>>,
) {
    let mut check = tokio::time::interval(CHECK);
    let mut reading = Allowance::default();
    loop {
        let message = tokio::select! {
            message = inbound.next(), if reading.opens() <= dispatcher.now() => message,
            _ = check.tick() => {
                // If this manager is stalled, close the session so that the node finds the current
                // leader.
                if !dispatcher.is_current(node, turn) || !dispatcher.shared.raft.is_awake() {
                    return;
                }
                // A removed node that does not read would never receive the removal error.
                if dispatcher.shared.raft.store().node(node).is_none() {
                    return;
                }
                continue;
            }
        };
        let Some(Ok(message)) = message else { return };
        reading.spend(MESSAGE, dispatcher.now());
        if !dispatcher.shared.raft.is_awake() || !dispatcher.heard(node, turn) {
            return;
        }
        match message.message {
            Some(agent_message::Message::Status(update)) => {
                let (store, clock) = (dispatcher.shared.raft.store(), SystemTime::now());
                dispatcher.shared.reports.note(|reports| {
                    reports.note_tasks(&store, node, update.updates, clock);
                });
            }
            Some(agent_message::Message::Heartbeat(Heartbeat { number })) => {
                heartbeat.send_replace(Some(number));
            }
            Some(agent_message::Message::Inventory(inventory)) => {
                dispatcher.shared.reports.note(|reports| reports.note_inventory(node, inventory));
            }
            Some(agent_message::Message::Ack(ack)) => {
                dispatcher.shared.feed.acknowledged(node, ack.sequence);
            }
            Some(agent_message::Message::Images(report)) => {
                dispatcher.note_images(node, images, &report);
            }
            Some(agent_message::Message::Hello(_)) | None => {}
        }
    }
}

async fn send(
    dispatcher: &Dispatcher,
    node: NodeId,
    outbound: &mpsc::Sender<Outbound>,
    mut direct: mpsc::Receiver<ManagerMessage>,
    mut heartbeats: watch::Receiver<Option<u64>>,
) {
    let newest = dispatcher.shared.raft.store().version();
    let feed = dispatcher.shared.feed.begin(node, newest).await;
    let news = feed.news();
    let Some(mut told) = node_membership::of(&news.store, node) else { return };
    let welcome = Message::Welcome(Welcome {
        node_id: node.to_string(),
        heartbeat_period: Some(proto_duration(HEARTBEAT)),
        standing: Some(told.clone()),
    });
    let (mut session, full) = Session::begin(&news.store, &news.catalog, node);
    feed.sent(Some(full.sequence));
    drop(news);
    for message in [welcome, Message::Assignments(full)] {
        if outbound.send(Ok(ManagerMessage { message: Some(message) })).await.is_err() {
            return;
        }
    }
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
                // The session is over.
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
            () = feed.woken(&session) => {}
            () = tokio::time::sleep(held_for.unwrap_or_default()), if held_for.is_some() => {}
            () = outbound.closed() => return,
        }
        // Wait for send capacity first, so that the message includes all commits up to then.
        let Ok(mut permit) = outbound.reserve().await else { return };
        let news = feed.news();
        if news.standing {
            let Some(now) = node_membership::of(&news.store, node) else {
                permit.send(Err(removed(node)));
                return;
            };
            if now != told {
                told = now;
                let message = Some(Message::Standing(told.clone()));
                permit.send(Ok(ManagerMessage { message }));
                let Ok(next) = outbound.reserve().await else { return };
                permit = next;
            }
        }
        let others_know = |version| feed.others_know(version);
        let next = session.next(&news.store, &news.catalog, dispatcher.now(), others_know);
        feed.sent(next.as_ref().map(|message| message.sequence));
        if let Some(message) = next {
            permit.send(Ok(ManagerMessage { message: Some(Message::Assignments(message)) }));
        }
    }
}
