use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    Access, AlertCondition, AlertSeverity, AlertSubject, ClusterVolume, GlobalMode, NodeState,
    ObjectKind, PayloadReference, PayloadSpec, Resources, ServiceMode, TaskState, TaskStatus,
    UserRole, VolumeUser, WatchRequest,
};
use shoal_proto::{AlertId, VolumeId};

use super::*;
use crate::access::StackScope;
use crate::secrets_configs::{self, PayloadUpdate};
use crate::store::{
    Alert, Change, Changes, Event, Meta, Network, Revision, RevisionId, Service, Volume,
};
use crate::testing::{
    Cluster, GIB, network, node, placed, service, spec_of, stack, task, task_spec_of,
};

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
    let restored = Revision {
        id: RevisionId { service: web.id, number: 9 },
        meta: Meta::default(),
        spec: web.spec.clone(),
        spec_version: replica.spec_version,
        origin: String::new(),
        restored: Some(1),
        failed: false,
        has_new_ports: false,
        user: String::new(),
        stack_revision: None,
    };
    timeline.put(restored.clone());
    timeline.delete(Key::Revision(restored.id));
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

fn assert_resuming_converges(timeline: &Timeline, filter: &Filter) {
    for (position, old) in timeline.states.iter().enumerate() {
        for new in &timeline.states[position..] {
            let (mut client, expected) = (listing(filter, old), listing(filter, new));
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

#[test]
fn resuming_between_any_two_states_converges_to_the_listing() {
    let timeline = life_cycle();
    for (stack, node) in [("", ""), ("shop", ""), ("", "node-1")] {
        let request = WatchRequest { stack: stack.into(), node: node.into(), ..Default::default() };
        let filter = Filter::parse(&timeline.cluster.store, &request).unwrap();
        assert_resuming_converges(&timeline, &filter);
    }
}

#[test]
fn limited_viewer_loses_each_object_that_leaves_the_scope() {
    let mut timeline = Timeline::new();
    let (own, other) = (stack(1, "my_shop"), stack(2, "blog"));
    let network_of = |stack| Network { stack, ..network(1, "shared", "10.1.0.0/24") };
    let volume_of = |services: &[&str]| {
        let user = |name: &&str| VolumeUser { service: (*name).into(), ..Default::default() };
        let (id, name) = (VolumeId::from_bits(1).to_string(), "data".to_owned());
        let users = services.iter().map(user).collect();
        Volume::try_from(ClusterVolume { id, name, users, ..Default::default() }).unwrap()
    };
    let db = Service { stack: Some(own.id), ..service(1, "my_shop_db", 1) };
    timeline.put(own.clone());
    timeline.put(other.clone());
    timeline.put(db.clone());
    timeline.put(Service { stack: Some(other.id), ..service(2, "blog_db", 1) });
    timeline.put(task(1, &db, 1));
    timeline.delete(Key::Task(task(1, &db, 1).id));
    timeline.put(network_of(Some(own.id)));
    timeline.put(volume_of(&["my_shop_db"]));
    timeline.put(volume_of(&["my_shop_db", "blog_db"]));
    timeline.put(network_of(Some(other.id)));
    timeline.put(volume_of(&["my_shop_db"]));
    // By its name alone, the service could have belonged to a stack "my".
    timeline.delete(Key::Service(db.id));

    let stacks = vec![own.spec.name.clone()];
    let access = Access { role: UserRole::Viewer.into(), stacks, ..Access::default() };
    let mut filter = Filter::default();
    filter.limit_to(move |store, object| StackScope::new(store, Some(&access)).has_watched(object));
    let counts = timeline.states.iter().map(|store| filter.snapshot(store).len());
    assert_eq!(Vec::from_iter(counts), [0, 1, 1, 2, 2, 3, 2, 3, 4, 3, 2, 3, 1]);
    assert_resuming_converges(&timeline, &filter);
}

#[test]
fn commit_changes_only_the_kinds_that_it_writes() {
    let mut timeline = life_cycle();
    let old = timeline.cluster.store.clone();
    timeline.apply(vec![Change::RecordEvent(Box::default())]);
    assert_eq!(timeline.cluster.store.changed_kinds(&old), []);

    for states in timeline.states.windows(2) {
        let (old, new) = (&states[0], &states[1]);
        let keys = old.objects().chain(new.objects()).map(|object| object.key());
        let changed = keys.filter(|&key| old.object(key) != new.object(key));
        let kinds = BTreeSet::from_iter(changed.map(|key| ObjectKey::from(key).kind()));
        assert_eq!(BTreeSet::<ObjectKind>::from_iter(new.changed_kinds(old)), kinds);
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
