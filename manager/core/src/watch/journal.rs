//! Records which watchable objects each recent commit affected.
//!
//! This file is the counterpart of [`crate::view`]: a field that is computed there from other
//! objects needs a rule here.

use std::collections::{BTreeSet, VecDeque};

use shoal_proto::NodeId;
use shoal_proto::v1::{AlertCondition, TaskState};

use super::Subject;
use crate::store::{Alert, Event, Key, Object, Payload, Store, references};

/// Maximum number of entries, which take about 5 MB.
pub(super) const MAX_ENTRIES: usize = 1 << 16;

/// The subjects affected by recent commits. Every manager derives it from the Raft log, so a watch
/// can resume on any of them.
#[derive(Debug)]
pub struct Journal {
    /// The journal is complete for all commits after this index.
    start: u64,
    entries: VecDeque<(u64, Subject)>,
}

impl Journal {
    /// Creates a journal for the commits that follow `store`.
    #[must_use]
    pub fn new(store: &Store) -> Self {
        Self { start: store.version(), entries: VecDeque::new() }
    }

    /// Records the commit that caused `events` and resulted in `store`.
    pub fn record(&mut self, store: &Store, events: &[Event]) {
        let mut affected = Affected { store, subjects: BTreeSet::new() };
        events.iter().for_each(|event| affected.add_event(event));
        for subject in affected.subjects {
            if self.entries.len() == MAX_ENTRIES
                && let Some((index, _)) = self.entries.pop_front()
            {
                self.start = index;
            }
            self.entries.push_back((store.version(), subject));
        }
    }

    /// Returns the entries of the commits after Raft index `since`, up to `store`, or `None` if
    /// the journal does not cover them. Pass the result to [`Self::expand`].
    #[must_use]
    pub fn entries(&self, since: u64, store: &Store) -> Option<Vec<Subject>> {
        if !(self.start..=store.version()).contains(&since) {
            return None;
        }
        let after = |limit: u64| self.entries.partition_point(|(index, _)| *index <= limit);
        let entries = self.entries.range(after(since)..after(store.version()));
        Some(entries.map(|(_, subject)| *subject).collect())
    }

    /// Returns every subject that may have changed, given the journal's `entries`. This adds the
    /// dependents that are too costly to determine for each commit.
    #[must_use]
    pub fn expand(entries: Vec<Subject>, store: &Store) -> BTreeSet<Subject> {
        let mut subjects = BTreeSet::from_iter(entries);
        // Whether a route has recovered depends on the nodes' reports and on its auth service.
        let failing =
            store.alerts().filter(|alert| alert.condition == AlertCondition::RouteFailing);
        subjects.extend(failing.filter_map(|alert| affected_service(store, alert)));

        let has_changed_nodes = subjects.iter().any(|subject| matches!(subject.key, Key::Node(_)));
        let mut keys = Vec::new();
        for service in store.services() {
            let key = Key::Service(service.id);
            let is_listed = Subject::from_key(key).is_some_and(|own| subjects.contains(&own));
            // The desired count of a global service depends on the nodes.
            if is_listed || (has_changed_nodes && service.is_global()) {
                keys.push(key);
                keys.extend(service.stack.map(Key::Stack));
            }
        }
        // The status of a mirror depends on the nodes' reports and capabilities.
        if has_changed_nodes {
            keys.extend(store.mirror_candidates().map(|volume| Key::Volume(volume.id)));
        }
        // Leadership and voting rights change without a commit.
        let managers = store.nodes().filter(|node| node.raft_id.is_some());
        keys.extend(managers.map(|node| Key::Node(node.id)));
        subjects.extend(keys.into_iter().filter_map(Subject::from_key));
        subjects
    }
}

/// Returns the service whose health depends on `alert`.
fn affected_service(store: &Store, alert: &Alert) -> Option<Subject> {
    let service = store.service(alert.subject.id.parse().ok()?)?;
    Subject::from_key(Key::Service(service.id))
}

/// Collects the subjects that one commit affects.
struct Affected<'a> {
    store: &'a Store,
    subjects: BTreeSet<Subject>,
}

impl Affected<'_> {
    fn add_event(&mut self, event: &Event) {
        match event {
            // A task that is still starting up changes no count, verdict or reservation.
            Event::Put { old: Some(Object::Task(old)), new: Object::Task(new) }
                if old.meta.version == new.meta.version
                    && new.state() < TaskState::Running
                    && old.status.error == new.status.error =>
            {
                self.subjects.extend(Subject::from_key(Key::Task(new.id)));
                return;
            }
            Event::Put { old: Some(Object::Cluster(old)), new: Object::Cluster(new) }
                if old.state.edge_constraints != new.state.edge_constraints =>
            {
                let nodes = self.store.nodes().map(|node| Key::Node(node.id));
                self.subjects.extend(nodes.filter_map(Subject::from_key));
            }
            Event::Put { old: Some(Object::Node(old)), new: Object::Node(new) }
                if old.status.state != new.status.state =>
            {
                self.add_node_dependents(new.id);
            }
            Event::Put { old: None, new: Object::Node(node) }
            | Event::Deleted(Object::Node(node)) => self.add_node_dependents(node.id),
            // A volume names its services, whose stacks decide who sees it.
            Event::Put { old: None, new: Object::Service(service) }
            | Event::Deleted(Object::Service(service)) => {
                let volumes = self.store.service_volumes(&service.spec.name);
                let keys = volumes.map(|volume| Key::Volume(volume.id));
                self.subjects.extend(keys.filter_map(Subject::from_key));
            }
            _ => {}
        }
        event.objects().for_each(|object| self.add_object(object));
    }

    /// Adds the objects whose counts or health depend on the state of a node.
    fn add_node_dependents(&mut self, node: NodeId) {
        let store = self.store;
        let tasks = store.node_tasks(node);
        let of_tasks = tasks.flat_map(|task| [Key::Task(task.id), Key::Service(task.service)]);
        let volumes = store.volumes().filter(|volume| volume.node == Some(node));
        let keys = of_tasks.chain(volumes.map(|volume| Key::Volume(volume.id)));
        self.subjects.extend(keys.filter_map(Subject::from_key));
    }

    fn add_object(&mut self, object: &Object) {
        let store = self.store;
        self.subjects.extend(Subject::of(object));
        match object {
            Object::Payload(payload) => self.add_versions(payload),
            Object::StackRevision(revision) => {
                self.subjects.extend(Subject::from_key(Key::Stack(revision.id.stack)));
            }
            Object::Alert(alert) => {
                self.subjects.extend(affected_service(store, alert));
                let node = alert.subject.id.parse().ok().and_then(|id| store.node(id));
                self.subjects.extend(node.and_then(|node| Subject::from_key(Key::Node(node.id))));
            }
            Object::Task(_) => self.add_references(object),
            Object::Revision(revision) => {
                self.add_references(object);
                // A task shows the latest revision that has its settings, such as a rollback.
                let tasks = store.service_tasks(revision.id.service);
                let shown = tasks.filter(|task| task.spec_version == revision.spec_version);
                self.subjects
                    .extend(shown.filter_map(|task| Subject::from_key(Key::Task(task.id))));
            }
            Object::Service(service) => {
                self.add_references(object);
                // During an update, a service also uses the payloads of its earlier revisions.
                for revision in store.revisions(service.id) {
                    self.add_references(&Object::Revision(revision.clone()));
                }
            }
            _ => {}
        }
    }

    /// Adds the objects whose counts, reservations or lists of users include `object`.
    fn add_references(&mut self, object: &Object) {
        let store = self.store;
        for key in references(object) {
            match key {
                Key::Network(_) => {}
                Key::Payload(id) => {
                    if let Some(payload) = store.payload(id) {
                        self.add_versions(payload);
                    }
                }
                key => self.subjects.extend(Subject::from_key(key)),
            }
        }
    }

    fn add_versions(&mut self, payload: &Payload) {
        for version in self.store.payload_versions(payload.kind(), &payload.spec.name) {
            self.subjects.extend(Subject::of(&Object::Payload(version.clone())));
        }
    }
}
