//! The agent's side of the dispatcher session. It works the same with a local or a remote manager.

mod assignment_queue;
mod connection;
mod inventory;
mod logs;
mod takeover;
mod traffic;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow, bail};
use futures_util::stream::BoxStream;
use prost::Message as _;
use shoal_core::dispatch::resume::Received;
use shoal_core::rules::version;
use shoal_engine::{Node, Tasks};
use shoal_manager::ca::{Credentials, NodeCertificate};
use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::api::time::std_duration;
use shoal_proto::backoff::doubled;
use shoal_proto::v1::dispatcher_client::DispatcherClient;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{
    AgentMessage, Assignments, AssignmentsAck, Heartbeat, Hello, ManagerMessage, NodeDescription,
    NodeMembership, StatusUpdate, TrafficReport, TrafficWatch, agent_message,
};
use shoal_spawn::sync::Mutex;
use shoal_spawn::timer;
use tokio::sync::{mpsc, watch};
use tokio::time::Interval;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use self::assignment_queue::{AppliedSequence, AssignmentQueue};
use self::connection::Connection;
use self::inventory::InventoryWatcher;
use self::takeover::{Contact, Election};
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
/// Lower bound for the heartbeat interval that a manager requests.
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// How long a new session waits for the disk before it reports the volumes that it knows.
const RESCAN_TIMEOUT: Duration = Duration::from_secs(2);

const READMISSION_HINT: &str = "this node's certificate has expired or is not valid yet; if its \
     clock is correct, run \"ctl node reclaim NODE\" on a manager";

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
    let mut backoff = Backoff::new();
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
                let is_locked_out = credentials.current().needs_readmission(SystemTime::now());
                let hint = is_locked_out.then_some(READMISSION_HINT);
                if backoff.should_log(&error) {
                    tracing::warn!(error, hint, "no session with a manager");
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
        let max_delay =
            if managers.is_removed() { MAX_RETRY_DELAY_REMOVED } else { MAX_RETRY_DELAY };
        backoff.wait().await;
        backoff.retry = doubled(backoff.retry, 1, max_delay);
    }
}

/// Reconnect backoff and the errors that have already been logged.
struct Backoff {
    retry: Duration,
    logged: BTreeSet<String>,
    /// The last manager of this round that knew no leader.
    election: Option<Election>,
}

impl Backoff {
    fn new() -> Self {
        Self { retry: MIN_RETRY_DELAY, logged: BTreeSet::new(), election: None }
    }

    /// Waits for the retry delay, or until the managers have elected a leader.
    async fn wait(&mut self) {
        match self.election.take() {
            Some(election) => {
                let _ = tokio::time::timeout(self.retry, election.until_won()).await;
            }
            None => tokio::time::sleep(self.retry).await,
        }
    }

    /// Resets the state after a manager has accepted the session.
    fn reset(&mut self) {
        *self = Self::new();
    }

    /// Remembers `error`, and returns whether it is new since the last session.
    fn should_log(&mut self, error: &str) -> bool {
        if self.logged.len() >= MAX_LOGGED_ERRORS {
            self.logged.clear();
        }
        self.logged.insert(error.to_owned())
    }
}

/// The assignments from all sessions so far.
struct Inbox {
    queue: AssignmentQueue,
    /// Includes the queued assignments, which are applied even if their session ends.
    received: Received,
}

/// Converts a manager's refusal into an error. If the node was removed, also stops all tasks,
/// because they have been rescheduled elsewhere.
fn handle_rejection(status: &Status, inbox: &mut Inbox, managers: &Managers) -> anyhow::Error {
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

/// Connects to a manager, introduces this node, and exchanges messages until the session ends.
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
        Ok(leader) if leader.is_leader => {
            contact.set_term(&leader);
            inbox.received.known()
        }
        Ok(leader) if leader.address.is_empty() => {
            backoff.election = Some(Election { connection, response: leader });
            bail!("the manager at {} is not the leader, and no leader is known", contact.address)
        }
        Ok(leader) => {
            managers.redirect(Some(leader.address));
            return Ok(SessionEnd::Redirected);
        }
        Err(status) => return Err(handle_rejection(&status, inbox, managers)),
    };

    let channel = connection.channel.clone();
    let mut client = DispatcherClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE);

    rescan_volumes(node).await;
    let mut inventory = InventoryWatcher::new(node, managers);
    let peer_addresses = node.peer_addresses.subscribe();

    let description = describe(node, credentials, &mut inventory).await?;
    let mut advertised = node.advertised.clone();
    let unschedulable_reason = inventory.report_unschedulable_reason();
    let hello = Hello {
        node_name: node.name.clone(),
        advertise_address: advertised.borrow_and_update().clone(),
        description: Some(description),
        protocol: PROTOCOL_VERSION,
        known,
        unschedulable_reason,
    };

    let (outbound, stream) = mpsc::channel(BACKLOG);
    outbound.send(wrap(agent_message::Message::Hello(hello))).await?;
    let begun = client.session(ReceiverStream::new(stream)).await;
    let mut inbound =
        begun.map_err(|status| handle_rejection(&status, inbox, managers))?.into_inner();
    node.reports.resend_all();
    // Other components reach the leader through this session's channel until it ends.
    let _uplink = node.leader_client.open(channel);

    let mut session = Session {
        node,
        managers,
        dir,
        contact,
        inbox,
        backoff,
        inventory,
        peer_addresses,
        advertised,
        renewed,
        logs: logs::Publishers::new(node.clone(), connection.endpoint.clone()),
        traffic: traffic::reports(node, TrafficWatch::default()),
        heartbeat: timer::interval(HEARTBEAT_INTERVAL),
        acked_heartbeat: None,
        cluster_protocol: None,
    };
    session.exchange(&outbound, &mut inbound).await
}

/// Returns the description of this node for its [`Hello`].
async fn describe(
    node: &Node,
    credentials: &Credentials,
    inventory: &mut InventoryWatcher,
) -> anyhow::Result<NodeDescription> {
    let mut description = node.describe();
    description.volumes = inventory.report_volumes();

    let metrics = node.metrics_listen.filter(|address| !address.ip().is_loopback());
    description.metrics_port = metrics.map_or(0, |address| address.port().into());
    description.agent_ports = node.ports.of_agent().to_vec();

    description.host_routes =
        node.network.host_routes().await?.iter().map(ToString::to_string).collect();
    // Also keep the managers from allocating the node-local subnet.
    description.host_routes.push(node.fabric.network().subnet.to_string());

    description.set_wireguard(shoal_network::wireguard_kind());
    description.trusted_roots = credentials.current().trusted_roots();
    Ok(description)
}

/// An open session with a manager.
struct Session<'a> {
    node: &'a Node,
    managers: &'a Managers,
    dir: &'a NodeDir,
    contact: &'a Contact,
    inbox: &'a mut Inbox,
    backoff: &'a mut Backoff,
    inventory: InventoryWatcher,
    /// Changes when a peer's address changes.
    peer_addresses: watch::Receiver<()>,
    /// This node's address. A change ends the session.
    advertised: watch::Receiver<String>,
    /// This node's certificate. A renewal ends the session.
    renewed: watch::Receiver<NodeCertificate>,
    logs: logs::Publishers,
    /// The reports for the manager's last [`TrafficWatch`].
    traffic: BoxStream<'a, TrafficReport>,
    heartbeat: Interval,
    /// The last acknowledged heartbeat, until it has renewed the lease.
    acked_heartbeat: Option<u64>,
    /// The cluster's protocol version in the last membership message.
    cluster_protocol: Option<u32>,
}

impl Session<'_> {
    /// Sends this node's reports and handles the manager's messages until the session ends.
    async fn exchange(
        &mut self,
        outbound: &mpsc::Sender<AgentMessage>,
        inbound: &mut Streaming<ManagerMessage>,
    ) -> anyhow::Result<SessionEnd> {
        let node = self.node;
        let mut images = image_p2p::ImageReporter::new(&node.images);
        node.lease.start_session();

        let mut heartbeat_number = 0;
        let (applied_tx, mut applied) = watch::channel(0);
        // Whether this session's first assignments have been applied.
        let mut is_synced = false;

        loop {
            tokio::select! {
                _ = self.heartbeat.tick() => {
                    heartbeat_number += 1;
                    node.lease.sent(heartbeat_number, shoal_runtime::uptime());
                    let beat = Heartbeat { number: heartbeat_number };
                    outbound.send(wrap(agent_message::Message::Heartbeat(beat))).await?;
                }
                updates = node.reports.take() => {
                    let update = StatusUpdate { updates };
                    outbound.send(wrap(agent_message::Message::Status(update))).await?;
                }
                () = self.inventory.changed() => {
                    let inventory = self.inventory.report();
                    outbound.send(wrap(agent_message::Message::Inventory(inventory))).await?;
                }
                report = images.next() => {
                    outbound.send(wrap(agent_message::Message::Images(report))).await?;
                }
                Some(report) = self.traffic.next() => {
                    outbound.send(wrap(agent_message::Message::Traffic(report))).await?;
                }

                message = inbound.next() => {
                    let Some(message) = message.transpose()? else { return Ok(SessionEnd::Closed) };
                    if let Some(end) = self.handle(message, &applied_tx)? {
                        return Ok(end);
                    }
                }
                Ok(()) = applied.changed() => {
                    let ack = AssignmentsAck { sequence: *applied.borrow_and_update() };
                    is_synced = true;
                    // The leader takes an acknowledgment without a conflict for an open port.
                    if self.inventory.has_unreported_ports() {
                        let inventory = self.inventory.report();
                        outbound.send(wrap(agent_message::Message::Inventory(inventory))).await?;
                    }
                    outbound.send(wrap(agent_message::Message::Ack(ack))).await?;
                }

                Ok(()) = self.peer_addresses.changed() => self.inbox.queue.reapply(),
                Ok(()) = self.advertised.changed() => return Ok(SessionEnd::Outdated),
                _ = self.renewed.changed() => return Ok(SessionEnd::Outdated),
            }

            // Renew an expired lease only after applying new assignments, because a fenced task may
            // now run elsewhere.
            let acked = self.acked_heartbeat.take_if(|_| is_synced || !node.lease.is_expired());
            if let Some(number) = acked {
                node.lease.acknowledge(number);
            }
        }
    }

    /// Handles a message from the manager. Returns the reason if it ends the session.
    fn handle(
        &mut self,
        message: ManagerMessage,
        applied: &AppliedSequence,
    ) -> anyhow::Result<Option<SessionEnd>> {
        match message.message {
            Some(Message::Welcome(welcome)) => {
                self.backoff.reset();
                self.managers.set_removed(false);
                update_membership(self.managers, self.dir, self.node, welcome.membership);
                self.managers.try_last(&self.contact.address);
                if let Some(period) = &welcome.heartbeat_period {
                    self.heartbeat =
                        timer::interval(std_duration(period).max(MIN_HEARTBEAT_INTERVAL));
                }
            }
            Some(Message::Assignments(assignments)) => {
                count_assignments(self.managers.session_counters(), &assignments);
                let assignments = self.inbox.received.record(assignments)?;
                self.inbox.queue.push(assignments, applied);
            }
            Some(Message::LogSubscription(subscription)) => self.logs.handle(subscription),
            Some(Message::TrafficWatch(watch)) => self.traffic = traffic::reports(self.node, watch),
            Some(Message::DiscardLogs(removed)) => {
                self.node.task_logs.discard(&removed.service_ids, SystemTime::now());
                self.node.request_logs.discard(&removed.service_ids);
            }
            Some(Message::Redirect(redirect)) => {
                self.managers.redirect(Some(redirect.address));
                return Ok(Some(SessionEnd::Redirected));
            }
            Some(Message::Membership(membership)) => {
                // Managers store more of the inventory once the cluster is upgraded.
                let protocol = membership.cluster_protocol;
                let previous = self.cluster_protocol.replace(protocol);
                if previous != Some(protocol) {
                    self.inventory.mark_changed();
                }
                update_membership(self.managers, self.dir, self.node, Some(membership));
            }
            Some(Message::HeartbeatAck(ack)) => {
                self.contact.touch();
                self.acked_heartbeat = Some(ack.number);
            }
            None => {}
        }
        Ok(None)
    }
}

/// Updates the inventory of volumes. Gives up after [`RESCAN_TIMEOUT`], because a node whose disk
/// has stalled needs its session to report that.
async fn rescan_volumes(node: &Node) {
    let node = node.clone();
    // Subscribing to the inventory rescans the disk. The subscription itself is not needed.
    let rescan = shoal_spawn::blocking(move || drop(node.volumes.inventory()));
    let _ = tokio::time::timeout(RESCAN_TIMEOUT, rescan).await;
}

fn count_assignments(counters: &SessionCounters, assignments: &Assignments) {
    counters.assignment_bytes.inc_by(assignments.encoded_len() as u64);
    if assignments.full {
        counters.full.inc();
    } else if assignments.sequence == 1 {
        // The session began with a delta instead of a snapshot.
        counters.resumed.inc();
    }
}

fn update_membership(
    managers: &Managers,
    dir: &NodeDir,
    node: &Node,
    membership: Option<NodeMembership>,
) {
    let Some(membership) = membership else { return };
    let manager_count = membership.manager_ids.len();
    if let Err(error) = version::check_upgrade(membership.cluster_protocol, manager_count) {
        tracing::error!(%error, "this cluster has a manager of an unsupported version");
    }

    node.lease.set_length(membership.lease.as_ref().map(std_duration));
    let has_new_addresses = managers.update(&membership);
    if has_new_addresses && let Err(error) = dir.save_managers(&membership.managers) {
        tracing::warn!(error = format!("{error:#}"), "cannot save the manager addresses");
    }
}

fn wrap(message: agent_message::Message) -> AgentMessage {
    AgentMessage { message: Some(message) }
}
