//! The alert of a service resolves after a healthy minute.

use shoal_proto::v1;

use super::outages::{unplaced, web};
use super::*;
use crate::testing::task_spec_of;

fn unhealthy(task: &mut Task) {
    task.status.set_health(Health::Unhealthy);
}

impl Fixture {
    /// Returns the label that clients show for the service.
    fn label(&self) -> String {
        let store = &self.cluster.store;
        crate::view::ServiceHealth::of(store, store.service(web().id).unwrap()).verdict.label
    }

    /// Deploys another spec, whose only task is in `state`. Returns the new service.
    fn replace_tasks(&mut self, state: TaskState) -> Service {
        let old: Vec<TaskId> = self.cluster.store.tasks().map(|task| task.id).collect();
        for id in old {
            self.cluster.delete(Key::Task(id));
        }
        let updated = Service { spec_version: web().spec_version + 1, ..web() };
        self.set_node(1, NodeState::Ready);
        self.set_task(9, &updated, state, |_| ());
        updated
    }
}

#[test]
fn alert_outlasts_a_deploy_until_the_new_task_is_healthy_for_a_minute() {
    type Cause = fn(&mut Fixture);
    let cases: [(&str, Cause); 6] = [
        ("crash_loop", |fixture| {
            (1..=3).for_each(|number| fixture.set_task(number, &web(), TaskState::Failed, |_| ()));
        }),
        ("service_unhealthy", |fixture| fixture.set_task(1, &web(), TaskState::Running, unhealthy)),
        ("service_down", |fixture| {
            fixture.set_task(1, &web(), TaskState::Starting, |task| task.failures = 1);
        }),
        ("oom_kill", |fixture| {
            fixture.set_task(1, &web(), TaskState::Failed, |task| task.status.oom_killed = true);
            fixture.set_task(2, &web(), TaskState::Running, |_| ());
        }),
        ("route_failing", |fixture| {
            fixture.set_task(1, &web(), TaskState::Running, |_| ());
            fixture.fail_writes(true);
        }),
        ("deploy_failed", |fixture| {
            let mut paused = web();
            paused.update.set_state(UpdateState::Paused);
            fixture.set_task(1, &paused, TaskState::Running, |_| ());
        }),
    ];
    for (condition, cause) in cases {
        let mut fixture = Fixture::upgraded();
        cause(&mut fixture);
        assert_eq!(fixture.during(100), [condition]);
        assert_ne!(fixture.label(), "recovering", "{condition}");

        let updated = fixture.replace_tasks(TaskState::Starting);
        assert_eq!(fixture.after(120), [condition]);
        fixture.set_task(9, &updated, TaskState::Running, |_| ());
        assert_eq!(fixture.after(59), [condition]);
        assert_eq!(fixture.label(), "recovering", "{condition}");
        assert_eq!(fixture.after(1), NONE, "{condition}");
        assert_eq!(fixture.label(), "running", "{condition}");
    }
}

#[test]
fn crash_loop_is_not_recovering_just_because_its_next_task_runs() {
    let mut fixture = Fixture::upgraded();
    (1..=3).for_each(|number| fixture.set_task(number, &web(), TaskState::Failed, |_| ()));
    assert_eq!(fixture.during(100), ["crash_loop"]);

    fixture.set_task(4, &web(), TaskState::Running, |task| task.failures = 1);
    assert_eq!(fixture.after(59), ["crash_loop"]);
    assert_eq!(fixture.label(), "crash loop");
    assert_eq!(fixture.after(1), NONE);
}

#[test]
fn next_deploy_does_not_revive_the_crash_loop_of_a_rolled_back_one() {
    let mut fixture = Fixture::upgraded();
    let version = |spec_version| Service { spec_version, last_spec_version: 3, ..web() };
    fixture.set_task(1, &version(1), TaskState::Running, |_| ());
    for number in 2..=4 {
        let retire = |task: &mut Task| task.desired = TaskState::Shutdown;
        fixture.set_task(number, &version(2), TaskState::Failed, retire);
    }
    fixture.cluster.put(version(1));
    assert_eq!(fixture.during(100), NONE);

    fixture.cluster.put(version(3));

    assert_eq!(fixture.during(100), NONE);
}

#[test]
fn server_that_exits_with_code_0_is_not_recovering() {
    let (mut fixture, mut server) = (Fixture::upgraded(), web());
    task_spec_of(&mut server)
        .restart
        .get_or_insert_default()
        .set_condition(v1::RestartCondition::None);
    fixture.set_task(1, &server, TaskState::Complete, |task| task.status.run_seconds = 600);
    assert_eq!(fixture.during(100), ["service_unhealthy"]);
    assert_eq!(fixture.label(), "unhealthy");
}

#[test]
fn task_that_passes_its_health_check_again_needs_a_healthy_minute() {
    let mut fixture = Fixture::upgraded();
    fixture.set_task(1, &web(), TaskState::Running, unhealthy);
    assert_eq!(fixture.during(300), ["service_unhealthy"]);

    let mut status = fixture.cluster.task(1).status.clone();
    status.set_health(Health::Healthy);
    let task = TaskId::from_bits(1);
    fixture.cluster.apply(vec![crate::store::Change::Report { task, status }]);
    assert_eq!(fixture.after(59), ["service_unhealthy"]);
    assert_eq!(fixture.after(1), NONE);
}

#[test]
fn unschedulable_service_recovers_only_once_its_new_task_has_a_node() {
    let mut fixture = Fixture::upgraded();
    fixture.set_task(1, &web(), TaskState::Pending, unplaced);
    assert_eq!(fixture.during(15), ["service_unschedulable"]);

    let updated = fixture.replace_tasks(TaskState::Pending);
    assert_eq!(fixture.after(1), ["service_unschedulable"]);
    fixture.set_task(9, &updated, TaskState::Assigned, |_| ());
    assert_eq!(fixture.after(1), NONE);
}
