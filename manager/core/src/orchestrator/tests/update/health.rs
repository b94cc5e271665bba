//! Updates and restarts under Compose semantics, where unhealthy tasks keep running.

use shoal_proto::v1::{
    Canary, Health, TaskState, TaskStatus, UpdateConfig, UpdateFailureAction, UpdateOrder,
};

use super::{Script, config};
use crate::store::Change;

/// Changes the status of the newest task in slot 1.
fn report(script: &mut Script, edit: impl FnOnce(&mut TaskStatus)) {
    let in_slot = script.cluster.store.tasks().filter(|task| task.slot.0 == 1);
    let task = in_slot.max_by_key(|task| task.order()).unwrap().id;
    let mut status = script.cluster.store.task(task).unwrap().status.clone();
    status.container_id = task.to_string();
    edit(&mut status);
    script.cluster.apply(vec![Change::Report { task, status }]);
    script.reconcile();
}

fn unhealthy(status: &mut TaskStatus) {
    status.set_state(TaskState::Running);
    status.set_health(Health::Unhealthy);
    status.message = "unhealthy".to_owned();
}

#[test]
fn update_without_a_pace_monitors_two_healthy_tasks_after_the_first() {
    for (update, expected) in [
        (UpdateConfig::default(), "1:2 2:2 3:2 4:1, updating"),
        (config(), "1:2 2:2 3:1 4:1, updating"),
    ] {
        let mut script = Script::new(4, update);
        script.deploy("new");
        script.run_agents();
        script.assert_state("1:2 2:1 3:1 4:1, updating");

        script.wait(5);
        script.run_agents();
        script.assert_state(expected);
    }
}

#[test]
fn unhealthy_task_outside_an_update_changes_nothing() {
    let mut script = Script::new(1, config());
    report(&mut script, unhealthy);
    script.wait(3600);
    script.assert_state("1:1, none");
}

#[test]
fn unhealthy_task_is_not_counted_as_running() {
    let mut script = Script::new(2, config());
    report(&mut script, unhealthy);
    let store = &script.cluster.store;
    let counts = crate::orchestrator::counts(store, store.services().next().unwrap());
    assert_eq!((counts.running, counts.desired), (1, 2));
}

#[test]
fn deadline_of_a_canary_starts_when_it_turns_unhealthy() {
    let canary = Some(Canary { replicas: 1, duration: None });
    let mut script = Script::new(2, UpdateConfig { canary, ..config() });
    script.deploy("new");
    script.run_agents();
    script.wait(5);
    script.wait(3600);

    report(&mut script, unhealthy);
    script.wait(599);
    script.assert_state("1:2 2:1, updating");
    script.wait(1);
    script.assert_state("1:2 2:1, paused (web.1: unhealthy: did not become healthy within 600 s)");
}

#[test]
fn update_waits_for_unhealthy_task_to_recover() {
    let mut script = Script::new(2, config());
    script.deploy("new");
    script.run_agents();
    report(&mut script, unhealthy);
    script.wait(60);
    script.assert_state("1:2 2:1, updating");
    report(&mut script, |status| status.set_health(Health::Healthy));
    script.assert_state("1:2 2:1, updating");
    script.wait(5);
    script.assert_state("1:2 2:1 2:2 new, updating");
}

#[test]
fn start_first_keeps_old_task_and_rolls_back_at_the_deadline() {
    let mut update = UpdateConfig { order: UpdateOrder::StartFirst.into(), ..config() };
    update.set_failure_action(UpdateFailureAction::Rollback);
    let mut script = Script::new(1, update);
    script.deploy("new");
    super::place(&mut script.cluster);
    report(&mut script, unhealthy);
    script.wait(60);
    script.assert_state("1:1 1:2, updating");
    script.wait(600);
    script.run_agents();
    script.assert_state("1:1, rolled back (web.1: unhealthy: did not become healthy within 600 s)");
}

#[test]
fn startup_failure_is_repeated_only_if_the_spec_has_started_before() {
    for (failures, is_restarted) in [(&[true][..], false), (&[false, true, true], true)] {
        let mut script = Script::new(1, config());
        let mut spec = (*script.service().spec).clone();
        let policy = spec.task.get_or_insert_default().restart.get_or_insert_default();
        policy.require_successful_start = true;
        script.change(spec);
        for during_startup in failures {
            script.run_agents();
            report(&mut script, |status| {
                status.set_state(TaskState::Failed);
                status.failed_during_startup = *during_startup;
            });
        }
        assert_eq!(script.cluster.store.tasks().any(|task| task.is_live()), is_restarted);
    }
}
