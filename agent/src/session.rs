//! The agent's side of the dispatcher session. It works the same with a local or a remote manager.

mod assignment_queue;
mod connection;
mod logs;
mod takeover;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow, bail};
use prost::Message as _;
use shoal_core::dispatch::resume::Received;
use shoal_core::node::{REJOIN_HINT, RESET_HINT};
use shoal_engine::{Node, Tasks};
use shoal_manager::ca::Credentials;
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::dispatcher_client::DispatcherClient;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{
    AgentMessage, Assignments, AssignmentsAck, Heartbeat, Hello, Inventory, NodeMembership,
    NodeRole, PortConflict, PortProtocol, StatusUpdate, agent_message,
};
use shoal_spawn::sync::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use self::assignment_queue::{AppliedSequence, AssignmentQueue};
use self::connection::Connection;
use self::takeover::Contact;
use crate::cluster::is_removed;
use crate::cluster::managers::{Managers, SessionCounters};
use crate::cluster::membership::NodeDir;
use crate::distribution::image_p2p;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(700);
/// Maximum retry delay once this node has been removed from the cluster.
const MAX_RETRY_DELAY_REMOVED: Duration = Duration::from_secs(60);
/// Maximum number of distinct errors remembered for log deduplication.
const MAX_LOGGED_ERRORS: usize = 32;
/// Maximum message size in bytes. One message can hold all of a node's assignments, including
/// configs.
const MAX_MESSAGE: usize = 256 << 20;
const MAX_REDIRECTS: usize = 3;
/// Number of queued outbound messages.
const BACKLOG: usize = 16;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new session waits for the disk before it reports the volumes that it knows.
const RESCAN_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason that a session closed without an error.
enum SessionEnd {
    /// The manager closed the session.
    Closed,
    /// The manager redirected this node to another manager.
    Redirected,
    /// The leader, or the node's certificate or address, has changed.
    Outdated,
}

/// Maintains a session with the managers, reconnecting for as long as the agent runs.
pub(crate) async fn run(
    node: Node,
    tasks: Arc<Mutex<Tasks>>,
    managers: &Managers,
    credentials: &Credentials,
    dir: &NodeDir,
) {
    let mut backoff = Backoff { retry: MIN_RETRY_DELAY, logged: BTreeSet::new() };
    // Limit consecutive redirects, which may point to a manager that has just lost leadership.
    let mut redirects = 0;
    let mut tries = 0;
    let mut inbox = Inbox { queue: AssignmentQueue::new(tasks), received: Received::default() };
    loop {
        match try_next_manager(&node, &mut inbox, managers, credentials, dir, &mut backoff).await {
            Ok(SessionEnd::Redirected) if redirects < MAX_REDIRECTS => {
                redirects += 1;
                continue;
            }
            // Fall back to the known managers, because the leader's advertised address may be
            // wrong.
            Ok(SessionEnd::Redirected) => managers.redirect(None),
            Ok(SessionEnd::Outdated) => continue,
            Ok(SessionEnd::Closed) => tracing::info!("manager closed the session"),
            Err(error) => {
                let error = format!("{error:#}");
                let expired = is_expired(credentials).then(expired_hint);
                if backoff.should_log(&error) {
                    tracing::warn!(error, hint = expired, "no session with a manager");
                }
            }
        }
        redirects = 0;
        tries += 1;
        // Back off only after trying every manager, since the next one may be the leader.
        if tries < managers.addresses().len() {
            continue;
        }
        tries = 0;
        let last = if managers.is_removed() { MAX_RETRY_DELAY_REMOVED } else { MAX_RETRY_DELAY };
        tokio::time::sleep(backoff.retry).await;
        backoff.retry = (backoff.retry * 2).min(last);
    }
}

/// Reconnect backoff and the errors that have already been logged.
struct Backoff {
    retry: Duration,
    logged: BTreeSet<String>,
}

impl Backoff {
    /// Resets the state after a manager has accepted the session.
    fn reset(&mut self) {
        *self = Self { retry: MIN_RETRY_DELAY, logged: BTreeSet::new() };
    }

    /// Returns whether `error` has not been logged since the last session.
    fn should_log(&mut self, error: &str) -> bool {
        if self.logged.len() >= MAX_LOGGED_ERRORS {
            self.logged.clear();
        }
        self.logged.insert(error.to_owned())
    }
}

/// Returns whether this node is a worker with an expired certificate. Managers can renew their own.
fn is_expired(credentials: &Credentials) -> bool {
    let certificate = credentials.current();
    certificate.identity().role == NodeRole::Worker && certificate.expires_at() <= SystemTime::now()
}

fn expired_hint() -> String {
    format!(
        "this node's certificate has expired; if its clock is correct, remove it with \"ctl node \
         rm\", {RESET_HINT}; {REJOIN_HINT}"
    )
}

/// The assignments from all sessions so far.
struct Inbox {
    queue: AssignmentQueue,
    /// Includes the queued assignments, which are applied even if their session ends.
    received: Received,
}

/// Converts a manager's refusal into an error. If the node was removed, also stops all tasks,
/// because they have been rescheduled elsewhere.
fn rejected(status: &Status, inbox: &mut Inbox, managers: &Managers) -> anyhow::Error {
    if is_removed(status) {
        managers.set_removed(true);
        inbox.received = Received::default();
        let nothing = Assignments { full: true, ..Assignments::default() };
        inbox.queue.push(nothing, &AppliedSequence::default());
    }
    anyhow!("the manager rejected the session: {}", status.message())
}

/// Runs a session with the next manager, until it ends or another manager takes over.
async fn try_next_manager(
    node: &Node,
    inbox: &mut Inbox,
    managers: &Managers,
    credentials: &Credentials,
    dir: &NodeDir,
    backoff: &mut Backoff,
) -> anyhow::Result<SessionEnd> {
    let contact = Contact::new(managers.next().context("no manager is known")?);
    tokio::select! {
        biased;
        end = run_session(node, inbox, &contact, managers, credentials, dir, backoff) => end,
        successor = contact.lost(managers, credentials) => {
            let address = successor.context("the manager stopped acknowledging heartbeats")?;
            tracing::info!(address, "another manager has taken over");
            managers.redirect(Some(address));
            Ok(SessionEnd::Outdated)
        }
    }
}

async fn run_session(
    node: &Node,
    inbox: &mut Inbox,
    contact: &Contact,
    managers: &Managers,
    credentials: &Credentials,
    dir: &NodeDir,
    backoff: &mut Backoff,
) -> anyhow::Result<SessionEnd> {
    let mut renewed = credentials.watch();
    renewed.mark_unchanged();
    let connection = Connection::open(&contact.address, credentials)
        .await
        .with_context(|| format!("cannot reach the manager at {}", contact.address))?;
    // The list of known assignments can be large, so only a leader that can use it receives it.
    let known = match connection.find_leader(None).await {
        Ok(Some(leader)) if leader.is_leader => {
            contact.set_term(&leader);
            inbox.received.known()
        }
        Ok(Some(leader)) if leader.address.is_empty() => {
            bail!("the manager at {} is not the leader, and no leader is known", contact.address)
        }
        Ok(Some(leader)) => {
            managers.redirect(Some(leader.address));
            return Ok(SessionEnd::Redirected);
        }
        Ok(None) => None,
        Err(status) => return Err(rejected(&status, inbox, managers)),
    };
    let channel = connection.channel.clone();
    let mut client = DispatcherClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE);
    rescan_volumes(node).await;
    let mut volumes = node.volumes.last_inventory();
    let mut unschedulable_reason = node.unschedulable_reason.subscribe();
    let mut announcement = managers.announcement();
    let mut warnings = node.warnings.subscribe();
    let mut hosts = node.peer_addresses.subscribe();
    let mut conflicts = node.network.port_conflicts();
    conflicts.mark_changed();
    let mut encryption = node.network.encryption();
    let mut addresses = node.network.host_addresses();
    let mut floating = node.addresses.reports();
    let mut mirror_reports = node.volumes.mirror_reports();
    let mut capability = shoal_engine::check::mirror_capability();
    let mut log_services = node.task_logs.services();
    let mut description = node.describe();
    description.volumes = volumes.borrow_and_update().clone();
    let metrics = node.metrics_listen.filter(|address| !address.ip().is_loopback());
    description.metrics_port = metrics.map_or(0, |address| address.port().into());
    description.agent_ports = node.ports.of_agent().to_vec();
    description.host_routes =
        node.network.host_routes().await?.iter().map(ToString::to_string).collect();
    // Also keep the managers from allocating the node-local subnet.
    description.host_routes.push(node.fabric.network().subnet.to_string());
    description.set_wireguard(shoal_network::wireguard_kind());
    description.trusted_roots = credentials.current().trusted_roots();
    let mut advertised = node.advertised.clone();
    let announced = announcement.borrow().clone();
    let hello = Hello {
        node_name: node.name.clone(),
        advertise_address: advertised.borrow_and_update().clone(),
        description: Some(description),
        protocol: PROTOCOL_VERSION,
        known,
        unschedulable_reason: announced.or(unschedulable_reason.borrow_and_update().clone()),
    };
    let (outbound, stream) = mpsc::channel(BACKLOG);
    outbound.send(wrap(agent_message::Message::Hello(hello))).await?;
    let begun = client.session(ReceiverStream::new(stream)).await;
    let mut inbound = begun.map_err(|status| rejected(&status, inbox, managers))?.into_inner();
    node.reports.resend_all();
    let _uplink = node.leader_client.open(channel);
    let mut logs = logs::Publishers::new(node.clone(), connection.endpoint.clone());
    let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
    heartbeat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut number = 0;
    let mut images = image_p2p::ImageReporter::new(&node.images);
    node.lease.start_session();
    let (applied_tx, mut applied) = watch::channel(0);
    // The last acknowledged heartbeat, and whether this session's first assignments have been
    // applied.
    let (mut acked, mut is_synced) = (None, false);
    let mut protocol = None;
    loop {
        tokio::select! {
            _ = heartbeat.tick() => {
                number += 1;
                node.lease.sent(number, shoal_runtime::uptime());
                let beat = Heartbeat { number };
                outbound.send(wrap(agent_message::Message::Heartbeat(beat))).await?;
            }
            updates = node.reports.take() => {
                let update = StatusUpdate { updates };
                outbound.send(wrap(agent_message::Message::Status(update))).await?;
            }
            () = any_changed(&mut volumes, &mut unschedulable_reason, &mut conflicts) => {
                let volumes = volumes.borrow_and_update().clone();
                let unschedulable_reason = unschedulable_reason.borrow_and_update().clone();
                let unschedulable_reason = announcement.borrow().clone().or(unschedulable_reason);
                let port_conflicts = conflicts.borrow_and_update().iter().map(port_conflict).collect();
                let warnings = Some(warnings.borrow().clone());
                let warnings = warnings.filter(|warnings| *warnings != Default::default());
                let encryption = encryption.borrow().clone();
                let host_addresses = addresses.borrow().iter().map(ToString::to_string).collect();
                let log_service_ids = log_services.borrow().iter().cloned().collect();
                let floating_addresses = floating.borrow().clone();
                let (mirrors, mirror_capability) = (mirror_reports.borrow().clone(), capability.borrow().clone());
                let inventory = Inventory { mirrors, mirror_capability, floating_addresses, log_service_ids, encryption, warnings, volumes, unschedulable_reason, port_conflicts, host_addresses };
                outbound.send(wrap(agent_message::Message::Inventory(inventory))).await?;
            }
            // The next iteration sends the inventory.
            Ok(()) = encryption.changed() => conflicts.mark_changed(),
            Ok(()) = log_services.changed() => conflicts.mark_changed(),
            Ok(()) = addresses.changed() => conflicts.mark_changed(),
            Ok(()) = floating.changed() => conflicts.mark_changed(),
            Ok(()) = mirror_reports.changed() => conflicts.mark_changed(),
            Ok(()) = capability.changed() => conflicts.mark_changed(),
            Ok(()) = warnings.changed() => conflicts.mark_changed(),
            Ok(()) = announcement.changed() => conflicts.mark_changed(),
            report = images.next() => {
                outbound.send(wrap(agent_message::Message::Images(report))).await?;
            }
            message = inbound.next() => {
                let Some(message) = message.transpose()? else { return Ok(SessionEnd::Closed) };
                match message.message {
                    Some(Message::Welcome(welcome)) => {
                        backoff.reset();
                        managers.set_removed(false);
                        update_membership(managers, dir, node, welcome.membership);
                        managers.try_last(&contact.address);
                        if let Some(period) = &welcome.heartbeat_period {
                            heartbeat = tokio::time::interval(std_duration(period).max(Duration::from_millis(100)));
                            heartbeat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
                        }
                    }
                    Some(Message::Assignments(assignments)) => {
                        count(managers.session_counters(), &assignments);
                        inbox.queue.push(inbox.received.record(assignments)?, &applied_tx);
                    }
                    Some(Message::LogSubscription(subscription)) => logs.handle(subscription),
                    Some(Message::DiscardLogs(removed)) => {
                        node.task_logs.discard(&removed.service_ids, SystemTime::now());
                    }
                    Some(Message::Redirect(redirect)) => {
                        managers.redirect(Some(redirect.address));
                        return Ok(SessionEnd::Redirected);
                    }
                    Some(Message::Membership(membership)) => {
                        // Managers store more of the inventory once the cluster is upgraded.
                        if protocol.replace(membership.cluster_protocol) != Some(membership.cluster_protocol) {
                            conflicts.mark_changed();
                        }
                        update_membership(managers, dir, node, Some(membership));
                    }
                    Some(Message::HeartbeatAck(ack)) => {
                        contact.touch();
                        acked = Some(ack.number);
                    }
                    None => {}
                }
            }
            Ok(()) = applied.changed() => {
                let sequence = *applied.borrow_and_update();
                is_synced = true;
                outbound.send(wrap(agent_message::Message::Ack(AssignmentsAck { sequence }))).await?;
            }
            Ok(()) = hosts.changed() => inbox.queue.reapply(),
            Ok(()) = advertised.changed() => return Ok(SessionEnd::Outdated),
            _ = renewed.changed() => return Ok(SessionEnd::Outdated),
        }
        // Renew an expired lease only after applying new assignments, because a fenced task may now
        // run elsewhere.
        if let Some(number) = acked.take_if(|_| is_synced || !node.lease.is_expired()) {
            node.lease.acknowledge(number);
        }
    }
}

/// Updates the inventory of volumes. A node whose disk has stalled needs its session to report that.
async fn rescan_volumes(node: &Node) {
    let node = node.clone();
    let rescan = shoal_spawn::blocking(move || drop(node.volumes.inventory()));
    let _ = tokio::time::timeout(RESCAN_TIMEOUT, rescan).await;
}

fn count(counters: &SessionCounters, assignments: &Assignments) {
    counters.assignment_bytes.inc_by(assignments.encoded_len() as u64);
    if assignments.full {
        counters.full.inc();
    } else if assignments.sequence == 1 {
        counters.resumed.inc();
    }
}

/// Waits until any of the three channels changes. Their senders live as long as the node.
async fn any_changed<A, B, C>(
    one: &mut watch::Receiver<A>,
    other: &mut watch::Receiver<B>,
    third: &mut watch::Receiver<C>,
) {
    tokio::select! {
        _ = one.changed() => {}
        _ = other.changed() => {}
        _ = third.changed() => {}
    }
}

fn port_conflict(conflicts: &shoal_network::PortConflict) -> PortConflict {
    let protocol = match conflicts.protocol {
        shoal_network::Protocol::Tcp => PortProtocol::Tcp,
        shoal_network::Protocol::Udp => PortProtocol::Udp,
        shoal_network::Protocol::Sctp => PortProtocol::Sctp,
    };
    PortConflict {
        port: conflicts.port.into(),
        protocol: protocol.into(),
        holder: conflicts.holder.clone().unwrap_or_default(),
        loopback: conflicts.loopback,
        service_id: conflicts.service_id.clone(),
    }
}

fn update_membership(
    managers: &Managers,
    dir: &NodeDir,
    node: &Node,
    membership: Option<NodeMembership>,
) {
    let Some(membership) = membership else { return };
    node.leader_client.set_cluster_protocol(membership.cluster_protocol);
    node.lease.set_length(membership.lease.as_ref().map(std_duration));
    if managers.update(&membership)
        && let Err(error) = dir.save_managers(&membership.managers)
    {
        tracing::warn!(error = format!("{error:#}"), "cannot save the manager addresses");
    }
}

fn wrap(message: agent_message::Message) -> AgentMessage {
    AgentMessage { message: Some(message) }
}
