//! The agent's side of the dispatcher session. It works the same with a local or a remote manager.

mod assignment_queue;
mod logs;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail};
use shoal_manager::ca::Credentials;
use shoal_proto::PROTOCOL;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::dispatcher_client::DispatcherClient;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{
    AgentMessage, Assignments, AssignmentsAck, Heartbeat, Hello, Inventory, NodeRole, PortProtocol,
    Standing, StatusUpdate, TakenPort, agent_message,
};
use shoal_rpc::dial::Dialer;
use tokio::sync::{Mutex, mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use self::assignment_queue::{Followed, Orders};
use crate::cluster::is_removed;
use crate::cluster::managers::Managers;
use crate::cluster::membership::NodeFolder;
use crate::distribution::image_p2p;
use crate::engine::node::Node;
use crate::engine::task::Tasks;

/// These timeouts are short enough to detect a lost leader and find the new one well within its
/// grace period for nodes.
const DIALER: Dialer = Dialer {
    connect_timeout: Duration::from_millis(700),
    ping_interval: Duration::from_millis(500),
    ping_timeout: Duration::from_secs(1),
    ping_while_idle: true,
};
const FIRST_RETRY: Duration = Duration::from_millis(50);
const LAST_RETRY: Duration = Duration::from_millis(700);
/// Maximum retry delay once this node has been removed from the cluster.
const LAST_RETRY_OF_REMOVED: Duration = Duration::from_secs(60);
/// Maximum number of distinct errors remembered for log deduplication.
const MOST_TOLD: usize = 32;
/// Time without an acknowledgement after which the manager is considered failed.
const SILENCE: Duration = Duration::from_millis(2500);
/// Maximum message size in bytes. One message can hold all of a node's assignments, including
/// configs.
const MAX_MESSAGE: usize = 256 << 20;
const MAX_REDIRECTS: usize = 3;
/// Number of queued outbound messages.
const BACKLOG: usize = 16;
const RUN_OUT: &str = "this node's certificate has expired; if its clock is correct, remove it with \"ctl node \
     rm\" and rejoin with an empty --data-dir";
const HEARTBEAT: Duration = Duration::from_secs(1);

/// The reason that a session closed without an error.
enum End {
    /// The manager closed the session.
    Over,
    /// The manager redirected this node to another manager.
    Redirected,
    /// The node's certificate was renewed.
    Renewed,
}

/// Maintains a session with the managers, reconnecting for as long as the agent runs.
pub(crate) async fn run(
    node: Node,
    tasks: Arc<Mutex<Tasks>>,
    managers: &Managers,
    credentials: &Credentials,
    folder: &NodeFolder,
) {
    let mut pace = Pace { retry: FIRST_RETRY, told: BTreeSet::new() };
    // Limit consecutive redirects, which may point to a manager that has just lost leadership.
    let mut redirects = 0;
    let mut tries = 0;
    let orders = Orders::new(tasks);
    loop {
        match hold(&node, &orders, managers, credentials, folder, &mut pace).await {
            Ok(End::Redirected) if redirects < MAX_REDIRECTS => {
                redirects += 1;
                continue;
            }
            // Fall back to the known managers, because the leader's advertised address may be
            // wrong.
            Ok(End::Redirected) => managers.redirect(None),
            Ok(End::Renewed) => continue,
            Ok(End::Over) => tracing::info!("manager closed the session"),
            Err(error) => {
                let error = format!("{error:#}");
                let expired = has_run_out(credentials).then_some(RUN_OUT);
                if pace.is_news(&error) {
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
        let last = if managers.is_removed() { LAST_RETRY_OF_REMOVED } else { LAST_RETRY };
        tokio::time::sleep(pace.retry).await;
        pace.retry = (pace.retry * 2).min(last);
    }
}

/// Reconnect backoff and the errors that have already been logged.
struct Pace {
    retry: Duration,
    told: BTreeSet<String>,
}

impl Pace {
    /// Resets the state after a manager has accepted the session.
    fn begin_anew(&mut self) {
        *self = Self { retry: FIRST_RETRY, told: BTreeSet::new() };
    }

    /// Returns whether `error` has not been logged since the last session.
    fn is_news(&mut self, error: &str) -> bool {
        if self.told.len() >= MOST_TOLD {
            self.told.clear();
        }
        self.told.insert(error.to_owned())
    }
}

/// Returns whether this node is a worker with an expired certificate. Managers can renew their own.
fn has_run_out(credentials: &Credentials) -> bool {
    let certificate = credentials.current();
    certificate.identity().role == NodeRole::Worker && certificate.expires_at() <= SystemTime::now()
}

/// Connects to the next manager. Also returns its endpoint, for separate log connections.
async fn connect(
    managers: &Managers,
    credentials: &Credentials,
) -> anyhow::Result<(Channel, Endpoint)> {
    let address = managers.next().context("no manager is known")?;
    let endpoint = DIALER.endpoint(&address, credentials.current().client_config())?;
    let session = endpoint.connect().await;
    let session = session.with_context(|| format!("can't reach the manager at {address}"))?;
    Ok((session, endpoint))
}

async fn hold(
    node: &Node,
    orders: &Orders,
    managers: &Managers,
    credentials: &Credentials,
    folder: &NodeFolder,
    pace: &mut Pace,
) -> anyhow::Result<End> {
    let mut renewed = credentials.watch();
    renewed.mark_unchanged();
    let (channel, manager) = connect(managers, credentials).await?;
    let mut client = DispatcherClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE);
    let mut volumes = node.volumes.names();
    let mut unschedulable_reason = node.unschedulable_reason.subscribe();
    let mut hosts = node.hosts.found();
    let mut taken = node.network.taken_ports();
    taken.mark_changed();
    let mut description = crate::host::describe(&node.generic_resources, &node.labels);
    description.volumes = volumes.borrow_and_update().iter().cloned().collect();
    description.host_routes =
        node.network.host_routes().await?.iter().map(ToString::to_string).collect();
    // Also keep the managers from allocating the node-local subnet.
    description.host_routes.push(node.fabric.network().subnet.to_string());
    description.trusted_roots = credentials.current().trusted_roots();
    let hello = Hello {
        node_name: node.name.clone(),
        advertise_address: managers.own_address().to_owned(),
        description: Some(description),
        protocol: PROTOCOL,
        unschedulable_reason: unschedulable_reason.borrow_and_update().clone(),
    };
    let (outbound, stream) = mpsc::channel(BACKLOG);
    outbound.send(wrap(agent_message::Message::Hello(hello))).await?;
    let begun = client.session(ReceiverStream::new(stream));
    let begun = tokio::time::timeout(SILENCE, begun).await;
    let mut inbound = match begun.context("the manager is not responding")? {
        Ok(inbound) => inbound.into_inner(),
        Err(status) => {
            if is_removed(&status) {
                managers.note_removed(true);
                // Stop all tasks, because they have been rescheduled elsewhere.
                orders.give(
                    Assignments { full: true, ..Assignments::default() },
                    &Followed::default(),
                );
            }
            bail!("the manager rejected the session: {}", status.message());
        }
    };
    node.reports.resend_all();
    let _uplink = node.uplink.open(channel);
    let mut logs = logs::Publishers::new(node.clone(), manager);
    let mut heartbeat = tokio::time::interval(HEARTBEAT);
    heartbeat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut number = 0;
    let mut images = image_p2p::Report::new(&node.images);
    node.lease.begin();
    let mut heard = Instant::now();
    let (follower, mut followed) = watch::channel(0);
    // The last acknowledged heartbeat, and whether this session's first assignments have been
    // applied.
    let (mut answered, mut is_in_step) = (None, false);
    loop {
        tokio::select! {
            _ = heartbeat.tick() => {
                if heard.elapsed() > SILENCE {
                    bail!("the manager stopped acknowledging heartbeats");
                }
                number += 1;
                node.lease.sent(number, shoal_runtime::uptime());
                let beat = Heartbeat { number };
                outbound.send(wrap(agent_message::Message::Heartbeat(beat))).await?;
            }
            updates = node.reports.take() => {
                let update = StatusUpdate { updates };
                outbound.send(wrap(agent_message::Message::Status(update))).await?;
            }
            () = any(&mut volumes, &mut unschedulable_reason, &mut taken) => {
                let volumes = volumes.borrow_and_update().iter().cloned().collect();
                let unschedulable_reason = unschedulable_reason.borrow_and_update().clone();
                let taken_ports = taken.borrow_and_update().iter().map(taken_port).collect();
                let inventory = Inventory { volumes, unschedulable_reason, taken_ports };
                outbound.send(wrap(agent_message::Message::Inventory(inventory))).await?;
            }
            report = images.next() => {
                outbound.send(wrap(agent_message::Message::Images(report))).await?;
            }
            message = inbound.next() => {
                let Some(message) = message.transpose()? else { return Ok(End::Over) };
                match message.message {
                    Some(Message::Welcome(welcome)) => {
                        pace.begin_anew();
                        managers.note_removed(false);
                        take_standing(managers, folder, node, welcome.standing);
                        if let Some(period) = &welcome.heartbeat_period {
                            heartbeat = tokio::time::interval(std_duration(period).max(Duration::from_millis(100)));
                        }
                    }
                    Some(Message::Assignments(assignments)) => orders.give(assignments.unpacked()?, &follower),
                    Some(Message::LogSubscription(subscription)) => logs.take(subscription),
                    Some(Message::Redirect(redirect)) => {
                        managers.redirect(Some(redirect.address));
                        return Ok(End::Redirected);
                    }
                    Some(Message::Standing(standing)) => {
                        take_standing(managers, folder, node, Some(standing));
                    }
                    Some(Message::HeartbeatAck(ack)) => {
                        heard = Instant::now();
                        answered = Some(ack.number);
                    }
                    None => {}
                }
            }
            Ok(()) = followed.changed() => {
                let sequence = *followed.borrow_and_update();
                is_in_step = true;
                outbound.send(wrap(agent_message::Message::Ack(AssignmentsAck { sequence }))).await?;
            }
            Ok(()) = hosts.changed() => orders.repeat(),
            _ = renewed.changed() => return Ok(End::Renewed),
        }
        // Renew an expired lease only after applying new assignments, because a fenced task may now
        // run elsewhere.
        if let Some(number) = answered.take_if(|_| is_in_step || !node.lease.has_run_out()) {
            node.lease.heard(number);
        }
    }
}

/// Waits until any of the three channels changes. Their senders live as long as the node.
async fn any<A, B, C>(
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

fn taken_port(taken: &shoal_network::TakenPort) -> TakenPort {
    let protocol = match taken.protocol {
        shoal_network::Protocol::Tcp => PortProtocol::Tcp,
        shoal_network::Protocol::Udp => PortProtocol::Udp,
        shoal_network::Protocol::Sctp => PortProtocol::Sctp,
    };
    TakenPort {
        port: taken.port.into(),
        protocol: protocol.into(),
        holder: taken.holder.clone().unwrap_or_default(),
        loopback: taken.loopback,
    }
}

fn take_standing(
    managers: &Managers,
    folder: &NodeFolder,
    node: &Node,
    standing: Option<Standing>,
) {
    let Some(standing) = standing else { return };
    node.lease.set_length(standing.lease.as_ref().map(std_duration));
    if managers.take(&standing)
        && let Err(error) = folder.keep_managers(&standing.managers)
    {
        tracing::warn!(error = format!("{error:#}"), "cannot save the manager addresses");
    }
}

fn wrap(message: agent_message::Message) -> AgentMessage {
    AgentMessage { message: Some(message) }
}
