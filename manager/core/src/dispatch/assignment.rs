//! Computes a node's assignments: its tasks, their secrets and configs, and the [`Catalog`] entries
//! that they can reach.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::bytes::Bytes;
use shoal_proto::v1::assignment_change::Change;
use shoal_proto::v1::{self, AssignmentChange, TaskState};
use shoal_proto::{NodeId, PayloadId, ServiceId, TaskId, VolumeId};

use crate::access::{limit_loader_images, task_image_limits};
use crate::dispatch::catalog::{Catalog, Entries, Entry, Topic};
use crate::dispatch::resume::{Comparison, Digest};
use crate::dispatch::{port_gate, standby, upcoming};
use crate::orchestrator::host_shutdown::dependency_names;
use crate::rules::file_updates;
use crate::store::{Key, Payload, Store, Task, Volume};

/// The part of the cluster state that is sent to one node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Assignments {
    local: Arc<LocalAssignments>,
    /// Catalog topics that the node subscribes to. The entries are shared with other subscribers.
    topics: Vec<(Topic, Entries)>,
}

/// Assignments that are specific to one node.
#[derive(Debug, Clone, Default, PartialEq)]
struct LocalAssignments {
    /// The node's tasks as of the last relevant change. The node's own status reports do not
    /// trigger a refresh.
    tasks: BTreeMap<TaskId, Arc<Task>>,
    /// The limits of the tasks whose images a deployer chose.
    image_limits: BTreeMap<TaskId, Vec<v1::ImageLimit>>,
    /// The services whose bind mounts a deployer chose.
    strict_mounts: BTreeSet<ServiceId>,
    /// The gates of the tasks that HTTP routes forward to.
    port_gates: BTreeMap<TaskId, v1::PortGate>,
    /// The tasks whose services give up data that they write to.
    departures: BTreeMap<TaskId, v1::Departure>,
    /// The services' stop grace periods, for the tasks whose own specs have another.
    grace_periods: BTreeMap<TaskId, shoal_proto::ProtoDuration>,
    /// The names of the dependencies of the services that have non-terminal tasks.
    dependencies: BTreeMap<ServiceId, Vec<String>>,
    /// Secrets and configs of non-terminal tasks.
    payloads: BTreeMap<PayloadId, Arc<Payload>>,
    /// Records of the volumes of which the node has a copy.
    volumes: BTreeMap<VolumeId, Arc<Volume>>,
    volume_steps: v1::VolumeSteps,
    standby_tasks: v1::StandbyTasks,
    upcoming_tasks: v1::UpcomingTasks,
}

impl Assignments {
    /// Computes the assignments for `node`. `catalog` must be in sync with `store`.
    #[must_use]
    pub fn for_node(store: &Store, catalog: &Catalog, node: NodeId) -> Self {
        let tasks: BTreeMap<TaskId, Arc<Task>> =
            store.node_tasks(node).map(|task| (task.id, Arc::clone(task))).collect();
        let live = tasks.values().filter(|task| task.holds_resources());
        let services: BTreeSet<ServiceId> = live.clone().map(|task| task.service).collect();
        let dependencies = services.into_iter().map(|id| (id, dependency_names(store, id)));
        let dependencies = dependencies.filter(|(_, names)| !names.is_empty()).collect();

        // Send registry credentials only for tasks that should be running. Otherwise a node could
        // keep receiving rotated credentials by never reporting its task as stopped.
        let wanted = live.clone().filter(|task| task.desired <= TaskState::Running);
        let logins = wanted.filter_map(|task| store.service(task.service)?.registry_auth);
        let standby = standby::services(store, node);
        let logins = logins.chain(standby.values().filter_map(|service| service.registry_auth));
        let templates = standby.values().map(|service| standby::template(store, service));
        let standby_tasks = v1::StandbyTasks { tasks: templates.collect() };

        let file_updates = live.clone().flat_map(|task| file_updates::of_task(store, task));
        let used =
            live.flat_map(|task| &task.spec.container).flat_map(|container| &container.payloads);
        let used = used.filter_map(|used| used.payload_id.parse().ok());
        let payloads = used.chain(logins).filter_map(|id| store.payload(id)).chain(file_updates);
        let payloads = payloads.map(|payload| (payload.id, Arc::clone(payload))).collect();

        let volumes =
            store.node_volumes(node).map(|volume| (volume.id, volume_for(volume, node))).collect();
        let mut volume_steps = crate::volume_operation::steps::for_node(store, node);
        limit_loader_images(store, &mut volume_steps);
        volume_steps.wal = crate::backup::continuous::assignments(store, node);
        let limits = tasks.values().map(|task| (task.id, task_image_limits(store, task)));
        let image_limits = limits.filter(|(_, limits)| !limits.is_empty()).collect();
        let owners = tasks.values().filter_map(|task| store.service(task.service));
        let strict_mounts =
            owners.filter(|service| service.strict_mounts).map(|service| service.id).collect();
        let gate_of = |task: &Arc<Task>| Some((task.id, port_gate::for_task(store, task)?));
        let port_gates = tasks.values().filter_map(gate_of).collect();
        let departure_of =
            |task: &Arc<Task>| Some((task.id, crate::volume::writers::departure(store, task)?));
        let departures = tasks.values().filter_map(departure_of).collect();
        let grace_period_of = |task: &Arc<Task>| Some((task.id, new_grace_period(store, task)?));
        let grace_periods = tasks.values().filter_map(grace_period_of).collect();

        let local = Arc::new(LocalAssignments {
            tasks,
            dependencies,
            image_limits,
            strict_mounts,
            port_gates,
            departures,
            grace_periods,
            payloads,
            volumes,
            volume_steps,
            standby_tasks,
            upcoming_tasks: upcoming::for_node(store, node),
        });
        let topics = catalog.subscriptions(node).map(|topic| (topic, catalog.entries(topic)));
        Self { local, topics: topics.collect() }
    }

    /// Returns a copy with refreshed catalog entries and unchanged node-specific assignments.
    #[must_use]
    pub fn with_refreshed_topics(&self, catalog: &Catalog) -> Self {
        let topics = self.topics.iter().map(|(topic, _)| (*topic, catalog.entries(*topic)));
        Self { local: Arc::clone(&self.local), topics: topics.collect() }
    }

    /// Returns the running, networked tasks that have been marked for shutdown since `old`. Other
    /// nodes must stop routing to them before this node is notified.
    #[must_use]
    pub fn newly_stopping(&self, old: &Self) -> BTreeSet<TaskId> {
        let is_newly_stopping = |(id, task): &(&TaskId, &Arc<Task>)| {
            let before = old.local.tasks.get(*id);
            before.is_some_and(|before| before.desired <= TaskState::Running)
                && task.desired > TaskState::Running
                && task.state() == TaskState::Running
                && (!task.networks.is_empty()
                    || crate::ingress::backends::shares_namespace(&task.spec))
        };
        self.local.tasks.iter().filter(is_newly_stopping).map(|(id, _)| *id).collect()
    }

    /// Reverts `tasks` to their state in `old`, delaying their updates.
    pub fn hold_back<'a>(&mut self, old: &Self, tasks: impl IntoIterator<Item = &'a TaskId>) {
        for id in tasks {
            if let Some(task) = old.local.tasks.get(id) {
                Arc::make_mut(&mut self.local).tasks.insert(*id, Arc::clone(task));
            }
        }
    }

    /// Returns a full snapshot for a node with no prior state.
    #[must_use]
    pub fn snapshot(&self) -> v1::Assignments {
        v1::Assignments { full: true, ..self.since(&Self::default()) }
    }

    /// Returns the delta from the objects that a reconnecting node has listed.
    pub(crate) fn since_known(&self, mut known: Comparison) -> v1::Assignments {
        let mut changes = Vec::new();
        self.local.since(&LocalAssignments::default(), &mut changes);
        let changes = changes.into_iter().map(|change| AssignmentChange { change: Some(change) });
        let changes = changes.filter(|change| known.add(Digest::of(change))).collect();
        let entries = self.topics.iter().flat_map(|(_, entries)| entries.values());
        let missing = entries.filter(|Entry(_, digest)| known.add(*digest));
        let shared = missing.map(|Entry(encoded, _)| encoded.clone()).collect();
        v1::Assignments { changes, shared, outdated: known.outdated(), ..Default::default() }
    }

    /// Returns the delta from `old`. The caller must set the sequence number.
    #[must_use]
    pub fn since(&self, old: &Self) -> v1::Assignments {
        let mut changes = Vec::new();
        if !Arc::ptr_eq(&self.local, &old.local) {
            self.local.since(&old.local, &mut changes);
        }
        let shared = self.shared_since(old, &mut changes);
        let changes = changes.into_iter().map(|change| AssignmentChange { change: Some(change) });
        v1::Assignments {
            full: false,
            sequence: 0,
            changes: changes.collect(),
            shared,
            epoch: None,
            outdated: Vec::new(),
        }
    }

    /// Returns the catalog entries added or changed since `old`, and appends removals to `changes`.
    fn shared_since(&self, old: &Self, changes: &mut Vec<Change>) -> Vec<Bytes> {
        let no_entries = Entries::default();
        let subscribed = self.topics.iter().enumerate().map(|(index, (topic, now))| {
            (*topic, old.topic_entries(*topic, index).unwrap_or(&no_entries), now)
        });
        let unsubscribed = old.topics.iter().enumerate().filter_map(|(index, (topic, before))| {
            self.topic_entries(*topic, index).is_none().then_some((*topic, before, &no_entries))
        });
        let topics = subscribed.chain(unsubscribed);
        // Most topics are unchanged.
        let topics = topics.filter(|(_, before, now)| !before.ptr_eq(now));

        let mut changed = Vec::new();
        for (topic, before, now) in topics {
            changed.extend(now.since(before).map(|(key, entry)| (key, topic, entry)));
        }
        // A key has the same entry in all of its topics, so any of its changes can stand for all.
        changed.sort_by_key(|(key, _, _)| *key);
        changed.dedup_by_key(|(key, _, _)| *key);

        let published = old.topic_entries(Topic::Published, 0).unwrap_or(&no_entries);
        let mut shared = Vec::new();
        for (key, topic, entry) in changed {
            // Skip an entry that the node already has through another topic. For a new or changed
            // entry, only `Topic::Published` is searched: searching all of the node's networks
            // would cost more than resending the few entries that two networks share.
            let is_known = |now: &Entry| match entry {
                Some(_) => matches!(topic, Topic::Network(_)) && published.get(key) == Some(now),
                None => old.has(key, now),
            };
            // An entry that has left one topic is removed only if no other topic has it.
            match entry.or_else(|| self.entry(key)) {
                Some(entry) if is_known(entry) => {}
                Some(entry) => shared.push(entry.0.clone()),
                None => changes.extend(removal(key)),
            }
        }
        shared
    }

    /// Looks up the entries for `topic`, trying index `index` first.
    fn topic_entries(&self, topic: Topic, index: usize) -> Option<&Entries> {
        let is_topic = |(other, _): &&(Topic, Entries)| *other == topic;
        let at_index = self.topics.get(index).filter(is_topic);
        at_index.or_else(|| self.topics.iter().find(is_topic)).map(|(_, entries)| entries)
    }

    fn entry(&self, key: Key) -> Option<&Entry> {
        self.topics.iter().find_map(|(_, entries)| entries.get(key))
    }

    fn has(&self, key: Key, entry: &Entry) -> bool {
        self.topics.iter().any(|(_, entries)| entries.get(key) == Some(entry))
    }
}

impl LocalAssignments {
    /// Appends the delta from `old` to `changes`.
    fn since(&self, old: &Self, changes: &mut Vec<Change>) {
        for (id, payload) in &self.payloads {
            if !old.payloads.contains_key(id) {
                changes.push(Change::Payload((&**payload).into()));
            }
        }

        if self.volume_steps != old.volume_steps {
            changes.push(Change::VolumeSteps(self.volume_steps.clone()));
        }
        if self.standby_tasks != old.standby_tasks {
            changes.push(Change::StandbyTasks(self.standby_tasks.clone()));
        }
        if self.upcoming_tasks != old.upcoming_tasks {
            changes.push(Change::UpcomingTasks(self.upcoming_tasks.clone()));
        }

        for (id, volume) in &self.volumes {
            if old.volumes.get(id).is_none_or(|old| old.meta.version != volume.meta.version) {
                changes.push(Change::Volume((&**volume).into()));
            }
        }
        let gone = old.volumes.keys().filter(|id| !self.volumes.contains_key(*id));
        changes.extend(gone.map(|id| Change::RemoveVolume(id.to_string())));

        for (id, task) in &self.tasks {
            // Do not echo the node's own status reports back to it.
            let known = old.tasks.get(id).is_some_and(|old| {
                old.meta.version == task.meta.version && old.desired == task.desired
            });
            let known = known && self.departures.get(id) == old.departures.get(id);
            let known = known && self.grace_periods.get(id) == old.grace_periods.get(id);
            let dependencies = self.dependencies.get(&task.service);
            if !known || dependencies != old.dependencies.get(&task.service) {
                let dependencies = dependencies.cloned().unwrap_or_default();
                let image_limits = self.image_limits.get(id).cloned().unwrap_or_default();
                changes.push(Change::Task(v1::Task {
                    dependencies,
                    image_limits,
                    strict_mounts: self.strict_mounts.contains(&task.service),
                    port_gate: self.port_gates.get(id).cloned(),
                    departure: self.departures.get(id).cloned(),
                    stop_grace_period: self.grace_periods.get(id).copied(),
                    ..(&**task).into()
                }));
            }
        }

        let gone = old.tasks.keys().filter(|id| !self.tasks.contains_key(*id));
        changes.extend(gone.map(|id| Change::RemoveTask(id.to_string())));
        let gone = old.payloads.keys().filter(|id| !self.payloads.contains_key(*id));
        changes.extend(gone.map(|id| Change::RemovePayload(id.to_string())));
    }
}

/// Returns the stop grace period of the task's service, if the task's own spec has another. A deploy
/// that raises the period is meant for the very work that its stop would cut short.
fn new_grace_period(store: &Store, task: &Task) -> Option<shoal_proto::ProtoDuration> {
    let period = store.service(task.service)?.spec.task().container().grace_period();
    (period != task.spec.container().grace_period())
        .then(|| shoal_proto::api::time::proto_duration(period))
}

/// Returns the change that removes the catalog entry `key` from a node.
fn removal(key: Key) -> Option<Change> {
    Some(match key {
        Key::Node(id) => Change::RemovePeer(id.to_string()),
        Key::Certificate(id) => Change::RemoveCertificate(id.to_string()),
        Key::Network(id) => Change::RemoveNetwork(id.to_string()),
        Key::Service(id) => Change::RemoveFrontend(id.to_string()),
        Key::Task(id) => Change::RemoveEndpoint(id.to_string()),
        Key::Container(id) => Change::RemoveContainer(id.to_string()),
        Key::Payload(id) => Change::RemovePayload(id.to_string()),
        _ => return None,
    })
}

/// Returns the record as `node` may see it: only the two nodes of a mirror get its secret.
fn volume_for(volume: &Arc<Volume>, node: NodeId) -> Arc<Volume> {
    let mut volume = Arc::clone(volume);
    if volume.standby().is_some() && !volume.has_role_on(node) {
        let mirror = Arc::make_mut(&mut volume).mirror.iter_mut();
        mirror.flat_map(|mirror| &mut mirror.standby).for_each(|standby| standby.secret.clear());
    }
    volume
}

#[cfg(test)]
mod tests;
