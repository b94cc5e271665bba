//! Tests for global services.

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    GlobalMode, NodeAvailability, NodeState, Placement, RestartCondition, RestartPolicy,
    ServiceCounts, ServiceMode, TaskState, TaskStatus, UpdateState,
};
use shoal_proto::{NodeId, TaskId};

use super::{WEB, newest, reconcile, render_tasks};
use crate::orchestrator::counts;
use crate::rules::revision;
use crate::store::{Change, Meta, Node, Service, Task};
use crate::testing::{Cluster, node, placed, service, spec_of, task_spec_of};

/// Creates a cluster with global service web running on nodes 1 to 3.
fn global_cluster() -> Cluster {
    global_cluster_with(RestartPolicy::default())
}

fn global_cluster_with(restart: RestartPolicy) -> Cluster {
    let mut cluster = Cluster::default();
    (1..=3).for_each(|number| drop(cluster.put(node(number))));
    let mut web = service(1, "web", 1);
    spec_of(&mut web).mode = Some(ServiceMode { mode: Some(Mode::Global(GlobalMode {})) });
    task_spec_of(&mut web).placement = Some(Placement {
        constraints: vec!["node.labels.web!=no".to_owned()],
        ..Placement::default()
    });
    task_spec_of(&mut web).restart = Some(restart);
    cluster.put(web);
    run(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running 2:running 3:running");
    cluster
}

/// Starts every unscheduled task on its pinned node.
fn run(cluster: &mut Cluster) {
    reconcile(cluster);
    let waiting: Vec<Task> = cluster
        .store
        .tasks()
        .filter(|task| task.node.is_none())
        .map(|task| (**task).clone())
        .collect();
    for task in waiting {
        let own = task.pinned_node.expect("the task is pinned to a node").bits();
        cluster.put(placed(task, own, TaskState::Running));
    }
    reconcile(cluster);
}

fn change(cluster: &mut Cluster, number: u128, change: impl FnOnce(&mut Node)) {
    let mut node = (**cluster.store.node(NodeId::from_bits(number)).unwrap()).clone();
    change(&mut node);
    cluster.put(node);
    reconcile(cluster);
}

fn running_and_wanted(cluster: &Cluster) -> (u64, u64) {
    let ServiceCounts { running, desired, .. } =
        counts(&cluster.store, cluster.store.service(WEB).unwrap());
    (running, desired)
}

#[test]
fn each_eligible_node_has_one_stable_slot() {
    let mut cluster = global_cluster();
    change(&mut cluster, 2, |node| node.spec.set_availability(NodeAvailability::Drain));
    assert_eq!(render_tasks(&cluster), "1:running 2:running/remove 3:running");
    let stopped = cluster.store.tasks().find(|task| task.desired == TaskState::Remove).unwrap();
    assert_eq!(stopped.stop_reason, "node is drained");
    cluster.run_agents();
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running 3:running");
    cluster.put(node(4));
    run(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running 2:running 3:running");
    change(&mut cluster, 2, |node| node.spec.set_availability(NodeAvailability::Active));
    run(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running 2:running 3:running 4:running");
    assert_eq!(running_and_wanted(&cluster), (4, 4));
}

#[test]
fn reactivated_node_runs_current_spec_with_retained_storage() {
    let mut cluster = global_cluster();
    let mut first = (**cluster.store.task(newest(&cluster, "web.2")).unwrap()).clone();
    first.status.container_id = first.id.to_string();
    cluster.apply(vec![Change::Report { task: first.id, status: first.status.clone() }]);
    change(&mut cluster, 2, |node| node.spec.set_availability(NodeAvailability::Drain));
    first.status.set_state(TaskState::Shutdown);
    cluster.apply(vec![Change::Report { task: first.id, status: first.status.clone() }]);
    reconcile(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running 2:shutdown/shutdown 3:running");
    // The other slots were updated during the drain.
    let web = (**cluster.store.service(WEB).unwrap()).clone();
    cluster.put(Service { spec_version: 2, ..web });
    for slot in ["web.1", "web.3"] {
        let task = (**cluster.store.task(newest(&cluster, slot)).unwrap()).clone();
        cluster.put(Task { spec_version: 2, ..task });
    }
    change(&mut cluster, 2, |node| node.spec.set_availability(NodeAvailability::Active));
    assert_eq!(render_tasks(&cluster), "1:running 2:shutdown/shutdown 2:new 3:running");
    let next = cluster.store.task(newest(&cluster, "web.2")).unwrap();
    assert_eq!((next.spec_version, next.predecessors[0].task), (2, first.id));
    assert_eq!(cluster.store.service(WEB).unwrap().update.state(), UpdateState::None);
}

#[test]
fn old_storage_is_superseded_on_paused_node_after_update() {
    let mut cluster = global_cluster();
    change(&mut cluster, 2, |node| node.spec.set_availability(NodeAvailability::Pause));
    let new = (**cluster.store.task(newest(&cluster, "web.2")).unwrap()).clone();
    let id = TaskId::from_bits(99);
    cluster.put(Task {
        id,
        spec_version: 0,
        desired: TaskState::Shutdown,
        meta: Meta::default(),
        ..new.clone()
    });
    for (task, lineage, state) in [(id, 1, TaskState::Shutdown), (new.id, 2, TaskState::Running)] {
        let (container_id, state) = (task.to_string(), state.into());
        let status = TaskStatus { container_id, lineage, state, ..TaskStatus::default() };
        cluster.apply(vec![Change::Report { task, status }]);
    }
    reconcile(&mut cluster);
    assert!(cluster.task(99).storage_superseded);
}

#[test]
fn label_change_removes_task() {
    let mut cluster = global_cluster();
    change(&mut cluster, 3, |node| {
        node.spec.labels.insert("web".to_owned(), "no".to_owned());
    });
    assert_eq!(render_tasks(&cluster), "1:running 2:running 3:running/remove");
}

#[test]
fn new_constraint_that_no_node_meets_keeps_the_tasks() {
    let mut cluster = global_cluster();
    let running_slots = |cluster: &Cluster| {
        let tasks = cluster.store.tasks();
        tasks.filter(|task| task.is_live() && task.state() == TaskState::Running).count()
    };

    for constraint in ["node.labels.typo==yes", "node.labels.edge==yes"] {
        let old = (**cluster.store.service(WEB).unwrap()).clone();
        let mut spec = (*old.spec).clone();
        let placement = spec.task.get_or_insert_default().placement.get_or_insert_default();
        placement.constraints = vec![constraint.to_owned()];
        cluster.commit(|store, context, changes| {
            revision::with_spec(store, &old, spec, "updated", context).put(store, context, changes);
        });
        reconcile(&mut cluster);
        assert_eq!(running_slots(&cluster), 3, "{}", render_tasks(&cluster));
        assert_eq!(cluster.store.service(WEB).unwrap().update.state(), UpdateState::Updating);
    }

    // The constraint applies as soon as a node meets it.
    change(&mut cluster, 2, |node| {
        node.spec.labels.insert("edge".to_owned(), "yes".to_owned());
    });
    assert_eq!(running_slots(&cluster), 1, "{}", render_tasks(&cluster));
}

#[test]
fn last_task_is_removed_when_its_node_loses_the_label() {
    let mut cluster = global_cluster();
    for number in 1..=3 {
        change(&mut cluster, number, |node| {
            node.spec.labels.insert("web".to_owned(), "no".to_owned());
        });
    }
    assert_eq!(render_tasks(&cluster), "1:running/remove 2:running/remove 3:running/remove");
}

#[test]
fn a_paused_node_keeps_its_task_and_gets_none() {
    let mut cluster = global_cluster();
    change(&mut cluster, 3, |node| node.spec.set_availability(NodeAvailability::Pause));
    let mut new = node(4);
    new.spec.set_availability(NodeAvailability::Pause);
    cluster.put(new);
    run(&mut cluster);
    assert_eq!(render_tasks(&cluster), "1:running 2:running 3:running");
}

#[test]
fn task_is_unchanged_by_temporary_node_outage() {
    let mut cluster = global_cluster();
    change(&mut cluster, 2, |node| node.status.set_state(NodeState::Down));
    assert_eq!(render_tasks(&cluster), "1:running 2:running 3:running");
    assert_eq!(running_and_wanted(&cluster), (2, 2));
    change(&mut cluster, 2, |node| node.status.set_state(NodeState::Ready));
    assert_eq!(render_tasks(&cluster), "1:running 2:running 3:running");
}

#[test]
fn completed_task_is_not_rerun_after_drain() {
    let mut restart = RestartPolicy::default();
    restart.set_condition(RestartCondition::OnFailure);
    let mut cluster = global_cluster_with(restart);
    let counted = |cluster: &Cluster| {
        let counts = counts(&cluster.store, cluster.store.service(WEB).unwrap());
        (counts.running, counts.desired, counts.completed)
    };
    for slot in ["web.2", "web.3"] {
        cluster.report(newest(&cluster, slot), TaskState::Complete);
    }
    reconcile(&mut cluster);
    let done = "1:running 2:complete 3:complete";
    assert_eq!((render_tasks(&cluster).as_str(), counted(&cluster)), (done, (1, 1, 2)));
    change(&mut cluster, 2, |node| node.spec.set_availability(NodeAvailability::Drain));
    assert_eq!((render_tasks(&cluster).as_str(), counted(&cluster)), (done, (1, 1, 1)));
    change(&mut cluster, 2, |node| node.spec.set_availability(NodeAvailability::Active));
    run(&mut cluster);
    assert_eq!((render_tasks(&cluster).as_str(), counted(&cluster)), (done, (1, 1, 2)));
    // A completion does not carry over to a newer spec.
    change(&mut cluster, 2, |node| node.spec.set_availability(NodeAvailability::Drain));
    let web = (**cluster.store.service(WEB).unwrap()).clone();
    cluster.put(Service { spec_version: web.spec_version + 1, ..web });
    reconcile(&mut cluster);
    assert!(!render_tasks(&cluster).contains("2:"), "{}", render_tasks(&cluster));
}
