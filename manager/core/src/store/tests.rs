//! Tests for the store's invariants.

mod concurrent_writes;

use std::sync::Arc;

use shoal_proto::v1::{self, GenericResource, ObjectKind, PortSpec, TaskState};
use shoal_proto::{NetworkId, NodeId, StackId, TaskId};

use super::{
    Attachment, Change, Claim, Conflict, ConvertError, Key, Meta, Object, Revision, RevisionId,
    ServiceMode, Store, Vip,
};
use crate::testing::{
    Cluster, Lcg, attached, host_port, ip, network, node, pending, placed, port, service, spec_of,
    stack, task, task_spec_of,
};

/// Asserts that the store rejects `changes` without applying any, and returns the conflict.
#[track_caller]
fn refused(cluster: &mut Cluster, changes: Vec<Change>) -> Conflict {
    let before: Vec<Object> = cluster.store.objects().collect();
    let derived =
        |store: &Store| format!("{:?} {:?} {:?}", store.indexes, store.claims, store.used_by);
    let known = derived(&cluster.store);
    let index = cluster.store.version() + 1;
    let conflict =
        cluster.store.apply(index, changes).expect_err("the changes violate an invariant");
    assert_eq!(cluster.store.objects().collect::<Vec<_>>(), before);
    assert_eq!(derived(&cluster.store), known);
    conflict
}

fn holding(number: u128, address: &str) -> super::Task {
    let mut task = placed(task(number, &service(1, "web", 1), 1), 1, TaskState::Running);
    task.networks = vec![Attachment {
        network: NetworkId::from_bits(1),
        address: address.parse().unwrap(),
        aliases: Vec::new(),
        stable: false,
    }];
    task
}

#[test]
fn stale_change_rejects_whole_set() {
    let mut cluster = Cluster::default();
    cluster.put(node(1));
    // Version 2, by another writer.
    cluster.put(node(1));
    let here = Key::Node(NodeId::from_bits(1));
    let missing = Key::Node(NodeId::from_bits(2));
    let put = |number, expected| Change::Put { expected, object: node(number).into() };
    for (change, key, expected, found) in [
        (put(1, 1), here, 1, 2),
        (put(1, 0), here, 0, 2),
        (put(2, 1), missing, 1, 0),
        (Change::Delete { expected: 1, key: here }, here, 1, 2),
        (Change::Delete { expected: 1, key: missing }, missing, 1, 0),
    ] {
        let good = Change::Put { expected: 0, object: service(1, "web", 1).into() };
        let conflict = refused(&mut cluster, vec![good, change]);
        assert_eq!(conflict, Conflict::Stale { key, expected, found });
    }
}

#[test]
fn name_is_exclusive_until_holder_is_deleted() {
    let named = |number| {
        let mut node = node(number);
        node.spec.name = "a".to_owned();
        node
    };
    let pairs: [(ObjectKind, Object, Object); 4] = [
        (ObjectKind::Node, named(1).into(), named(2).into()),
        (ObjectKind::Service, service(1, "a", 1).into(), service(2, "a", 1).into()),
        (ObjectKind::Network, network(1, "a", "").into(), network(2, "a", "").into()),
        (ObjectKind::Stack, stack(1, "a").into(), stack(2, "a").into()),
    ];
    for (kind, first, second) in pairs {
        let mut cluster = Cluster::default();
        cluster.put(first.clone());
        let by = second.key();
        let put = Change::Put { expected: 0, object: second };
        let conflict = refused(&mut cluster, vec![put.clone()]);
        let claim = Claim::Name { kind, name: "a".to_owned() }.into();
        assert_eq!(conflict, Conflict::Taken { claim, holder: first.key(), by });
        // Updating the holder does not conflict with its own claim.
        cluster.put(first.clone());
        cluster.delete(first.key());
        cluster.apply(vec![put]);
    }
}

#[test]
fn rename_frees_old_name() {
    let mut cluster = Cluster::default();
    cluster.put(service(1, "old", 1));
    cluster.put(service(1, "new", 1));
    assert_eq!(cluster.store.service_by_name("old"), None);
    cluster.put(service(2, "old", 1));
    let holder = |name| cluster.store.service_by_name(name).map(|service| service.id.bits());
    assert_eq!((holder("old"), holder("new")), (Some(2), Some(1)));
}

#[test]
fn address_is_exclusive_until_holder_terminates() {
    let mut cluster = Cluster::default();
    let mut net = network(1, "net", "10.9.0.0/24");
    net.gateway = Some(ip("10.9.0.1"));
    let mut web = service(1, "web", 1);
    web.vips = vec![Vip { network: net.id, address: ip("10.9.0.2"), stable: false }];
    cluster.put(net.clone());
    cluster.put(web.clone());
    cluster.put(holding(3, "10.9.0.3/24"));
    for (address, holder) in [
        ("10.9.0.1", Key::Network(net.id)),
        ("10.9.0.2", Key::Service(web.id)),
        ("10.9.0.3", Key::Task(TaskId::from_bits(3))),
    ] {
        assert_eq!(cluster.store.address_holder(net.id, ip(address)), Some(holder));
        let second = holding(4, &format!("{address}/24"));
        let put = Change::Put { expected: 0, object: second.into() };
        let claim = Claim::Address { network: net.id, address: ip(address) }.into();
        let by = Key::Task(TaskId::from_bits(4));
        assert_eq!(refused(&mut cluster, vec![put]), Conflict::Taken { claim, holder, by });
    }

    cluster.report(TaskId::from_bits(3), TaskState::Failed);
    assert_eq!(cluster.store.address_holder(net.id, ip("10.9.0.3")), None);
    cluster.put(holding(4, "10.9.0.3/24"));
    // Deleting the terminated task must not release the new holder's address.
    cluster.delete(Key::Task(TaskId::from_bits(3)));
    let holder = cluster.store.address_holder(net.id, ip("10.9.0.3"));
    assert_eq!(holder, Some(Key::Task(TaskId::from_bits(4))));
}

/// Returns two conflicting objects, and a variant of the first that does not conflict.
fn conflicting_objects() -> [(Object, Object, Object); 4] {
    let subnet = |number, range: &str| -> Object {
        let mut net = network(number, &format!("net-{number}"), "");
        net.subnet = Some(range.parse().unwrap());
        net.into()
    };
    let published = |number, port: PortSpec| -> Object {
        let mut web = service(number, &format!("web-{number}"), 1);
        spec_of(&mut web).ports = vec![port];
        web.into()
    };
    let given = |number| -> Object {
        let mut web = service(number, &format!("web-{number}"), 1);
        spec_of(&mut web).ports = vec![port(0)];
        web.ports = vec![port(30_000)];
        web.into()
    };
    let on_one = PortSpec { host_ip: "10.0.0.1".to_owned(), ..port(80) };
    [
        (subnet(1, "10.1.0.0/16"), subnet(2, "10.1.9.0/24"), subnet(1, "10.2.0.0/16")),
        (subnet(1, "10.1.9.0/24"), subnet(2, "10.1.0.0/16"), subnet(1, "10.2.0.0/16")),
        (published(1, on_one), published(2, host_port(80)), published(1, port(81))),
        (given(1), published(2, port(30_000)), published(1, port(80))),
    ]
}

#[test]
fn claim_can_be_transferred_within_change_set() {
    for (first, second, moved) in conflicting_objects() {
        let mut cluster = Cluster::default();
        cluster.put(first.clone());
        let put = Change::Put { expected: 0, object: second };
        let conflict = refused(&mut cluster, vec![put.clone()]);
        assert!(
            matches!(&conflict, Conflict::Taken { holder, .. } if *holder == first.key()),
            "{conflict}"
        );
        let expected = cluster.version_of(first.key());
        cluster.apply(vec![put, Change::Put { expected, object: moved }]);
    }
}

#[test]
fn host_mode_ports_and_removed_services_do_not_conflict() {
    let mut cluster = Cluster::default();
    for number in 1..=2 {
        let mut web = service(number, &format!("web-{number}"), 1);
        spec_of(&mut web).ports = vec![host_port(80)];
        cluster.put(web);
    }
    let mut web = service(3, "web-3", 1);
    spec_of(&mut web).ports = vec![port(81)];
    cluster.put(web.marked_for_removal());
    let mut next = service(4, "web-4", 1);
    spec_of(&mut next).ports = vec![port(81)];
    cluster.put(next);
    let holders: Vec<_> =
        cluster.store.port_holders(&port(80)).map(|holder| holder.id.bits()).collect();
    assert_eq!(holders, [1, 2]);
}

#[test]
fn enforces_referential_integrity() {
    let net = network(1, "net", "");
    let mut web = service(1, "web", 1);
    task_spec_of(&mut web).networks = vec![attached(&net)];
    let running = placed(task(1, &web, 1), 1, TaskState::Running);
    let (net, web, running): (Object, Object, Object) = (net.into(), web.into(), running.into());
    let host: Object = node(1).into();
    let mut cluster = Cluster::default();
    let put = |object: &Object| Change::Put { expected: 0, object: object.clone() };
    let missing = Conflict::Missing { key: net.key(), by: web.key() };
    assert_eq!(refused(&mut cluster, vec![put(&web)]), missing);
    // The order within one change set does not matter.
    cluster.apply(vec![put(&running), put(&web), put(&net), put(&host)]);
    for (used, by) in [(&net, &web), (&web, &running), (&host, &running)] {
        let delete = Change::Delete { expected: cluster.version_of(used.key()), key: used.key() };
        let conflict = Conflict::InUse { key: used.key(), by: by.key() };
        assert_eq!(refused(&mut cluster, vec![delete]), conflict);
    }
    let all = [&net, &web, &host, &running].map(Object::key);
    let all = all.map(|key| Change::Delete { expected: cluster.version_of(key), key });
    cluster.apply(all.to_vec());
    assert_eq!(cluster.store.objects().count(), 0);
}

#[test]
fn task_state_is_monotonic_and_terminal_state_is_final() {
    use TaskState::{Assigned, Complete, Failed, Orphaned, Preparing, Running, Starting};
    let mut cluster = Cluster::default();
    cluster.put(placed(task(1, &service(1, "web", 1), 1), 1, Assigned));
    for (reported, seen) in [
        (Preparing, Preparing),
        (Running, Running),
        (Starting, Running),
        (Complete, Complete),
        (Running, Complete),
        (Failed, Complete),
        (Orphaned, Complete),
    ] {
        let events = cluster.report(TaskId::from_bits(1), reported);
        assert_eq!(cluster.task(1).state(), seen, "after a report of {reported}");
        assert_eq!(events.is_empty(), reported != seen, "after a report of {reported}");
    }
    assert!(
        cluster.report(TaskId::from_bits(2), Running).is_empty(),
        "reports for unknown tasks are dropped"
    );
}

#[test]
fn manager_update_preserves_newer_agent_status() {
    let mut cluster = Cluster::default();
    cluster.put(placed(task(1, &service(1, "web", 1), 1), 1, TaskState::Assigned));
    let mut read = cluster.task(1).clone();
    cluster.report(read.id, TaskState::Running);
    assert_eq!(
        cluster.task(1).meta.version,
        read.meta.version,
        "a report must not change the version"
    );

    read.desired = TaskState::Shutdown;
    cluster.apply(vec![Change::Put { expected: read.meta.version, object: read.into() }]);
    let task = cluster.task(1);
    assert_eq!((task.desired, task.state()), (TaskState::Shutdown, TaskState::Running));
}

#[test]
fn store_controls_version_and_creation_time() {
    let mut cluster = Cluster::default();
    let mut first = node(1);
    first.meta.version = 77;
    first.meta.created_at.seconds = 5;
    cluster.put(first.clone());
    first.meta.created_at.seconds = 9;
    let expected = cluster.version_of(Key::Node(first.id));
    cluster.store.apply(40, vec![Change::Put { expected, object: first.into() }]).unwrap();
    let meta = &cluster.store.node(NodeId::from_bits(1)).unwrap().meta;
    assert_eq!((expected, meta.version, meta.created_at.seconds), (1, 40, 5));
    assert_eq!(meta.created_version, 1);
    assert_eq!(cluster.store.version(), 40);
}

#[test]
fn indexes_follow_task_state() {
    let mut cluster = Cluster::default();
    let new = task(1, &service(1, "web", 1), 1);
    let unwanted = super::Task { desired: TaskState::Shutdown, ..pending(new.clone()) };
    let steps = [
        ("new", new.clone(), [1, 0, 0]),
        ("pending", pending(new.clone()), [0, 1, 0]),
        ("not wanted", unwanted, [0, 0, 0]),
        ("placed", placed(new.clone(), 1, TaskState::Assigned), [0, 0, 1]),
        ("ended", placed(new.clone(), 1, TaskState::Failed), [0, 0, 1]),
    ];
    let listed = |store: &Store| {
        let on_node = store.node_tasks(NodeId::from_bits(1)).count();
        [store.new_tasks().count(), store.pending_tasks().count(), on_node]
    };
    for (step, task, expected) in steps {
        cluster.put(task);
        assert_eq!(listed(&cluster.store), expected, "{step}");
        assert_eq!(cluster.store.service_tasks(new.service).count(), 1, "{step}");
    }
    cluster.delete(Key::Task(new.id));
    assert_eq!(listed(&cluster.store), [0, 0, 0]);
    assert_eq!(cluster.store.service_tasks(new.service).count(), 0);
}

/// Generates a random change, which may violate an invariant.
fn any_change(cluster: &Cluster, random: &mut Lcg) -> Change {
    let number = u128::from(random.below(6)) + 1;
    let name = ["a", "b", "c", "d"][random.below(4) as usize];
    let web = service(number, name, 1);
    let states = [TaskState::Assigned, TaskState::Running, TaskState::Complete, TaskState::Failed];
    let state = states[random.below(4) as usize];
    let status = v1::TaskStatus { state: state.into(), ..v1::TaskStatus::default() };
    let object: Object = match random.below(8) {
        0 => return Change::Report { task: TaskId::from_bits(number), status },
        1 => {
            let count = cluster.store.objects().count() as u64;
            let victim = cluster.store.objects().nth(random.below(count.max(1)) as usize);
            let key = victim.map_or(Key::Task(TaskId::from_bits(99)), |object| object.key());
            return Change::Delete { expected: cluster.version_of(key), key };
        }
        2 => web.into(),
        3 => network(number, name, "").into(),
        4 => stack(number, name).into(),
        5 => task(number, &web, 1).into(),
        6 => pending(task(number, &web, 1)).into(),
        _ => {
            let address = format!("10.9.0.{}/24", random.below(4) + 1);
            let node = NodeId::from_bits(number % 2 + 1);
            super::Task { node: Some(node), status, ..holding(number, &address) }.into()
        }
    };
    Change::Put { expected: cluster.version_of(object.key()), object }
}

#[test]
fn restored_snapshot_matches_store_and_indexes() {
    for seed in 0..20 {
        let mut random = Lcg(seed);
        let mut cluster = Cluster::default();
        cluster.put(node(2));
        // This also creates the objects that the task references.
        cluster.put(holding(9, "10.9.0.9/24"));
        for step in 0..60 {
            let change = any_change(&cluster, &mut random);
            let index = cluster.store.version() + 1;
            // The store must stay consistent whether or not the change is rejected.
            let _ = cluster.store.apply(index, vec![change]);
            let restored = Store::restore(cluster.store.snapshot()).unwrap();
            let (restored, store) = (format!("{restored:?}"), format!("{:?}", cluster.store));
            assert_eq!(restored, store, "seed {seed}, step {step}");
        }
    }
}

/// Returns objects of several kinds with their fields populated.
fn whole_objects() -> Vec<Object> {
    let mut host = node(1);
    host.spec.labels.insert("zone".to_owned(), "eu".to_owned());
    let mut net = network(1, "net", "10.9.0.0/24");
    net.stack = Some(StackId::from_bits(1));
    net.subnet = Some("10.9.0.0/24".parse().unwrap());
    net.gateway = Some(ip("10.9.0.1"));
    net.leases.insert("10.9.0.53".parse().unwrap(), "fd00:9::53".parse().unwrap());
    net.subnet6 = Some("fd00:9::/64".parse().unwrap());
    let mut web = service(1, "app_web", 3);
    web.stack = Some(StackId::from_bits(1));
    web.short_name = "web".into();
    web.spec_version = 4;
    web.last_spec_version = 6;
    web.vips = vec![Vip { network: net.id, address: ip("10.9.0.2"), stable: false }];
    web.ports = vec![port(8080)];
    web.removing = true;
    let mut holder = holding(1, "10.9.0.3/24");
    holder.networks[0].aliases = vec!["alias".to_owned()];
    holder.desired = TaskState::Ready;
    holder.ports = vec![port(8080)];
    holder.not_before = Some(shoal_proto::Timestamp { seconds: 7, nanos: 8 });
    holder.failures = 2;
    holder.waiting_for = "waits for db to start".to_owned();
    holder.generic_resources =
        vec![GenericResource { kind: "gpu".to_owned(), count: 2, names: vec!["gpu-a".to_owned()] }];
    let mut app = stack(1, "app");
    app.revision = 3;
    app.removing = true;
    let earlier = Revision {
        id: RevisionId { service: web.id, number: 3 },
        meta: Meta::default(),
        spec: Arc::clone(&web.spec),
        spec_version: 2,
        origin: "updated".to_owned(),
        restored: None,
        failed: true,
        has_new_ports: true,
        user: String::new(),
        stack_revision: None,
    };
    vec![host.into(), net.into(), web.into(), earlier.into(), holder.into(), app.into()]
}

#[test]
fn a_snapshot_keeps_every_field() {
    let mut cluster = Cluster::default();
    for object in whole_objects() {
        cluster.put(object);
    }
    let restored = Store::restore(cluster.store.snapshot()).unwrap();
    assert_eq!(restored.version(), cluster.store.version());
    let objects = |store: &Store| store.objects().collect::<Vec<_>>();
    assert_eq!(objects(&restored), objects(&cluster.store));
}

#[test]
fn changes_round_trip_through_log_format() {
    for object in whole_objects() {
        let key = object.key();
        let task = TaskId::from_bits(1);
        let status = v1::TaskStatus { message: "pulls".to_owned(), ..v1::TaskStatus::default() };
        for change in [
            Change::Put { expected: 3, object },
            Change::Delete { expected: 4, key },
            Change::Report { task, status },
        ] {
            assert_eq!(Change::try_from(v1::Change::from(&change)), Ok(change));
        }
    }
    let newer = Change::try_from(v1::Change::default());
    assert_eq!(newer, Err(ConvertError::Unknown { what: "change" }));
}

#[test]
fn cloned_store_is_unaffected_by_later_writes() {
    let mut cluster = Cluster::default();
    cluster.put(service(1, "web", 1));
    let view = cluster.store.clone();
    let read = Arc::clone(view.service_by_name("web").unwrap());
    cluster.put(service(1, "web", 5));
    assert_eq!(view.service_by_name("web"), Some(&read));
    assert_eq!(read.mode(), ServiceMode::Replicated(1));
}
