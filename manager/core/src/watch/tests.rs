use std::collections::BTreeMap;

use shoal_proto::AlertId;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    AlertCondition, AlertSeverity, AlertSubject, GlobalMode, NodeState, PayloadReference,
    PayloadSpec, Resources, ServiceMode, TaskState, TaskStatus, WatchRequest,
};

use super::*;
use crate::secrets_configs::{self, PayloadUpdate};
use crate::store::{Alert, Change, Changes, Event, Meta};
use crate::testing::{Cluster, GIB, node, placed, service, spec_of, stack, task, task_spec_of};

/// A cluster with all of its past states.
struct Timeline {
    cluster: Cluster,
    journal: Journal,
    states: Vec<Store>,
}

impl Timeline {
    fn new() -> Self {
        let cluster = Cluster::default();
        Self { journal: Journal::new(&cluster.store), states: vec![Store::default()], cluster }
    }

    fn record(&mut self, events: &[Event]) {
        self.journal.record(&self.cluster.store, events);
        self.states.push(self.cluster.store.clone());
    }

    fn put(&mut self, object: impl Into<Object>) {
        let events = self.cluster.put(object);
        self.record(&events);
    }

    fn apply(&mut self, changes: Vec<Change>) {
        let events = self.cluster.apply(changes);
        self.record(&events);
    }

    fn delete(&mut self, key: Key) {
        let mut changes = Changes::default();
        changes.delete(&self.cluster.store.object(key).unwrap());
        self.apply(changes.into_vec());
    }

    fn changed(&self, old: &Store, new: &Store) -> Vec<Subject> {
        Journal::expand(self.journal.entries(old.version(), new).unwrap(), new)
            .into_iter()
            .collect()
    }
}

/// Runs a service through its life cycle, changing one input of a computed field at a time.
fn life_cycle() -> Timeline {
    let mut timeline = Timeline::new();
    timeline.put(node(1));
    timeline.put(stack(1, "shop"));
    let (secret, changes) = timeline.cluster.propose(|store, context, changes| {
        let spec = PayloadSpec { name: "key".to_owned(), ..PayloadSpec::default() };
        secrets_configs::create(store, spec, b"1", context, changes).unwrap()
    });
    timeline.apply(changes);
    let (mut web, mut global) = (service(1, "shop_web", 1), service(2, "monitor", 1));
    spec_of(&mut global).mode = Some(ServiceMode { mode: Some(Mode::Global(GlobalMode {})) });
    timeline.put(global);
    web.stack = Some(stack(1, "shop").id);
    let spec = task_spec_of(&mut web);
    spec.reservations = Some(Resources { memory_bytes: GIB, ..Resources::default() });
    spec.container.as_mut().unwrap().payloads = vec![PayloadReference {
        payload_id: secret.to_string(),
        name: "key".to_owned(),
        ..PayloadReference::default()
    }];
    timeline.put(web.clone());
    let replica = placed(task(1, &web, 1), 1, TaskState::Assigned);
    timeline.put(replica.clone());
    let report = |state: TaskState| {
        let status = TaskStatus { state: state.into(), ..TaskStatus::default() };
        vec![Change::Report { task: replica.id, status }]
    };
    timeline.apply(report(TaskState::Starting));
    timeline.apply(report(TaskState::Running));
    timeline.put(node(2));
    let mut down = node(1);
    down.status.set_state(NodeState::Down);
    timeline.put(down);
    timeline.put(node(1));
    let alert = Alert {
        id: AlertId::from_bits(1),
        meta: Meta::default(),
        condition: AlertCondition::RouteBypassed,
        severity: AlertSeverity::Warning,
        subject: AlertSubject { id: web.id.to_string(), ..AlertSubject::default() },
        summary: String::new(),
        detail: String::new(),
        next_step: String::new(),
        remedies: Vec::new(),
        silenced: false,
        facts: Vec::new(),
    };
    timeline.put(alert.clone());
    timeline.delete(Key::Alert(alert.id));
    let (_, changes) = timeline.cluster.propose(|store, context, changes| {
        let update = PayloadUpdate { data: Some(b"2".to_vec()), ..PayloadUpdate::default() };
        secrets_configs::update(store, PayloadKind::Secret, "key", &update, context, changes)
            .unwrap()
    });
    timeline.apply(changes);
    timeline.apply(report(TaskState::Failed));
    for key in [Key::Task(replica.id), Key::Service(web.id), Key::Payload(secret)] {
        timeline.delete(key);
    }
    timeline
}

fn listing(filter: &Filter, store: &Store) -> BTreeMap<Subject, WatchEvent> {
    let event = |subject: Subject| (subject, subject.event(store, &RaftGroup::default(), false));
    filter.snapshot(store).into_iter().map(event).collect()
}

#[test]
fn resuming_between_any_two_states_converges_to_the_listing() {
    let timeline = life_cycle();
    for (stack, node) in [("", ""), ("shop", ""), ("", "node-1")] {
        let request = WatchRequest { stack: stack.into(), node: node.into(), ..Default::default() };
        let filter = Filter::parse(&timeline.cluster.store, &request).unwrap();
        for (position, old) in timeline.states.iter().enumerate() {
            for new in &timeline.states[position..] {
                let (mut client, expected) = (listing(&filter, old), listing(&filter, new));
                for subject in timeline.changed(old, new) {
                    if filter.may_have_matched(new, subject) {
                        client.remove(&subject);
                        client.extend(expected.get(&subject).map(|event| (subject, event.clone())));
                    }
                }
                assert_eq!(client, expected, "from {} to {}", old.version(), new.version());
            }
        }
    }
}

#[test]
fn unrelated_objects_are_not_resent() {
    let mut timeline = life_cycle();
    let old = timeline.cluster.store.clone();
    timeline.put(service(3, "new", 1));
    assert_eq!(timeline.changed(&old, &timeline.cluster.store).len(), 1);
}

#[test]
fn journal_rejects_evicted_and_future_indexes() {
    let mut store = Store::default();
    let mut journal = Journal::new(&store);
    let events = [Event::Deleted(node(1).into())];
    for index in 1..=journal::MAX_ENTRIES as u64 + 2 {
        store.apply(index, Vec::new()).unwrap();
        journal.record(&store, &events);
    }
    assert_eq!(journal.entries(1, &store), None);
    assert_eq!(journal.entries(2, &store).unwrap().len(), journal::MAX_ENTRIES);
    assert_eq!(journal.entries(store.version() + 1, &store), None);
}

#[test]
fn filter_follows_a_service_that_is_created_again() {
    let (mut old, mut new) = (Timeline::new(), Timeline::new());
    old.put(service(1, "web", 1));
    new.put(service(2, "web", 1));
    let request = WatchRequest { service: "web".to_owned(), ..WatchRequest::default() };
    let mut filter = Filter::parse(&old.cluster.store, &request).unwrap();
    assert!(!filter.follow_names(&Store::default(), &request));
    assert!(filter.follow_names(&new.cluster.store, &request));
    assert_eq!(filter.snapshot(&new.cluster.store).len(), 1);
}
