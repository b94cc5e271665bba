//! Tracks the resources that tasks use on each node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::net::port::addresses_overlap;
use shoal_proto::v1::{
    GenericReservation, GenericResource, PortProtocol, Resources, TaskSpec, TaskState,
};
use shoal_proto::{NodeId, ServiceId, Timestamp};

use super::generic_resources::GenericAllocations;
use crate::store::{Node, Store, Task};

/// Number of recent failures after which a node is deprioritized for a task group.
const FAILURE_THRESHOLD: usize = 3;
/// Window in which failures count as recent.
const FAILURE_WINDOW: Duration = Duration::from_secs(300);

/// The loads of all nodes, sorted by node ID.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Loads {
    indexes: BTreeMap<NodeId, usize>,
    loads: Vec<NodeLoad>,
}

/// A node and the resources reserved on it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct NodeLoad {
    pub(super) node: Arc<Node>,
    /// Number of non-terminal tasks.
    pub(super) tasks: usize,
    by_service: BTreeMap<ServiceId, usize>,
    reserved: Amounts,
    generic: GenericAllocations,
    /// Number of tasks that use each host-mode port.
    host_ports: BTreeMap<HostPort, usize>,
    /// Times of task failures on this node, by service and spec version.
    failures: BTreeMap<(ServiceId, u64), Vec<Timestamp>>,
}

/// A host-mode port or range of a service's tasks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HostPort {
    pub(super) protocol: PortProtocol,
    pub(super) first: u32,
    last: u32,
    address: Option<IpAddr>,
    pub(super) service: Arc<str>,
}

/// Quantities of the reservable resources.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Amounts {
    pub(super) nano_cpus: i64,
    pub(super) memory_bytes: i64,
    pub(super) pids: i64,
}

impl Amounts {
    pub(super) fn reserved(spec: &TaskSpec) -> Self {
        Self::from(spec.reservations.unwrap_or_default())
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            nano_cpus: self.nano_cpus.saturating_add(other.nano_cpus),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            pids: self.pids.saturating_add(other.pids),
        }
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self {
            nano_cpus: self.nano_cpus.saturating_sub(other.nano_cpus),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            pids: self.pids.saturating_sub(other.pids),
        }
    }
}

impl From<Resources> for Amounts {
    fn from(resources: Resources) -> Self {
        Self {
            nano_cpus: resources.nano_cpus,
            memory_bytes: resources.memory_bytes,
            pids: resources.pids,
        }
    }
}

impl Loads {
    pub(super) fn from_store(store: &Store) -> Self {
        let mut loads = Self::default();
        for (index, node) in store.nodes().enumerate() {
            let mut load = NodeLoad::new(node);
            store.node_tasks(node.id).for_each(|task| load.add(task));
            loads.indexes.insert(node.id, index);
            loads.loads.push(load);
        }
        loads
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &NodeLoad> {
        self.loads.iter()
    }

    pub(super) fn at(&self, index: usize) -> &NodeLoad {
        &self.loads[index]
    }

    pub(super) fn index_of(&self, node: NodeId) -> Option<usize> {
        self.indexes.get(&node).copied()
    }

    fn for_task(&mut self, task: &Task) -> Option<&mut NodeLoad> {
        let index = self.index_of(task.node?)?;
        self.loads.get_mut(index)
    }

    pub(super) fn add(&mut self, task: &Task) {
        if let Some(load) = self.for_task(task) {
            load.add(task);
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        if let Some(load) = self.for_task(task) {
            load.remove(task);
        }
    }

    pub(super) fn put_node(&mut self, node: &Arc<Node>) {
        if let Some(index) = self.index_of(node.id) {
            self.loads[index].node = Arc::clone(node);
            return;
        }
        let index = self.loads.partition_point(|load| load.node.id < node.id);
        self.loads.insert(index, NodeLoad::new(node));
        self.reindex();
    }

    pub(super) fn remove_node(&mut self, node: NodeId) {
        self.loads.retain(|load| load.node.id != node);
        self.reindex();
    }

    /// Returns a copy in canonical order, for comparisons.
    #[cfg(test)]
    pub(super) fn sorted(&self) -> Self {
        let mut sorted = self.clone();
        for load in &mut sorted.loads {
            let times = load.failures.values_mut();
            times.for_each(|times| times.sort_unstable_by_key(|time| (time.seconds, time.nanos)));
        }
        sorted
    }

    fn reindex(&mut self) {
        let indexes = self.loads.iter().enumerate().map(|(index, load)| (load.node.id, index));
        self.indexes = indexes.collect();
    }
}

pub(super) fn count_down<K: Ord + Clone>(counts: &mut BTreeMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}

impl NodeLoad {
    fn new(node: &Arc<Node>) -> Self {
        Self {
            node: Arc::clone(node),
            tasks: 0,
            by_service: BTreeMap::new(),
            reserved: Amounts::default(),
            generic: GenericAllocations::default(),
            host_ports: BTreeMap::new(),
            failures: BTreeMap::new(),
        }
    }

    fn add(&mut self, task: &Task) {
        if let Some(at) = failed_at(task) {
            self.failures.entry((task.service, task.spec_version)).or_default().push(at);
        }
        if !task.holds_resources() {
            return;
        }
        self.tasks += 1;
        *self.by_service.entry(task.service).or_default() += 1;
        self.reserved = self.reserved.plus(Amounts::reserved(&task.spec));
        self.generic.add(&task.generic_resources);
        for port in host_ports(task) {
            *self.host_ports.entry(port).or_default() += 1;
        }
    }

    /// Undoes [`Self::add`]. `task` must be in the state in which it was added.
    fn remove(&mut self, task: &Task) {
        if let Some(at) = failed_at(task) {
            let kind = (task.service, task.spec_version);
            if let Some(times) = self.failures.get_mut(&kind) {
                if let Some(index) = times.iter().position(|time| *time == at) {
                    times.swap_remove(index);
                }
                if times.is_empty() {
                    self.failures.remove(&kind);
                }
            }
        }
        if !task.holds_resources() {
            return;
        }
        self.tasks = self.tasks.saturating_sub(1);
        count_down(&mut self.by_service, &task.service);
        self.reserved = self.reserved.minus(Amounts::reserved(&task.spec));
        self.generic.remove(&task.generic_resources);
        for port in host_ports(task) {
            count_down(&mut self.host_ports, &port);
        }
    }

    pub(super) fn service_task_count(&self, service: ServiceId) -> usize {
        self.by_service.get(&service).copied().unwrap_or(0)
    }

    /// Returns the unreserved resources. PIDs are unlimited if the host has no PID limit.
    pub(super) fn available(&self) -> Amounts {
        let total = Amounts::from(self.node.description.resources.unwrap_or_default());
        let mut left = total.minus(self.reserved);
        if total.pids == 0 {
            left.pids = i64::MAX;
        }
        left
    }

    /// Returns the reserved share of CPU or memory, whichever is higher, in thousandths.
    pub(super) fn fullness(&self) -> u64 {
        let total = Amounts::from(self.node.description.resources.unwrap_or_default());
        let part = |used: i64, total: i64| match (u64::try_from(used), u64::try_from(total)) {
            (Ok(used), Ok(total)) if total > 0 => used.saturating_mul(1000) / total,
            _ => 0,
        };
        let cpu = part(self.reserved.nano_cpus, total.nano_cpus);
        cpu.max(part(self.reserved.memory_bytes, total.memory_bytes))
    }

    /// Selects generic resources for one reservation, or returns `None` if too few are free.
    /// Resources of the `older` tasks being replaced count as free.
    pub(super) fn pick_generic(
        &self,
        wanted: &GenericReservation,
        older: &[Arc<Task>],
    ) -> Option<GenericResource> {
        let mut kinds = self.node.description.generic_resources.iter();
        let total = kinds.find(|kind| kind.kind == wanted.kind)?;
        let held = older.iter().flat_map(|older| &older.generic_resources);
        let handed_over: Vec<_> = held.filter(|held| held.kind == wanted.kind).collect();
        self.generic.pick(total, wanted.count, &handed_over)
    }

    /// Returns the number of free units of a generic resource.
    pub(super) fn generic_free(&self, kind: &str) -> i64 {
        let mut kinds = self.node.description.generic_resources.iter();
        let total = kinds.find(|total| total.kind == kind);
        total.map_or(0, |total| self.generic.free(total))
    }

    /// Returns a host port that `task` needs and that a task other than those in `older` uses.
    pub(super) fn used_host_port(&self, task: &Task, older: &[Arc<Task>]) -> Option<HostPort> {
        host_ports(task).find_map(|wanted| {
            let (used, _) = self.host_ports.iter().find(|(used, holders)| {
                let own = older.iter().flat_map(|older| host_ports(older));
                used.protocol == wanted.protocol
                    && used.first <= wanted.last
                    && wanted.first <= used.last
                    && addresses_overlap(used.address, wanted.address)
                    && **holders > own.filter(|own| own == *used).count()
            })?;
            Some(HostPort { first: used.first.max(wanted.first), ..used.clone() })
        })
    }

    /// Returns whether the task group has failed repeatedly on this node in the recent past.
    pub(super) fn keeps_failing(&self, kind: (ServiceId, u64), now: SystemTime) -> bool {
        let times = self.failures.get(&kind).map(Vec::as_slice).unwrap_or_default();
        let lately = times.iter().filter(|time| abs_diff(now, system_time(time)) < FAILURE_WINDOW);
        lately.count() >= FAILURE_THRESHOLD
    }
}

fn failed_at(task: &Task) -> Option<Timestamp> {
    let has_failed = matches!(task.state(), TaskState::Failed | TaskState::Rejected);
    has_failed.then_some(task.status.since).flatten()
}

/// Returns the task's host-mode ports, including those assigned by its node.
fn host_ports(task: &Task) -> impl Iterator<Item = HostPort> {
    task.status.host_ports(&task.ports).map(|port| HostPort {
        protocol: port.protocol(),
        first: port.published_port,
        last: *port.published_ports().end(),
        address: port.address(),
        service: Arc::clone(&task.service_name),
    })
}
