//! Co-location tests: `app` shares the network namespace of `vpn` or the volumes of `data`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    GlobalMode, NodeAvailability, Placement, ReplicatedJobMode, RestartCondition, RestartPolicy,
    ServiceMode, TaskState, UpdateConfig, UpdateOrder, VolumesFrom,
};
use shoal_proto::{NodeId, TaskId};

use super::{Leader, replicas, set_image};
use crate::orchestrator::counts;
use crate::rules::lookup;
use crate::store::{Change, Node, Task};
use crate::testing::{Lcg, declared, stack_spec};

fn spec() -> shoal_proto::v1::StackSpec {
    let mut spec = stack_spec("t", &["vpn", "app"]);
    declared(&mut spec, "vpn").mode = replicas(2);
    let app = declared(&mut spec, "app");
    app.mode = replicas(2);
    let task = app.task.get_or_insert_default();
    task.networks.clear();
    task.container.get_or_insert_default().network_mode = "service:t_vpn".to_owned();
    spec
}

fn newest<'a>(leader: &'a Leader, slot: &str) -> &'a Task {
    lookup::task(&leader.cluster.store, slot).expect("the slot has a task")
}

/// Fails the newest task in the service's lowest live slot. Which slots survive scaling is
/// unspecified.
fn fail_any(leader: &mut Leader, service: &str) {
    let store = &leader.cluster.store;
    let id = store.service_by_name(service).expect("the service exists").id;
    let slot = store.service_tasks(id).filter(|task| task.is_live()).map(|task| task.slot).min();
    if let Some(slot) = slot {
        leader.fail(&format!("{service}.{}", slot.0));
    }
}

fn drain(leader: &mut Leader, node: NodeId) {
    let mut drained = Node::clone(leader.cluster.store.node(node).expect("the node exists"));
    drained.spec.set_availability(NodeAvailability::Drain);
    let events = leader.cluster.put(drained);
    leader.control.observe(&leader.cluster.store, &events);
}

/// Asserts that each `app` task is on the same node as its running `vpn` provider.
#[track_caller]
fn assert_colocated(leader: &Leader, case: &str) {
    let store = &leader.cluster.store;
    let running = |name: &str| {
        let service = store.service_by_name(name).expect("the service exists");
        let tasks = store.service_tasks(service.id).filter(|task| task.is_live());
        tasks.map(|task| (task.id, task.clone())).collect::<BTreeMap<TaskId, _>>()
    };
    let vpn = running("t_vpn");
    for app in running("t_app").values() {
        let [companion] = &app.colocated_tasks[..] else { panic!("{case}: {app:#?}") };
        let companion =
            vpn.get(&companion.task).unwrap_or_else(|| panic!("{case}: the provider is not live"));
        assert_eq!((app.node, companion.state()), (companion.node, TaskState::Running), "{case}");
    }
}

#[test]
fn network_dependent_is_colocated_and_replaced_with_provider() {
    let mut leader = Leader::new(4);
    leader.deploy(&spec());
    leader.settle();
    leader.assert_converged("deployed");
    assert_colocated(&leader, "deployed");
    assert_eq!(newest(&leader, "t_app.2").node, newest(&leader, "t_vpn.2").node);

    let before = ["t_app.1", "t_app.2"].map(|slot| newest(&leader, slot).id);
    leader.fail("t_vpn.1");
    leader.settle();
    leader.assert_converged("provider failed");
    assert_colocated(&leader, "provider failed");
    let now = ["t_app.1", "t_app.2"].map(|slot| newest(&leader, slot).id);
    assert!(
        now[0] != before[0] && now[1] == before[1],
        "only the failed provider's dependent is replaced"
    );

    let node = newest(&leader, "t_vpn.1").node.expect("the task is running");
    drain(&mut leader, node);
    leader.settle();
    leader.assert_converged("drained");
    assert_colocated(&leader, "drained");
}

#[test]
fn network_dependent_waits_for_provider_in_same_slot() {
    let mut leader = Leader::new(4);
    let mut spec = spec();
    let delay = Some(proto_duration(Duration::from_secs(5)));
    let vpn = declared(&mut spec, "vpn").task.get_or_insert_default();
    vpn.restart = Some(RestartPolicy { delay, ..RestartPolicy::default() });
    leader.deploy(&spec);
    leader.settle();
    leader.fail("t_vpn.1");
    leader.settle();
    let provider =
        |slot: &str| newest(&leader, slot).colocated_tasks.first().map(|colocated| colocated.task);
    for number in 1..=2 {
        let vpn = newest(&leader, &format!("t_vpn.{number}")).id;
        assert_eq!(provider(&format!("t_app.{number}")), Some(vpn), "{number}");
    }
}

/// Returns a stack in which `app` uses the volumes of `data`.
fn with_volumes() -> shoal_proto::v1::StackSpec {
    let mut spec = stack_spec("t", &["data", "app"]);
    let from = VolumesFrom { service: "t_data".to_owned(), read_only: false };
    declared(&mut spec, "app").task.get_or_insert_default().volumes_from = vec![from];
    spec
}

#[test]
fn volume_dependent_is_colocated_and_outlives_provider() {
    let mut leader = Leader::new(4);
    let mut spec = with_volumes();
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("deployed");
    let location = |leader: &Leader, slot: &str| {
        let task = newest(leader, slot);
        (task.id, task.node.expect("the task is scheduled"))
    };
    let (app, node) = location(&leader, "t_app.1");
    assert_eq!(location(&leader, "t_data.1").1, node);
    for case in ["failed", "updated"] {
        let data = location(&leader, "t_data.1").0;
        match case {
            "failed" => leader.fail("t_data.1"),
            _ => {
                set_image(&mut spec, "data", "data:2");
                leader.deploy(&spec);
            }
        }
        leader.settle();
        leader.assert_converged(case);
        assert_eq!(
            location(&leader, "t_app.1"),
            (app, node),
            "{case}: the dependent keeps running"
        );
        let next = location(&leader, "t_data.1");
        assert!(next.0 != data && next.1 == node, "{case}: the replacement inherits the volumes");
    }

    drain(&mut leader, node);
    leader.settle();
    leader.assert_converged("drained");
    let (next, elsewhere) = location(&leader, "t_app.1");
    assert!(next != app && elsewhere != node && location(&leader, "t_data.1").1 == elsewhere);

    // With start-first, the old and new tasks briefly share the volumes.
    let mut update = UpdateConfig::default();
    update.set_order(UpdateOrder::StartFirst);
    declared(&mut spec, "data").update = Some(update);
    set_image(&mut spec, "data", "data:3");
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("start first");
    assert_eq!(location(&leader, "t_app.1").0, next, "the dependent keeps running");
}

#[test]
fn volume_dependent_runs_with_completed_or_scaled_down_provider() {
    let mut leader = Leader::new(2);
    let mut spec = with_volumes();
    let restart = RestartPolicy { condition: RestartCondition::None.into(), ..Default::default() };
    declared(&mut spec, "data").task.get_or_insert_default().restart = Some(restart);
    leader.deploy(&spec);
    leader.settle();
    let data = newest(&leader, "t_data.1").id;
    let events = leader.cluster.report(data, TaskState::Complete);
    leader.control.observe(&leader.cluster.store, &events);
    leader.settle();
    set_image(&mut spec, "app", "app:2");
    leader.deploy(&spec);
    leader.settle();
    let app = newest(&leader, "t_app.1");
    assert_eq!((app.state(), app.node), (TaskState::Running, newest(&leader, "t_data.1").node));
    declared(&mut spec, "data").mode = replicas(0);
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("provider scaled to zero");
    declared(&mut spec, "data").mode = replicas(1);
    leader.deploy(&spec);
    leader.settle();
    let has = |leader: &Leader| {
        newest(leader, "t_app.1").colocated_tasks.first().map(|colocated| colocated.task)
    };
    assert_eq!(
        has(&leader),
        Some(newest(&leader, "t_data.1").id),
        "the dependent has a provider again"
    );
}

#[test]
fn recreated_slot_gets_new_volumes() {
    let mut leader = Leader::new(1);
    let mut spec = with_volumes();
    leader.deploy(&spec);
    leader.settle();
    for count in [0, 1] {
        declared(&mut spec, "data").mode = replicas(count);
        leader.deploy(&spec);
        leader.pass();
    }
    leader.settle();
    let store = &leader.cluster.store;
    let live = store.tasks().filter(|task| task.is_live() && &*task.service_name == "t_app");
    let has: Vec<_> =
        live.map(|task| task.colocated_tasks.first().map(|colocated| colocated.task)).collect();
    assert_eq!(has, [Some(newest(&leader, "t_data.1").id)]);
}

/// Returns the nodes with live tasks of the service, and its desired task count.
fn hosts(leader: &Leader, service: &str) -> (BTreeSet<NodeId>, u64) {
    let store = &leader.cluster.store;
    let service = store.service_by_name(service).expect("the service exists");
    let live = store.service_tasks(service.id).filter(|task| task.is_live());
    let running = live.map(|task| {
        assert_eq!(task.state(), TaskState::Running, "{task:#?}");
        task.node.expect("the task is running")
    });
    (running.collect(), counts(store, service).desired)
}

#[test]
fn global_dependent_runs_only_on_provider_nodes() {
    for (mut spec, other) in [(spec(), "vpn"), (with_volumes(), "data")] {
        let mut leader = Leader::new(5);
        let global = Mode::Global(GlobalMode {});
        declared(&mut spec, "app").mode = Some(ServiceMode { mode: Some(global) });
        let full_name = format!("t_{other}");
        for count in [2, 3, 1] {
            declared(&mut spec, other).mode = replicas(count);
            leader.deploy(&spec);
            leader.settle();
            let (nodes, _) = hosts(&leader, &full_name);
            assert_eq!(nodes.len() as u64, count);
            assert_eq!(hosts(&leader, "t_app"), (nodes, count), "{count} of {other}");
        }
        let (before, _) = hosts(&leader, &full_name);
        leader.fail(&format!("{full_name}.1"));
        leader.settle();
        assert_eq!(hosts(&leader, "t_app"), (before.clone(), 1), "{other} has failed");

        drain(&mut leader, *before.first().expect("the provider has a task"));
        leader.settle();
        let (after, _) = hosts(&leader, &full_name);
        assert!(after.is_disjoint(&before));
        assert_eq!(hosts(&leader, "t_app"), (after, 1), "{other} was drained");
    }
}

#[test]
fn providers_with_common_dependent_are_colocated() {
    for count in 1..=3 {
        let mut leader = Leader::new(4);
        let names = ["vpn", "data", "app"];
        let mut spec = stack_spec("t", &names);
        for name in names {
            declared(&mut spec, name).mode = replicas(count);
        }
        let task = declared(&mut spec, "app").task.get_or_insert_default();
        task.networks.clear();
        task.container.get_or_insert_default().network_mode = "service:t_vpn".to_owned();
        task.volumes_from = vec![VolumesFrom { service: "t_data".to_owned(), read_only: false }];
        leader.deploy(&spec);
        leader.settle();
        leader.assert_converged(&format!("{count} of each"));
    }
}

#[test]
fn volumes_follow_their_slot() {
    let mut leader = Leader::new(1);
    let mut spec = with_volumes();
    declared(&mut spec, "data").mode = replicas(2);
    declared(&mut spec, "app").mode = replicas(4);
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("two for four");
    let slots = |leader: &Leader| {
        [1, 2, 3, 4].map(|slot| newest(leader, &format!("t_app.{slot}")).colocated_tasks[0].slot.0)
    };
    assert_eq!(slots(&leader), [1, 2, 1, 2]);
    declared(&mut spec, "data").mode = replicas(1);
    leader.deploy(&spec);
    leader.settle();
    leader.assert_converged("one for four");
    assert_eq!(slots(&leader), [1; 4]);
}

#[test]
fn each_job_run_gets_new_volumes() {
    let mut leader = Leader::new(1);
    let mut spec = with_volumes();
    let data = declared(&mut spec, "data");
    let mode = ReplicatedJobMode { max_concurrent: 1, total_completions: 1 };
    data.mode = Some(ServiceMode { mode: Some(Mode::ReplicatedJob(mode)) });
    data.update = None;
    let run = |leader: &mut Leader, spec: &shoal_proto::v1::StackSpec| {
        leader.deploy(spec);
        leader.settle();
        let data = newest(leader, "t_data.1").id;
        let events = leader.cluster.report(data, TaskState::Complete);
        leader.control.observe(&leader.cluster.store, &events);
        leader.settle();
        let app = newest(leader, "t_app.1");
        assert_eq!((app.state(), app.colocated_tasks[0].task), (TaskState::Running, data));
        app.id
    };
    let first = run(&mut leader, &spec);
    assert_eq!(run(&mut leader, &spec), first, "an unchanged deploy replaces nothing");
    set_image(&mut spec, "data", "data:2");
    assert_ne!(run(&mut leader, &spec), first, "the dependent uses the new run's volumes");
}

#[test]
fn colocation_converges_after_random_changes() {
    for seed in 0..15 {
        let mut random = Lcg(seed);
        let mut leader = Leader::new(3);
        let mut spec = spec();
        leader.deploy(&spec);
        leader.settle();
        for step in 0..12 {
            let count = random.below(3) + 1;
            match random.below(6) {
                0 => declared(&mut spec, "vpn").mode = replicas(count),
                1 => declared(&mut spec, "app").mode = replicas(count),
                2 => set_image(&mut spec, "vpn", &format!("app:{step}")),
                3 => set_image(&mut spec, "app", &format!("app:{step}")),
                4 => fail_any(&mut leader, "t_vpn"),
                _ => fail_any(&mut leader, "t_app"),
            }
            leader.deploy(&spec);
            for _ in 0..random.below(4) {
                leader.pass();
                let events = leader.cluster.run_agents();
                leader.control.observe(&leader.cluster.store, &events);
            }
        }
        leader.settle();
        assert_colocated(&leader, &format!("seed {seed}"));
        // An update that hit a failure stays paused until the next update.
        ["vpn", "app"].iter().for_each(|name| set_image(&mut spec, name, "app:last"));
        leader.deploy(&spec);
        leader.settle();
        leader.assert_converged(&format!("seed {seed}"));
        assert_colocated(&leader, &format!("seed {seed}"));
    }
}

#[test]
fn dependent_leaves_node_with_dormant_provider() {
    for (mut spec, other) in [(spec(), "vpn"), (with_volumes(), "data")] {
        let mut leader = Leader::new(3);
        declared(&mut spec, other).mode =
            Some(ServiceMode { mode: Some(Mode::Global(GlobalMode {})) });
        leader.deploy(&spec);
        leader.settle();
        let node = newest(&leader, "t_app.1").node.expect("the task is running");
        let task = newest(&leader, &format!("t_{other}.1"));
        let mut status = task.status.clone();
        (status.container_id, status.lineage) = (task.id.to_string(), task.meta.created_version);
        let events = leader.cluster.apply(vec![Change::Report { task: task.id, status }]);
        leader.control.observe(&leader.cluster.store, &events);
        let placement =
            Placement { constraints: vec![format!("node.id!={node}")], ..Placement::default() };
        declared(&mut spec, other).task.get_or_insert_default().placement = Some(placement);
        leader.deploy(&spec);
        leader.settle();
        assert!(!hosts(&leader, "t_app").0.contains(&node), "{other}");
        let is_kept =
            |leader: &Leader| leader.cluster.store.node_tasks(node).any(|task| task.dormant);
        assert!(is_kept(&leader), "{other}");

        let task = declared(&mut spec, other).task.get_or_insert_default();
        task.container.get_or_insert_default().image = "newer".to_owned();
        leader.deploy(&spec);
        leader.settle();
        assert!(is_kept(&leader), "{other} is updated");
    }
}
