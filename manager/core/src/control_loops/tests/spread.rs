//! Tests that an even spread survives rolling updates regardless of agent timing.

use std::time::Duration;

use proptest::prelude::any;
use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{Placement, UpdateConfig, UpdateOrder, UpdateState};

use super::Leader;
use super::properties::{LEVELS, skew};
use crate::deploy::{create_service, update_service};
use crate::orchestrator::single_node_notes;
use crate::store::{Change, Service};
use crate::testing::{Lcg, for_any, node, service_spec};

/// Creates nodes in two zones and a `web` service with the given update config.
fn start(nodes: u64, replicas: u64, config: UpdateConfig, has_zones: bool) -> Leader {
    let mut leader = Leader::new(0);
    for number in 1..=nodes {
        let mut host = node(number.into());
        host.spec.labels.insert("zone".to_owned(), (number % 2).to_string());
        leader.put(host);
    }
    let mut spec = service_spec("web", replicas);
    spec.update = Some(config);
    if has_zones {
        let spread = vec!["node.labels.zone".to_owned()];
        let placement = Some(Placement { spread, ..Placement::default() });
        spec.task.get_or_insert_default().placement = placement;
    }
    let (created, changes) = leader
        .cluster
        .propose(|store, context, changes| create_service(store, spec, context, changes));
    created.expect("the spec is valid");
    leader.commit(changes);
    leader.settle();
    leader
}

fn web(leader: &Leader) -> Service {
    (**leader.cluster.store.service_by_name("web").expect("the service exists")).clone()
}

/// Forces an update that replaces all tasks.
fn force(leader: &mut Leader) {
    let old = web(leader);
    let mut spec = (*old.spec).clone();
    spec.task.get_or_insert_default().force_update += 1;
    let (updated, changes) = leader
        .cluster
        .propose(|store, context, changes| update_service(store, &old, 0, spec, context, changes));
    updated.expect("the spec is valid");
    leader.commit(changes);
}

fn config(parallelism: u64, start_first: bool) -> UpdateConfig {
    let order = if start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
    UpdateConfig {
        parallelism: Some(parallelism),
        order: order.into(),
        monitor: Some(proto_duration(Duration::ZERO)),
        ..UpdateConfig::default()
    }
}

#[test]
fn update_keeps_one_task_per_node() {
    for start_first in [false, true] {
        for parallelism in [1, 2, 0] {
            let mut leader = start(3, 3, config(parallelism, start_first), false);
            for update in 0..5 {
                let store = &leader.cluster.store;
                let count = |host| store.node_tasks(host).filter(|task| task.is_live()).count();
                let counts: Vec<usize> = store.nodes().map(|host| count(host.id)).collect();
                let case = format!("update {update}, {parallelism} at once, {start_first}");
                assert_eq!(counts, [1, 1, 1], "{case}");
                force(&mut leader);
                leader.settle();
            }
        }
    }
}

#[test]
fn update_spreads_replicas_unless_they_have_anonymous_volumes() {
    for (parallelism, start_first) in [(1, false), (1, true), (0, false), (0, true)] {
        for (volumes, expected) in [(0, [1, 1, 1]), (1, [3, 0, 0])] {
            let mut leader = start(1, 3, config(parallelism, start_first), false);
            for task in leader.cluster.store.clone().tasks() {
                let mut status = task.status.clone();
                (status.container_id, status.lineage) = (task.id.to_string(), 1);
                status.anonymous_volumes = vec![Default::default(); volumes];
                leader.commit(vec![Change::Report { task: task.id, status }]);
            }
            assert!(single_node_notes(&leader.cluster.store).is_empty());
            leader.put(node(2));
            leader.put(node(3));
            let notes = single_node_notes(&leader.cluster.store);
            assert!(notes[0].starts_with("all 3 replicas of web are on node node-1"));
            assert_eq!(notes[0].contains("ctl service restart"), volumes == 0);
            force(&mut leader);
            leader.settle();
            let store = &leader.cluster.store;
            let count = |host| store.node_tasks(host).filter(|task| task.is_live()).count();
            let counts: Vec<usize> = store.nodes().map(|host| count(host.id)).collect();
            assert_eq!(counts, expected, "{parallelism} at once, start first: {start_first}");
            assert_eq!(single_node_notes(store).len(), volumes);
        }
    }
}

#[test]
fn updates_preserve_even_spread() {
    let inputs = (1u64..6, 1u64..9, (0u64..4, any::<bool>()), any::<bool>(), any::<u64>());
    for_any(40, inputs, |(nodes, replicas, (parallelism, start_first), has_zones, seed)| {
        let mut random = Lcg(seed);
        let mut leader = start(nodes, replicas, config(parallelism, start_first), has_zones);
        for update in 0..4 {
            let levels = if has_zones { &LEVELS[..1] } else { &[] };
            let uneven = skew(&leader.cluster.store, levels)[0];
            assert!(uneven <= 1, "skew is {uneven} after {update} updates");
            force(&mut leader);
            let mut passes = 0;
            while web(&leader).update.state() != UpdateState::Completed {
                passes += 1;
                assert!(passes < 1000, "the update did not complete");
                leader.pass();
                leader.step_random_agents(&mut random);
                leader.cluster.now += Duration::from_secs(random.below(2));
            }
            leader.settle();
        }
    });
}
