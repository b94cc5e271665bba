//! Node status transitions in the store. Only changes between ready and down are persisted;
//! heartbeats are tracked in the leader's memory ([`crate::dispatch::liveness`]).

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{
    Inventory, NodeDescription, NodeState, NodeWarnings, PortConflict, UnschedulableReason,
};
use shoal_proto::{NodeId, Timestamp};

use super::{ObservedError, check_description};
use crate::clock_random::Context;
use crate::ingress::floating_address;
use crate::rules::host_firewall;
use crate::rules::network_path::MAX_PROBED_PEERS;
use crate::rules::settings::Settings;
use crate::store::text::{MAX_NAME_LEN, MAX_TEXT_LEN, truncate};
use crate::store::{Changes, Node, Observation, Store};

/// Heartbeat timeout of a node that has announced a restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node must stay ready for its down count to be reset.
const FLAP_RESET_PERIOD: Duration = Duration::from_secs(600);
/// Maximum number of port conflicts stored per node.
const MAX_PORT_CONFLICTS: usize = 256;
/// Maximum number of host addresses stored per node and address family.
const MAX_HOST_ADDRESSES: usize = 128;

/// The information that an agent sends when it opens a session.
#[derive(Debug, Clone, Default)]
pub struct Registration {
    /// The node's name.
    pub name: String,
    /// The node's advertised address.
    pub address: String,
    /// Description of the host.
    pub description: NodeDescription,
    /// Why the node accepts no new tasks, or `None` if it accepts them.
    pub unschedulable_reason: Option<UnschedulableReason>,
}

/// Limits the length of a reason reported by an agent and normalizes an unknown condition.
fn sanitize(reason: &UnschedulableReason) -> UnschedulableReason {
    reason.condition().with_message(truncate(&reason.message, MAX_TEXT_LEN))
}

/// Records the differences between `old` and `new`.
pub fn record_changes(old: &Node, new: Node, context: &Context<'_>, changes: &mut Changes) {
    if old.description != new.description {
        changes.observe(new.id, Observation::Description(Box::new(new.description.clone())));
    }
    if old.status != new.status {
        changes.observe(new.id, Observation::Status(Box::new(new.status.clone())));
    }
    // The node name is part of the spec and must be unique, so it needs a versioned update.
    if old.spec != new.spec {
        changes.update(context, new);
    }
}

/// Returns the node marked as ready and updated with the agent's information.
#[must_use]
pub fn registered(
    store: &Store,
    node: &Node,
    registration: &Registration,
    now: SystemTime,
) -> Node {
    let mut node = node.clone();
    // Ignore a name that equals another node's name or shadows a prefix of its ID.
    let is_taken = |name: &str| {
        let mut others = store.nodes().filter(|other| other.id != node.id);
        others.any(|other| other.spec.name == name || other.id.to_string().starts_with(name))
    };
    let is_renamed = !registration.name.is_empty() && registration.name != node.spec.name;
    if is_renamed && !is_taken(&registration.name) {
        node.spec.name.clone_from(&registration.name);
    }

    node.description.clone_from(&registration.description);
    // Only a restore sets this. A node could otherwise block the creation of all volumes.
    node.description.volumes_outdated = false;
    if node.status.address != registration.address {
        node.status.address_changed_at = Some(timestamp(now));
    }
    node.status.address.clone_from(&registration.address);
    node.status.message.clear();

    let was_shutting_down = node.is_shutting_down();
    node.status.unschedulable_reason = registration.unschedulable_reason.as_ref().map(sanitize);
    let has_rebooted = was_shutting_down && !node.is_shutting_down();
    if node.status.state() != NodeState::Ready || has_rebooted {
        node.status.set_state(NodeState::Ready);
        node.status.changed_at = Some(timestamp(now));
    }

    // The mirror reports describe the previous boot. A resync that began from such a report would
    // fail, and use up the copy's seal.
    if has_rebooted {
        node.status.mirrors.clear();
    }
    node
}

/// Returns the node updated with an inventory report, or `None` if nothing changed.
///
/// # Errors
///
/// Returns an error if the report exceeds the limits for a node description.
pub fn with_inventory(
    store: &Store,
    node: &Node,
    inventory: &Inventory,
) -> Result<Option<Node>, ObservedError> {
    let mut new = node.clone();
    new.description.volumes.clone_from(&inventory.volumes);
    new.status.unschedulable_reason = inventory.unschedulable_reason.as_ref().map(sanitize);

    new.status.port_conflicts = port_conflicts(inventory);
    new.status.firewall = inventory.firewall.as_ref().map(host_firewall::sanitize);
    new.status.warnings = inventory.warnings.as_ref().map(sanitize_warnings);
    new.status.host_addresses = host_addresses(store, &inventory.host_addresses);
    new.status.floating_addresses =
        floating_address::sanitize(store, &inventory.floating_addresses);

    new.status.mirrors = crate::mirror::sanitize(store, node.id, &inventory.mirrors);
    // An agent that has just started may not have checked its host yet.
    if let Some(capability) = &inventory.mirror_capability {
        new.status.mirror_capability.get_or_insert_default().missing =
            truncate(&capability.missing, MAX_TEXT_LEN);
    }

    new.status.logged_services = super::logs::accept(store, node, &inventory.log_service_ids);
    if let Some(report) = &inventory.encryption {
        new.status.encryption = crate::rules::encryption::sanitize(store, node, report);
    }

    check_description(&new.description)?;
    Ok((new != *node).then_some(new))
}

/// Returns the port conflicts of an inventory as they are stored.
pub(crate) fn port_conflicts(inventory: &Inventory) -> Vec<PortConflict> {
    let sanitize = |conflict: &PortConflict| PortConflict {
        holder: truncate(&conflict.holder, MAX_NAME_LEN),
        ..conflict.clone()
    };
    inventory.port_conflicts.iter().take(MAX_PORT_CONFLICTS).map(sanitize).collect()
}

fn sanitize_warnings(warnings: &NodeWarnings) -> NodeWarnings {
    let unreachable = warnings.unreachable_node_ids.iter().take(MAX_PROBED_PEERS);
    NodeWarnings {
        disk: truncate(&warnings.disk, MAX_TEXT_LEN),
        ingress: truncate(&warnings.ingress, MAX_TEXT_LEN),
        log_shipping: truncate(&warnings.log_shipping, MAX_TEXT_LEN),
        unreachable_node_ids: unreachable.map(|id| truncate(id, MAX_NAME_LEN)).collect(),
        findings: crate::rules::host_features::sanitize(&warnings.findings),
        overlay_port: warnings.overlay_port,
        disk_report: warnings.disk_report.as_ref().map(crate::rules::full_disk::sanitize),
        failing_routes: crate::ingress::health::sanitize(&warnings.failing_routes),
        oom_kills: crate::rules::oom_kills::sanitize_containers(&warnings.oom_kills),
    }
}

/// Returns a limited number of the valid addresses in `reported`, without the floating addresses.
fn host_addresses(store: &Store, reported: &[String]) -> Vec<String> {
    let of_family = |is_ipv6| {
        let all = reported.iter().filter_map(|text| text.parse::<IpAddr>().ok());
        all.filter(move |address| address.is_ipv6() == is_ipv6).take(MAX_HOST_ADDRESSES)
    };

    let ipv4 = of_family(false);
    let ipv6 = of_family(true);
    let mut addresses: Vec<String> = ipv4.chain(ipv6).map(|address| address.to_string()).collect();
    addresses.retain(|address| !floating_address::contains(store, address));
    addresses
}

/// Returns the node marked as ready again, after it was marked down despite having a session.
#[must_use]
pub fn marked_ready(node: &Node, now: SystemTime) -> Node {
    let mut node = node.clone();
    // The outdated status may also have restored a shutdown announcement of the previous boot.
    if node.is_shutting_down() {
        node.status.unschedulable_reason = None;
    }
    node.status.set_state(NodeState::Ready);
    node.status.message.clear();
    node.status.changed_at = Some(timestamp(now));
    node
}

/// Marks the ready nodes of a restored store as unknown, until they connect or time out.
pub fn mark_unknown(store: &Store, changes: &mut Changes) {
    for node in store.nodes().filter(|node| node.status.state() == NodeState::Ready) {
        let mut status = crate::volume::without_roles(&node.status);
        status.set_state(NodeState::Unknown);
        status.message = "has not connected since the cluster was restored".to_owned();
        changes.observe(node.id, Observation::Status(Box::new(status)));
    }
}

/// Returns how long the node `id` may stay without a heartbeat before it is marked down.
#[must_use]
pub fn heartbeat_timeout(store: &Store, settings: &Settings, id: NodeId) -> Duration {
    if !store.node(id).is_some_and(|node| node.is_restarting()) {
        return settings.node_down_after;
    }
    // Fenced tasks stop when the lease expires, so waiting longer would only delay their failover.
    let limit = if has_fenced_tasks(store, id) { settings.fencing_lease } else { RESTART_TIMEOUT };
    limit.min(RESTART_TIMEOUT).max(settings.node_down_after)
}

/// Returns whether the node has fenced tasks and has not been down for a whole fencing lease.
pub(super) fn may_run_fenced_tasks(store: &Store, node: &Node, now: SystemTime) -> bool {
    let lease = Settings::from_store(store).fencing_lease;
    let has_expired = node.status.state() == NodeState::Down
        && node.status.changed_at.as_ref().is_none_or(|at| since(at, now) >= lease);
    !has_expired && has_fenced_tasks(store, node.id)
}

fn has_fenced_tasks(store: &Store, id: NodeId) -> bool {
    store.node_tasks(id).any(|task| task.spec.fenced && !task.state().is_terminal())
}

/// Returns the node marked as down after a heartbeat timeout.
#[must_use]
pub fn marked_down(node: &Node, now: SystemTime) -> Node {
    let mut node = node.clone();
    let ready_for = node.status.changed_at.as_ref().map(|at| since(at, now));
    let was_stable = ready_for.is_some_and(|ready_for| ready_for >= FLAP_RESET_PERIOD);

    node.status.set_state(NodeState::Down);
    if node.is_shutting_down() {
        node.status.recent_down_count = 0;
        node.status.message = "the host shut down".to_owned();
    } else {
        node.status.recent_down_count =
            if was_stable { 1 } else { node.status.recent_down_count.saturating_add(1) };
        node.status.message = match node.is_restarting() {
            true => "the agent stopped and did not start again".to_owned(),
            false => "heartbeat timed out".to_owned(),
        };
        node.status.unschedulable_reason = None;
    }

    node.status.port_conflicts.clear();
    node.status.changed_at = Some(timestamp(now));
    node
}

fn since(at: &Timestamp, now: SystemTime) -> Duration {
    now.duration_since(system_time(at)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::placement::flapping_until;
    use crate::testing::node;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000 + seconds)
    }

    fn back(node: &Node, now: SystemTime) -> Node {
        registered(&Store::default(), node, &Registration::default(), now)
    }

    #[test]
    fn flapping_node_backoff_grows() {
        let node = marked_down(&node(1), at(0));
        let node = back(&node, at(10));
        assert_eq!(flapping_until(&node, at(10)), None, "a single outage causes no backoff");
        let node = back(&marked_down(&node, at(20)), at(30));
        assert_eq!(flapping_until(&node, at(30)), Some(at(40)));
        assert_eq!(flapping_until(&node, at(40)), None);
        let node = back(&marked_down(&node, at(50)), at(60));
        assert_eq!(flapping_until(&node, at(60)), Some(at(80)));
        assert_eq!(flapping_until(&node, at(59)), None, "the clock was ahead");
        let node = back(&marked_down(&node, at(60 + 600)), at(700));
        assert_eq!(flapping_until(&node, at(700)), None, "ten stable minutes reset the backoff");
    }

    #[test]
    fn announced_restart_extends_the_timeout_until_the_node_returns() {
        use shoal_proto::v1::{NodeCondition, TaskState};

        use crate::testing::{Cluster, placed, service, task, task_spec_of};

        let (mut cluster, mut restarting) = (Cluster::default(), node(1));
        let seconds = |store: &Store| {
            heartbeat_timeout(store, &Settings::from_store(store), node(1).id).as_secs()
        };
        restarting.status.unschedulable_reason = Some(NodeCondition::Restarting.with_message(""));
        cluster.put(restarting.clone());
        assert_eq!(seconds(&cluster.store), 30);
        let mut db = service(1, "db", 1);
        task_spec_of(&mut db).fenced = true;
        cluster.put(db.clone());
        cluster.put(placed(task(1, &db, 1), 1, TaskState::Running));
        assert_eq!(seconds(&cluster.store), 10, "the fencing lease is the limit");
        cluster.put(back(&restarting, at(0)));
        assert_eq!(seconds(&cluster.store), 3);
    }

    #[test]
    fn fenced_tasks_may_run_until_the_node_is_down_for_a_lease() {
        use shoal_proto::v1::TaskState;

        use crate::testing::{Cluster, placed, service, task, task_spec_of};

        let (mut cluster, mut db) = (Cluster::default(), service(1, "db", 1));
        task_spec_of(&mut db).fenced = true;
        cluster.put(node(1));
        cluster.put(db.clone());
        assert!(!may_run_fenced_tasks(&cluster.store, &node(1), at(0)));
        cluster.put(placed(task(1, &db, 1), 1, TaskState::Running));
        assert!(may_run_fenced_tasks(&cluster.store, &node(1), at(100)));
        let down = marked_down(&node(1), at(100));
        assert!(may_run_fenced_tasks(&cluster.store, &down, at(109)));
        assert!(!may_run_fenced_tasks(&cluster.store, &down, at(110)));
    }

    #[test]
    fn reconnect_keeps_timestamps() {
        let node = back(&marked_down(&node(1), at(0)), at(10));
        assert_eq!(back(&node, at(20)), node);
    }

    #[test]
    fn inventory_is_bounded_and_idempotent() {
        let taken =
            PortConflict { port: 8080, holder: "x".repeat(1000), ..PortConflict::default() };
        let inventory = Inventory {
            volumes: [("data".to_owned(), Default::default())].into(),
            unschedulable_reason: Some(shoal_proto::v1::NodeCondition::DiskFull.with_message("0")),
            port_conflicts: vec![taken; 1000],
            host_addresses: (0..1000).map(|host| format!("192.0.2.{host}")).collect(),
            ..Inventory::default()
        };
        let new = with_inventory(&Store::default(), &node(1), &inventory).unwrap().unwrap();
        assert_eq!(
            (&new.description.volumes, &new.status.unschedulable_reason),
            (&inventory.volumes, &inventory.unschedulable_reason)
        );
        assert_eq!(new.status.host_addresses.len(), MAX_HOST_ADDRESSES);
        let kept = &new.status.port_conflicts;
        assert_eq!((kept.len(), kept[0].holder.len()), (MAX_PORT_CONFLICTS, MAX_NAME_LEN));
        assert!(
            marked_down(&new, at(0)).status.port_conflicts.is_empty(),
            "port conflicts are cleared when a node goes down"
        );
        assert_eq!(with_inventory(&Store::default(), &new, &inventory), Ok(None));
        let all = Inventory {
            volumes: [("x".repeat(2 << 20), Default::default())].into(),
            ..Inventory::default()
        };
        assert!(with_inventory(&Store::default(), &new, &all).is_err());
    }

    #[test]
    fn node_cannot_take_another_nodes_name() {
        let mut cluster = crate::testing::Cluster::default();
        cluster.put(node(1));
        cluster.put(node(2));
        let registration = Registration { name: "node-1".to_owned(), ..Registration::default() };
        let second = cluster.store.nodes().find(|node| node.spec.name == "node-2").unwrap();
        assert_eq!(registered(&cluster.store, second, &registration, at(0)).spec.name, "node-2");
        let first = cluster.store.nodes().find(|node| node.spec.name == "node-1").unwrap();
        let registration =
            Registration { name: first.id.to_string()[..6].to_owned(), ..Registration::default() };
        assert_eq!(registered(&cluster.store, second, &registration, at(0)).spec.name, "node-2");
        let registration = Registration { name: "web".to_owned(), ..Registration::default() };
        assert_eq!(registered(&cluster.store, second, &registration, at(0)).spec.name, "web");
    }
}
