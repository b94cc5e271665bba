//! Tests that a lost task and its replacement never both run after the task's node has returned.

use shoal_proto::v1::{UpdateConfig, UpdateFailureAction, UpdateState};

use super::*;

fn set_node_state(leader: &mut Leader, state: NodeState) {
    let mut node = node(1);
    node.status.set_state(state);
    let events = leader.cluster.put(node);
    leader.control.observe(&leader.cluster.store, &events);
}

/// Returns a cluster whose only node is down, so that the replacement of its task is unscheduled,
/// and the stack with a new image.
fn with_lost_task() -> (Leader, StackSpec) {
    let (mut leader, mut spec) = (Leader::new(1), stack_spec("app", &["web"]));
    let failure_action = UpdateFailureAction::Rollback.into();
    let web = declared(&mut spec, "web");
    web.mode = replicas(1);
    web.update = Some(UpdateConfig { failure_action, ..UpdateConfig::default() });
    leader.deploy(&spec);
    leader.settle();
    set_node_state(&mut leader, NodeState::Down);
    while leader.pass().0 {}
    set_image(&mut spec, "web", "app:2");
    (leader, spec)
}

#[track_caller]
fn assert_slot_keeps_one_task(leader: &mut Leader) {
    set_node_state(leader, NodeState::Ready);
    while leader.pass().0 {
        let assigned = leader.cluster.store.tasks().filter(|task| task.node.is_some());
        assert_eq!(assigned.filter(|task| task.desired == TaskState::Running).count(), 1);
    }
    leader.settle();
    leader.assert_converged("after the node's return");
}

#[test]
fn node_returns_as_an_update_begins() {
    let (mut leader, spec) = with_lost_task();
    leader.deploy(&spec);
    assert_slot_keeps_one_task(&mut leader);
}

#[test]
fn node_returns_as_a_rollback_begins() {
    let (mut leader, spec) = with_lost_task();
    leader.deploy(&spec);
    while leader.pass().0 {}
    // The update misses its progress deadline.
    leader.cluster.now += Duration::from_secs(3600);
    assert_slot_keeps_one_task(&mut leader);
    let web = leader.cluster.store.service_by_name("app_web").unwrap();
    assert_eq!(web.update.state(), UpdateState::RolledBack);
}

#[test]
fn lost_task_is_shut_down_with_the_assignment_even_if_the_batch_is_full() {
    let (mut leader, _) = with_lost_task();
    let events = leader.cluster.put(node(2));
    leader.control.observe(&leader.cluster.store, &events);
    leader.control.batch_limit = 1;
    leader.pass();
    let released = leader.cluster.store.tasks().filter(|task| task.desired == TaskState::Running);
    assert_eq!(Vec::from_iter(released.map(|task| task.node)), [Some(node(2).id)]);
}
