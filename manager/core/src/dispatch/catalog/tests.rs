//! Tests that an incrementally updated catalog equals a rebuilt catalog, and that agents reach the
//! correct state from deltas.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::v1::{self, NodeState, PayloadKind, PayloadSpec, TaskState};
use shoal_proto::{ContainerId, NodeId, PayloadId, ServiceId, TaskId};

use super::{AffectedNodes, Catalog, Topic};
use crate::dispatch::resume::Received;
use crate::dispatch::session::Session;
use crate::store::{Change, Key, Meta, Object, Observation, Payload, Service, Store, Task};
use crate::testing::{
    Agent, Cluster, Lcg, attached_task, edge_cluster, network, networked_service, node,
    standalone_container, task_spec_of, with_address,
};

const NODES: u128 = 3;

/// Deletes an object after recursively deleting the objects that reference it.
fn removal(store: &Store, key: Key, changes: &mut Vec<Change>) {
    if changes.iter().any(|change| change.changed() == Some(key)) {
        return;
    }
    store.users(key).collect::<Vec<_>>().into_iter().for_each(|by| removal(store, by, changes));
    let expected = store.object(key).map_or(0, |object| object.meta().version);
    changes.push(Change::Delete { expected, key });
}

/// Creates registry credentials. Number 1 is per-service; the others are cluster-wide.
fn login(number: u128) -> Payload {
    let kind = if number == 1 { PayloadKind::ServiceLogin } else { PayloadKind::Login };
    let name = format!("registry-{number}");
    Payload {
        id: PayloadId::from_bits(number),
        meta: Meta::default(),
        spec: Arc::new(PayloadSpec { kind: kind.into(), name, ..PayloadSpec::default() }),
        number: 1,
        data: [1].into(),
        stack: None,
    }
}

/// Generates a random change to a small cluster. The store rejects some of these changes.
fn any_change(cluster: &Cluster, random: &mut Lcg) -> Vec<Change> {
    use TaskState::{Complete, Failed, Ready, Running, Shutdown, Starting};
    let number = u128::from(random.below(12)) + 1;
    let node_number = u128::from(random.below(NODES as u64)) + 1;
    let net = number % 2 + 1;
    let mut web = networked_service(number % 3 + 1, net, random.below(3) == 0);
    let known = cluster.store.task(TaskId::from_bits(number));
    let mut gone = Vec::new();
    let object: Object = match (random.below(25), known) {
        (0, _) => {
            let mut network = network(net, &format!("net-{net}"), "");
            Arc::make_mut(&mut network.spec).internal = random.below(2) == 0;
            network.into()
        }
        (1 | 2, _) => {
            // Attach the service to two networks, or to a different network than its tasks.
            let attached = networked_service(1, 3 - net, false);
            let more = attached.spec.task.as_ref().unwrap().networks.clone();
            let networks = &mut task_spec_of(&mut web).networks;
            match random.below(3) {
                0 => networks.extend(more),
                1 => *networks = more,
                _ => {}
            }
            web.into()
        }
        (3..=5, _) => {
            let mut node = with_address(node(node_number));
            node.status.set_state([NodeState::Ready, NodeState::Down][random.below(2) as usize]);
            if cluster.store.node(node.id).is_some() {
                let seen = Observation::Status(Box::new(node.status));
                return vec![Change::Observe { node: node.id, seen }];
            }
            node.into()
        }
        (23, _) => {
            let choices: [&[&str]; 3] = [&[], &["node.labels.edge==1"], &["node.labels.edge!=1"]];
            edge_cluster(choices[random.below(3) as usize]).into()
        }
        (24, _) => {
            let Some(node) = cluster.store.node(NodeId::from_bits(node_number)) else {
                return gone;
            };
            let mut node = (**node).clone();
            node.spec.labels.insert("edge".to_owned(), random.below(2).to_string());
            node.into()
        }
        (6 | 7, _) => standalone_container(number, net, node_number).into(),
        // Payloads are immutable.
        (20, _) if cluster.store.payload(login(number % 3 + 1).id).is_some() => return gone,
        (20, _) => login(number % 3 + 1).into(),
        (21, _) => Service { registry_auth: Some(login(1).id), ..web }.into(),
        (kind @ (8..=11 | 22), _) => {
            let key = match kind {
                22 => Key::Payload(PayloadId::from_bits(number % 3 + 1)),
                8 => Key::Container(ContainerId::from_bits(number)),
                9 => Key::Service(ServiceId::from_bits(number % 3 + 1)),
                10 => Key::Node(NodeId::from_bits(node_number)),
                _ => Key::Task(TaskId::from_bits(number)),
            };
            removal(&cluster.store, key, &mut gone);
            return gone;
        }
        (12, Some(task)) => Task { desired: Shutdown, ..(**task).clone() }.into(),
        (_, Some(task)) => {
            let state = [Starting, Running, Running, Complete, Failed][random.below(5) as usize];
            let status = v1::TaskStatus { state: state.into(), ..v1::TaskStatus::default() };
            return vec![Change::Report { task: task.id, status }];
        }
        (_, None) => {
            let state = [Ready, Running][random.below(2) as usize];
            attached_task(number, &web, net, node_number, state).into()
        }
    };
    vec![Change::Put { expected: cluster.version_of(object.key()), object }]
}

#[test]
fn deltas_keep_agents_in_sync() {
    let (mut sent, mut unaffected) = (0, 0);
    for seed in 0..60 {
        let mut random = Lcg(seed);
        let mut cluster = Cluster::default();
        for number in 1..=NODES {
            cluster.put(with_address(node(number)));
        }
        for number in 1..=2 {
            cluster.put(network(number, &format!("net-{number}"), ""));
        }
        let mut catalog = Catalog::from_store(&cluster.store);
        let mut nodes: Vec<_> = (1..=NODES)
            .map(|number| {
                let id = NodeId::from_bits(number);
                let (session, first) = Session::begin(&cluster.store, &catalog, id);
                let mut agent = Agent::default();
                agent.apply(first);
                (id, session, agent, false)
            })
            .collect();
        let mut has_missed_commits = false;
        for step in 0..180 {
            let count = random.below(3) + 1;
            let changes = (0..count).flat_map(|_| any_change(&cluster, &mut random)).collect();
            let index = cluster.store.version() + 1;
            let Ok(events) = cluster.store.apply(index, changes) else { continue };
            if random.below(12) == 0 {
                has_missed_commits = true;
                continue;
            }
            let audience = if std::mem::take(&mut has_missed_commits) {
                catalog.resync(&cluster.store);
                AffectedNodes { all: true, ..AffectedNodes::default() }
            } else {
                catalog.observe(&cluster.store, &events)
            };
            let case = format_args!("seed {seed}, step {step}: {events:#?}");
            assert_eq!(catalog, Catalog::from_store(&cluster.store), "{case}");
            for (id, session, agent, is_behind) in &mut nodes {
                *is_behind |= audience.contains(*id);
                // Simulate a slow connection that coalesces several commits into one message.
                if *is_behind && random.below(3) == 0 {
                    continue;
                }
                let next = session.next(&cluster.store, &catalog, Duration::ZERO, |_| true);
                assert!(
                    *is_behind || next.is_none(),
                    "{case} unexpectedly affected {id}: {next:?}"
                );
                unaffected += u32::from(!*is_behind);
                sent += u32::from(next.is_some());
                next.into_iter().for_each(|next| agent.apply(next));
                assert_eq!(*agent, Agent::expected(&cluster.store, *id), "{case} for {id}");
                *is_behind = false;
            }
        }
    }
    assert!(sent > 3000 && unaffected > 1000, "{sent} messages sent, {unaffected} skipped");
}

#[test]
fn resync_shares_unchanged_entries() {
    let mut cluster = Cluster::default();
    cluster.put(with_address(node(1)));
    let mut catalog = Catalog::from_store(&cluster.store);
    let peers = catalog.entries(Topic::Peers);
    cluster.put(network(1, "net", ""));
    catalog.resync(&cluster.store);
    assert!(catalog.entries(Topic::Peers).ptr_eq(&peers));
}

#[test]
fn published_task_wakes_only_edge_nodes_and_its_network() {
    let mut cluster = Cluster::default();
    for number in 1..=NODES {
        cluster.put(with_address(node(number)));
    }
    cluster.put(edge_cluster(&[&format!("node.id=={}", node(1).id)]));
    cluster.put(network(1, "net", ""));
    let web = networked_service(1, 1, true);
    cluster.put(web.clone());
    let mut catalog = Catalog::from_store(&cluster.store);
    let events = cluster.put(attached_task(1, &web, 1, 2, TaskState::Running));
    let expected = AffectedNodes { all: false, nodes: [node(1).id, node(2).id].into() };
    assert_eq!(catalog.observe(&cluster.store, &events), expected);
}

#[test]
fn resumed_sessions_keep_agents_in_sync() {
    let id = NodeId::from_bits(1);
    for seed in 0..20 {
        let (mut random, mut cluster) = (Lcg(seed), Cluster::default());
        for number in 1..=2 {
            cluster.put(with_address(node(number)));
            cluster.put(network(number, &format!("net-{number}"), ""));
        }
        let (mut agent, mut received) = (Agent::default(), Received::default());
        for round in 0..15 {
            let mut catalog = Catalog::from_store(&cluster.store);
            let known = received.known();
            let (mut session, first) =
                Session::resume(&cluster.store, &catalog, id, known.as_ref());
            assert_eq!(first.full, round == 0);
            agent.apply(received.record(first).unwrap());
            assert_eq!(agent, Agent::expected(&cluster.store, id), "seed {seed}, round {round}");
            let (old_disk, delivered) = (cluster.store.clone(), random.below(16));
            for step in 0..16 {
                let changes = any_change(&cluster, &mut random);
                let index = cluster.store.version() + 1;
                let Ok(events) = cluster.store.apply(index, changes) else { continue };
                catalog.observe(&cluster.store, &events);
                let next = session.next(&cluster.store, &catalog, Duration::ZERO, |_| true);
                if let Some(next) = next.filter(|_| step < delivered) {
                    agent.apply(received.record(next).unwrap());
                }
            }
            if random.below(5) == 0 {
                cluster.store = old_disk;
            }
        }
    }
}

#[test]
fn shared_namespace_is_published_while_its_owner_exists() {
    let (mut cluster, vpn) = (Cluster::default(), networked_service(1, 1, false));
    let mut web = crate::testing::service(2, "web", 1);
    task_spec_of(&mut web).container.get_or_insert_default().network_mode = "service:vpn".into();
    crate::testing::spec_of(&mut web).routes = vec![v1::HttpRoute::default()];
    let owner = attached_task(1, &vpn, 1, 1, TaskState::Running);
    let (id, network) = (owner.id, Key::Network(owner.networks[0].network));
    let mut task = crate::testing::placed(crate::testing::task(2, &web, 1), 1, TaskState::Running);
    task.colocated_tasks =
        vec![crate::store::ColocatedTask { service: "vpn".into(), task: id, slot: owner.slot }];
    cluster.put(vpn);
    cluster.put(web);
    cluster.put(owner);
    let mut catalog = Catalog::from_store(&cluster.store);
    let events = cluster.put(task);
    catalog.observe(&cluster.store, &events);
    assert!(catalog.is_in_topic(network, Topic::Published));
    let events = cluster.delete(Key::Task(id));
    catalog.observe(&cluster.store, &events);
    assert!(!catalog.is_in_topic(network, Topic::Published));
    assert_eq!(catalog, Catalog::from_store(&cluster.store));
}

#[test]
fn requests_wait_for_a_restart_but_not_for_a_stopped_service() {
    use v1::RunState::{Restarting, Started, Stopped};
    let mut web = crate::testing::service(1, "web", 1);
    let route = v1::HttpRoute { host: "a.test".to_owned(), port: 80, ..Default::default() };
    Arc::make_mut(&mut web.spec).routes.push(route);

    for (state, expected) in [(Started, None), (Restarting, None), (Stopped, Some(0))] {
        web.run.set_state(state);
        let routes = super::discovery::frontend(&Store::default(), &web).routes;
        assert_eq!(routes[0].hold_timeout.map(|timeout| timeout.seconds), expected, "{state:?}");
    }
}
