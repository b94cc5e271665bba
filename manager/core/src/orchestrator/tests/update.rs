//! Rolling update tests. Expectations list the non-terminal tasks of service web as `SLOT:VERSION`,
//! with the state unless it is running, followed by the update status.

mod deadlines;
mod full_disk;
mod health;
mod ports;
mod properties;
mod traffic;

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{
    NodeState, RestartCondition, RestartPolicy, ServiceSpec, TaskState, UpdateConfig,
    UpdateFailureAction, UpdateOrder, UpdateState,
};
use shoal_proto::{ProtoDuration, TaskId};

use super::{LeaderState, WEB, newest, place, reconcile_with};
use crate::rules::revision;
use crate::store::{Service, Task};
use crate::testing::{Cluster, Lcg, node, port, service_spec};

fn seconds(seconds: u64) -> Option<ProtoDuration> {
    Some(proto_duration(Duration::from_secs(seconds)))
}

fn config() -> UpdateConfig {
    UpdateConfig { monitor: seconds(5), ..UpdateConfig::default() }
}

fn create(cluster: &mut Cluster, spec: ServiceSpec) {
    cluster.commit(|store, context, changes| {
        revision::initial(WEB, spec, None, "web", context).put(store, context, changes);
    });
}

struct Script {
    cluster: Cluster,
    memory: LeaderState,
}

impl Script {
    /// Creates a service with `replicas` running tasks.
    fn new(replicas: u64, config: UpdateConfig) -> Self {
        let rollback = UpdateConfig { parallelism: Some(0), ..self::config() };
        Self::with_rollback(replicas, config, rollback)
    }

    fn with_rollback(replicas: u64, update: UpdateConfig, rollback: UpdateConfig) -> Self {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        let mut spec = service_spec("web", replicas);
        spec.update = Some(update);
        spec.rollback = Some(rollback);
        create(&mut cluster, spec);
        let mut script = Self { cluster, memory: LeaderState::default() };
        script.run_agents();
        script.wait(60);
        script
    }

    fn service(&self) -> Service {
        (**self.cluster.store.service(WEB).expect("the service exists")).clone()
    }

    fn reconcile(&mut self) {
        reconcile_with(&mut self.cluster, &mut self.memory);
    }

    fn wait(&mut self, seconds: u64) {
        self.cluster.now += Duration::from_secs(seconds);
        self.reconcile();
    }

    /// Updates the service's spec.
    fn change(&mut self, spec: ServiceSpec) {
        let old = self.service();
        self.cluster.commit(|store, context, changes| {
            revision::with_spec(store, &old, spec, "updated", context).put(store, context, changes);
        });
        self.reconcile();
    }

    /// Updates the service's image.
    fn deploy(&mut self, image: &str) {
        let old = self.service();
        let mut spec = (*old.spec).clone();
        let task = spec.task.get_or_insert_default();
        task.container.get_or_insert_default().image = image.to_owned();
        self.cluster.now += Duration::from_secs(1);
        self.change(spec);
    }

    /// Runs the orchestrator and agents until they are idle, without advancing time.
    fn run_agents(&mut self) {
        for _ in 0..30 {
            self.reconcile();
            place(&mut self.cluster);
            if self.cluster.run_agents().is_empty() {
                break;
            }
        }
        self.reconcile();
    }

    /// Terminates the slot's newest task with `state` and an error, then reconciles.
    fn fail(&mut self, slot: &str, state: TaskState) {
        place(&mut self.cluster);
        let id = newest(&self.cluster, slot);
        let mut status = self.cluster.store.task(id).unwrap().status.clone();
        status.set_state(state);
        status.error = "exit code 1".to_owned();
        status.since = Some(shoal_proto::api::time::timestamp(self.cluster.now));
        self.cluster.apply(vec![crate::store::Change::Report { task: id, status }]);
        self.reconcile();
    }

    fn line(&self) -> String {
        let mut tasks: Vec<&Arc<Task>> =
            self.cluster.store.tasks().filter(|task| !task.state().is_terminal()).collect();
        tasks.sort_by_key(|task| (task.slot, task.spec_version, task.id));
        let tasks = tasks.into_iter().map(|task| {
            let state = match task.state() {
                TaskState::Running if task.desired > TaskState::Running => " stopping".to_owned(),
                TaskState::Running => String::new(),
                state => format!(" {state}"),
            };
            format!("{}:{}{state}", task.slot, task.spec_version)
        });
        let update = self.service().update;
        let message = match update.message.as_str() {
            "" => String::new(),
            message => format!(" ({message})"),
        };
        format!("{}, {}{message}", tasks.collect::<Vec<_>>().join(" "), update.state())
    }

    #[track_caller]
    fn assert_state(&self, expected: &str) {
        assert_eq!(self.line(), expected);
    }
}

#[test]
fn rollback_is_blocked_by_port_conflict() {
    let action = UpdateFailureAction::Rollback.into();
    let mut script = Script::new(1, UpdateConfig { failure_action: action, ..config() });
    let mut spec = (*script.service().spec).clone();
    spec.ports = vec![port(8080)];
    script.change(spec.clone());
    script.run_agents();
    script.wait(60);
    spec.ports = vec![port(8081)];
    spec.task.as_mut().unwrap().container.as_mut().unwrap().image = "app:bad".to_owned();
    script.change(spec);
    let mut other = service_spec("other", 0);
    other.ports = vec![port(8080)];
    let id = shoal_proto::ServiceId::from_bits(77);
    script.cluster.commit(|store, context, changes| {
        revision::initial(id, other, None, "created", context).put(store, context, changes);
    });
    script.fail("web.1", TaskState::Rejected);
    script.wait(1);
    let update = script.service().update;
    assert_eq!(update.state(), UpdateState::Paused, "{update:?}");
    assert!(update.message.contains("port 8080 is now used by service other"), "{update:?}");
}

#[test]
fn rollback_is_blocked_by_http_ingress() {
    let action = UpdateFailureAction::Rollback.into();
    let mut script = Script::new(1, UpdateConfig { failure_action: action, ..config() });
    let mut spec = (*script.service().spec).clone();
    spec.ports = vec![port(443)];
    script.change(spec.clone());
    spec.ports.clear();
    spec.task.as_mut().unwrap().container.as_mut().unwrap().image = "app:bad".to_owned();
    script.change(spec);
    let mut other = service_spec("other", 0);
    let (host, path) = ("shop.test".to_owned(), "/".to_owned());
    other.routes = vec![shoal_proto::v1::HttpRoute { host, path, ..Default::default() }];
    let id = shoal_proto::ServiceId::from_bits(77);
    script.cluster.commit(|store, context, changes| {
        revision::initial(id, other, None, "created", context).put(store, context, changes);
    });
    script.fail("web.1", TaskState::Rejected);
    script.wait(1);
    let update = script.service().update;
    assert!(update.message.contains("port 443 is now used by the HTTP ingress"), "{update:?}");
}

#[test]
fn rollback_is_blocked_by_a_missing_image() {
    let action = UpdateFailureAction::Rollback.into();
    let mut script = Script::new(1, UpdateConfig { failure_action: action, ..config() });
    script.deploy("app:bad");
    let earlier = revision::rollback_target(&script.cluster.store, &script.service()).unwrap().id;
    script.memory.without_image.insert(earlier);

    script.fail("web.1", TaskState::Rejected);
    script.wait(1);
    let update = script.service().update;
    assert_eq!(update.state(), UpdateState::Paused, "{update:?}");
    assert!(update.message.contains("no reachable node has the earlier image"), "{update:?}");
}

#[test]
fn rollback_is_blocked_by_container_name_conflict() {
    let action = UpdateFailureAction::Rollback.into();
    let mut script = Script::new(1, UpdateConfig { failure_action: action, ..config() });
    let named = |mut spec: ServiceSpec, name: &str, image: &str| {
        let container = spec.task.get_or_insert_default().container.get_or_insert_default();
        (container.name, container.image) = (name.to_owned(), image.to_owned());
        spec
    };
    let spec = (*script.service().spec).clone();
    script.change(named(spec.clone(), "db", "app:1"));
    script.run_agents();
    script.wait(60);
    script.change(named(spec, "db2", "app:bad"));
    let other = named(service_spec("other", 0), "db", "app:1");
    let id = shoal_proto::ServiceId::from_bits(77);
    script.cluster.commit(|store, context, changes| {
        revision::initial(id, other, None, "created", context).put(store, context, changes);
    });
    script.fail("web.1", TaskState::Rejected);
    script.wait(1);
    let update = script.service().update;
    assert_eq!(update.state(), UpdateState::Paused, "{update:?}");
    assert!(
        update.message.contains("container name db is now used by service other"),
        "{update:?}"
    );
}

#[test]
fn rollback_skips_revisions_that_never_worked() {
    let mut script = Script::new(1, config());
    for image in ["app:2", "app:3"] {
        script.deploy(image);
        script.fail("web.1", TaskState::Rejected);
        assert_eq!(script.service().update.state(), UpdateState::Paused);
        let mut spec = (*script.service().spec).clone();
        spec.labels.insert("of".to_owned(), image.to_owned());
        script.change(spec);
    }
    let mut spec = (*script.service().spec).clone();
    let action = UpdateFailureAction::Rollback.into();
    spec.update = Some(UpdateConfig { failure_action: action, ..config() });
    spec.task.get_or_insert_default().container.get_or_insert_default().image = "app:4".to_owned();
    script.cluster.now += Duration::from_secs(1);
    script.change(spec);
    script.fail("web.1", TaskState::Rejected);
    script.run_agents();
    let service = script.service();
    assert_eq!(service.spec_version, 1, "{}", script.line());
    assert_eq!(service.task_spec().container.as_ref().unwrap().image, "app:1");
}

#[test]
fn rolls_back_to_revision_that_worked_but_now_fails() {
    let action = UpdateFailureAction::Rollback.into();
    let mut script = Script::new(1, UpdateConfig { failure_action: action, ..config() });
    script.deploy("app:2");
    script.run_agents();
    script.wait(60);
    assert_eq!(script.service().update.state(), UpdateState::Completed);
    // An external outage breaks both the current and the next spec.
    script.fail("web.1", TaskState::Failed);
    script.deploy("app:3");
    script.run_agents();
    script.fail("web.1", TaskState::Failed);
    script.run_agents();
    let task = script.service().task_spec();
    assert_eq!(task.container.as_ref().unwrap().image, "app:2", "{}", script.line());
}

#[test]
fn first_update_rolls_back_to_failing_initial_revision() {
    let action = UpdateFailureAction::Rollback.into();
    let mut script = Script::new(1, UpdateConfig { failure_action: action, ..config() });
    // An external outage breaks both the current and the next spec.
    script.fail("web.1", TaskState::Failed);
    script.deploy("app:2");
    script.run_agents();
    script.fail("web.1", TaskState::Failed);
    script.run_agents();
    let service = script.service();
    assert_eq!(service.update.state(), UpdateState::RollingBack, "{}", script.line());
    assert_eq!(service.task_spec().container.as_ref().unwrap().image, "app:1");
    // The outage ends.
    script.wait(5);
    script.run_agents();
    script.wait(5);
    assert_eq!(script.service().update.state(), UpdateState::RolledBack, "{}", script.line());
}

#[test]
fn next_slot_updates_after_monitor_period() {
    let mut script = Script::new(3, config());
    script.assert_state("1:1 2:1 3:1, none");
    script.deploy("app:2");
    script.assert_state("1:1 1:2 new 2:1 3:1, updating");
    script.run_agents();
    script.assert_state("1:2 2:1 3:1, updating");
    script.wait(4);
    script.run_agents();
    script.assert_state("1:2 2:1 3:1, updating");
    script.wait(1);
    script.run_agents();
    script.assert_state("1:2 2:2 3:1, updating");
    script.wait(5);
    script.run_agents();
    script.wait(4);
    script.assert_state("1:2 2:2 3:2, updating");
    script.wait(1);
    script.assert_state("1:2 2:2 3:2, completed");
}

#[test]
fn respects_parallelism() {
    let parallel = |parallelism| UpdateConfig { parallelism: Some(parallelism), ..config() };
    let mut script = Script::new(5, parallel(2));
    script.deploy("app:2");
    script.run_agents();
    script.assert_state("1:2 2:2 3:1 4:1 5:1, updating");
    script.wait(5);
    script.run_agents();
    script.assert_state("1:2 2:2 3:2 4:2 5:1, updating");

    let mut script = Script::new(3, parallel(0));
    script.deploy("app:2");
    script.run_agents();
    script.assert_state("1:2 2:2 3:2, updating");
}

#[test]
fn respects_delay_longer_than_monitor_period() {
    let mut script = Script::new(2, UpdateConfig { delay: seconds(20), ..config() });
    script.deploy("app:2");
    script.run_agents();
    script.wait(19);
    script.run_agents();
    script.assert_state("1:2 2:1, updating");
    script.wait(1);
    script.run_agents();
    script.assert_state("1:2 2:2, updating");
    // The last slot only waits for the monitor period.
    script.wait(5);
    script.assert_state("1:2 2:2, completed");
}

#[test]
fn leader_publishes_the_end_of_the_delay() {
    let mut script = Script::new(2, UpdateConfig { delay: seconds(3600), ..config() });
    let time_left = |script: &Script| {
        let at = shoal_proto::api::time::system_time(&script.service().update.next_start_at?);
        Some(at.duration_since(script.cluster.now).unwrap().as_secs())
    };
    script.deploy("app:2");
    script.run_agents();
    script.wait(60);
    assert_eq!(time_left(&script), Some(3540));

    let version = script.cluster.store.version();
    script.wait(60);
    assert_eq!(script.cluster.store.version(), version, "waiting causes no write");

    // A new leader starts the delay again.
    script.memory = LeaderState::default();
    script.reconcile();
    script.wait(60);
    assert_eq!(time_left(&script), Some(3540));

    script.wait(3540);
    assert_eq!(time_left(&script), None);
}

#[test]
fn start_first_runs_the_new_task_before_the_old_one_stops() {
    let order = UpdateOrder::StartFirst.into();
    let mut script = Script::new(2, UpdateConfig { order, ..config() });
    script.deploy("app:2");
    script.assert_state("1:1 1:2 new 2:1, updating");
    place(&mut script.cluster);
    let id = newest(&script.cluster, "web.1");
    assert_eq!(script.cluster.store.task(id).unwrap().desired, TaskState::Running);
    script.cluster.report(id, TaskState::Starting);
    script.reconcile();
    script.assert_state("1:1 1:2 starting 2:1, updating");
    script.cluster.report(id, TaskState::Running);
    script.reconcile();
    script.assert_state("1:1 stopping 1:2 2:1, updating");
    script.run_agents();
    script.assert_state("1:2 2:1, updating");
}

#[test]
fn failure_pauses_update_and_keeps_old_spec() {
    let mut script = Script::new(3, config());
    script.deploy("app:2");
    script.fail("web.1", TaskState::Rejected);
    let paused = "paused (web.1: exit code 1)";
    script.assert_state(&format!("1:1 1:2 new 2:1 3:1, {paused}"));
    // A failed old-spec task is replaced using the old spec.
    script.fail("web.2", TaskState::Failed);
    script.assert_state(&format!("1:1 1:2 assigned 2:1 new 3:1, {paused}"));
    script.run_agents();
    // The retried task eventually runs.
    script.assert_state(&format!("1:2 2:1 3:1, {paused}"));
    let resumed = {
        let old = script.service();
        script.cluster.now += Duration::from_secs(1);
        script.cluster.with(|_, context| revision::resumed(&old, context))
    };
    script.cluster.put(resumed);
    script.run_agents();
    // The retried task has run for one second of its monitor period.
    script.assert_state("1:2 2:1 3:1, updating");
    script.wait(4);
    script.run_agents();
    script.assert_state("1:2 2:2 3:1, updating");
}

impl Script {
    /// Terminates the only non-terminal task of `spec_version`.
    fn end(&mut self, spec_version: u64, state: TaskState) {
        place(&mut self.cluster);
        let tasks = self.cluster.store.tasks().filter(|task| !task.state().is_terminal());
        let own = tasks.filter(|task| task.spec_version == spec_version);
        let own: Vec<TaskId> = own.map(|task| task.id).collect();
        assert_eq!(own.len(), 1, "{}", self.line());
        self.cluster.report(own[0], state);
        self.reconcile();
    }

    /// Advances only the tasks of `spec_version` to their desired state.
    fn run_agents_for(&mut self, spec_version: u64) {
        place(&mut self.cluster);
        let tasks: Vec<Arc<Task>> = self.cluster.store.tasks().cloned().collect();
        for task in tasks.iter().filter(|task| task.is_live()) {
            if task.spec_version == spec_version {
                self.cluster.report(task.id, task.desired);
            }
        }
        self.reconcile();
    }
}

#[test]
fn old_spec_is_restarted_until_new_spec_succeeds() {
    use UpdateFailureAction::{Continue, Pause};
    use UpdateOrder::{StartFirst, StopFirst};
    for (action, order) in [(Pause, StopFirst), (Continue, StopFirst), (Pause, StartFirst)] {
        let (failure_action, order) = (action.into(), order.into());
        let mut script = Script::new(1, UpdateConfig { failure_action, order, ..config() });
        // The new image cannot be pulled.
        script.deploy("ap:2");
        for _ in 0..3 {
            script.end(2, TaskState::Rejected);
            script.end(1, TaskState::Failed);
            script.run_agents_for(1);
            let line = script.line();
            assert!(
                line.starts_with("1:1 1:2"),
                "the old spec should run while the new spec is retried: {line}"
            );
            script.wait(20);
        }
        // The image becomes available.
        script.run_agents();
        script.wait(5);
        let line = script.line();
        assert!(line.starts_with("1:2, "), "{line}");
    }
}

#[test]
fn old_spec_is_restarted_after_several_failed_specs() {
    let mut script = Script::new(1, config());
    for (image, spec_version) in [("ap:2", 2), ("ap:3", 3)] {
        script.deploy(image);
        script.end(spec_version, TaskState::Rejected);
        script.run_agents_for(1);
    }
    let tasks: Vec<Arc<Task>> = script.cluster.store.tasks().cloned().collect();
    for task in tasks.iter().filter(|task| task.spec_version == 2 && !task.state().is_terminal()) {
        script.cluster.report(task.id, TaskState::Shutdown);
    }
    script.end(1, TaskState::Failed);
    script.run_agents_for(1);
    let line = script.line();
    assert!(line.starts_with("1:1 1:3"), "{line}");
}

#[test]
fn old_task_leaves_drained_node_during_stalled_update() {
    let mut script = Script::new(1, config());
    let old = newest(&script.cluster, "web.1");
    script.deploy("ap:2");
    let mut drained = node(1);
    drained.spec.set_availability(shoal_proto::v1::NodeAvailability::Drain);
    script.cluster.put(drained);
    script.reconcile();
    assert_eq!(script.cluster.task(old.bits()).desired, TaskState::Shutdown);
    script.cluster.report(old, TaskState::Shutdown);
    script.reconcile();
    let mut tasks = script.cluster.store.tasks();
    let is_old_spec =
        |task: &Arc<Task>| task.spec_version == 1 && task.desired == TaskState::Running;
    assert!(tasks.any(is_old_spec), "{}", script.line());
}

#[test]
fn new_spec_inherits_storage_of_latest_task() {
    let mut script = Script::new(1, config());
    script.deploy("app:2");
    script.end(1, TaskState::Failed);
    script.run_agents_for(1);
    let id = newest(&script.cluster, "web.1");
    let mut status = script.cluster.store.task(id).unwrap().status.clone();
    status.container_id = id.to_string();
    script.cluster.apply(vec![crate::store::Change::Report { task: id, status }]);
    script.assert_state("1:1 1:2 assigned, updating");
    script.run_agents();
    script.assert_state("1:2, updating");
    let running = script.cluster.task(newest(&script.cluster, "web.1").bits());
    assert!(
        running.predecessors.iter().any(|predecessor| predecessor.task == id),
        "{:?}",
        running.predecessors
    );
}

#[test]
fn start_first_marks_running_predecessor() {
    let order = UpdateOrder::StartFirst.into();
    let mut script = Script::new(1, UpdateConfig { order, ..config() });
    let old = newest(&script.cluster, "web.1");
    let mut status = script.cluster.store.task(old).unwrap().status.clone();
    status.container_id = old.to_string();
    script.cluster.apply(vec![crate::store::Change::Report { task: old, status }]);
    script.deploy("app:2");
    let new = script.cluster.store.tasks().find(|task| task.spec_version == 2).unwrap();
    assert!(matches!(new.predecessors[..], [only] if only.task == old && only.start_first));
}

#[test]
fn failure_rolls_back_and_keeps_old_tasks() {
    let failure_action = UpdateFailureAction::Rollback.into();
    let mut script = Script::new(3, UpdateConfig { failure_action, ..config() });
    script.deploy("app:2");
    script.run_agents();
    script.wait(5);
    script.run_agents();
    script.assert_state("1:2 2:2 3:1, updating");
    let untouched = newest(&script.cluster, "web.3");
    script.fail("web.2", TaskState::Failed);
    let reason = "(web.2: exit code 1)";
    script.run_agents();
    script.assert_state(&format!("1:1 2:1 3:1, rolling back {reason}"));
    script.wait(5);
    script.assert_state(&format!("1:1 2:1 3:1, rolled back {reason}"));
    assert_eq!(newest(&script.cluster, "web.3"), untouched);
    let revisions = script.cluster.store.revisions(WEB);
    let origins = revisions.map(|revision| (revision.id.number, revision.origin.as_str()));
    let origins: Vec<_> = origins.collect();
    assert_eq!(origins, [(1, "created"), (2, "updated"), (3, "rolled back to revision 1")]);
    // Spec versions are not reused.
    script.deploy("app:3");
    script.run_agents();
    script.assert_state("1:3 2:1 3:1, updating");
}

#[test]
fn tolerates_failures_up_to_ratio() {
    let ratio = UpdateConfig { max_failure_ratio: 0.25, ..config() };
    let mut script = Script::new(4, ratio);
    script.deploy("app:2");
    script.fail("web.1", TaskState::Rejected);
    script.assert_state("1:1 1:2 new 2:1 2:2 new 3:1 4:1, updating");
    script.fail("web.2", TaskState::Rejected);
    assert_eq!(script.service().update.state(), UpdateState::Paused, "two of four");
    assert_eq!(script.service().update.message, "web.1: exit code 1 (2 of 4 tasks failed)");
}

#[test]
fn continue_action_ignores_failures() {
    let failure_action = UpdateFailureAction::Continue.into();
    let mut script = Script::new(2, UpdateConfig { failure_action, ..config() });
    script.deploy("app:2");
    script.run_agents();
    script.fail("web.1", TaskState::Failed);
    // The slot counts as updating until its second attempt passes the monitor period.
    script.assert_state("1:2 new 2:1, updating");
    script.run_agents();
    script.wait(4);
    script.run_agents();
    script.assert_state("1:2 2:1, updating");
    script.wait(1);
    script.run_agents();
    script.assert_state("1:2 2:2, updating");
    script.wait(5);
    script.assert_state("1:2 2:2, completed");
}

#[test]
fn failing_slot_is_skipped_at_deadline() {
    let mut config = UpdateConfig { progress_deadline: seconds(30), ..config() };
    config.set_failure_action(UpdateFailureAction::Continue);
    let mut script = Script::new(2, config);
    script.deploy("app:2");
    script.run_agents();
    script.fail("web.1", TaskState::Failed);
    script.wait(15);
    script.fail("web.1", TaskState::Failed);
    script.wait(14);
    script.assert_state("1:2 new 2:1, updating");
    script.wait(1);
    script.assert_state("1:2 new 2:1 2:2 new, updating");
}

#[test]
fn rejected_slot_waits_for_budget_before_takeover() {
    let failure_action = UpdateFailureAction::Continue.into();
    let mut script = Script::new(3, UpdateConfig { failure_action, ..config() });
    script.deploy("app:2");
    script.fail("web.1", TaskState::Rejected);
    script.assert_state("1:1 1:2 new 2:1 2:2 new 3:1, updating");
    script.run_agents();
    script.assert_state("1:1 1:2 ready 2:2 3:1, updating");
    script.wait(5);
    script.assert_state("1:1 stopping 1:2 ready 2:2 3:1, updating");
    script.run_agents();
    script.assert_state("1:2 2:2 3:1, updating");
    script.wait(5);
    script.run_agents();
    script.assert_state("1:2 2:2 3:2, updating");
}

#[test]
fn stalled_update_pauses_at_deadline_with_task_status() {
    let mut script = Script::new(2, UpdateConfig { progress_deadline: seconds(30), ..config() });
    script.deploy("app:2");
    place(&mut script.cluster);
    let id: TaskId = newest(&script.cluster, "web.1");
    script.cluster.report(id, TaskState::Ready);
    script.reconcile();
    script.cluster.run_agents();
    script.reconcile();
    let mut status = script.cluster.store.task(id).unwrap().status.clone();
    status.set_state(TaskState::Starting);
    status.message = "health check: exit code 1: no".to_owned();
    script.cluster.apply(vec![crate::store::Change::Report { task: id, status }]);
    script.wait(29);
    script.assert_state("1:2 starting 2:1, updating");
    script.wait(1);
    script.assert_state(
        "1:2 starting 2:1, paused (web.1: health check: exit code 1: no: did not reach the \
         running state within 30 s)",
    );
}

#[test]
fn new_service_that_never_starts_is_reported_at_deadline() {
    let mut cluster = Cluster::default();
    let mut spec = service_spec("web", 1);
    spec.update = Some(UpdateConfig { progress_deadline: seconds(30), ..config() });
    create(&mut cluster, spec);
    let mut script = Script { cluster, memory: LeaderState::default() };
    script.reconcile();
    script.assert_state("1:1 new, none");
    script.wait(30);
    script.assert_state(
        "1:1 new, paused (web.1: created: did not reach the running state within 30 s)",
    );
    script.run_agents();
    script.wait(5);
    script.assert_state("1:1, completed");
}

#[test]
fn leader_change_restarts_monitor_period() {
    let mut script = Script::new(2, config());
    script.deploy("app:2");
    script.run_agents();
    script.wait(4);
    script.memory = LeaderState::default();
    script.reconcile();
    script.wait(4);
    script.run_agents();
    script.assert_state("1:2 2:1, updating");
    script.wait(1);
    script.run_agents();
    script.assert_state("1:2 2:2, updating");
}

#[test]
fn lost_node_does_not_fail_update() {
    let mut script = Script::new(2, config());
    script.deploy("app:2");
    script.run_agents();
    let mut lost = node(1);
    lost.status.set_state(NodeState::Down);
    script.cluster.put(lost);
    script.reconcile();
    assert_eq!(script.service().update.state(), UpdateState::Updating, "{}", script.line());
}

#[test]
fn rollback_skips_label_only_revision() {
    let failure_action = UpdateFailureAction::Rollback.into();
    let mut script = Script::new(2, UpdateConfig { failure_action, ..config() });
    script.deploy("app:2");
    let old = script.service();
    let mut spec = (*old.spec).clone();
    spec.labels.insert("team".to_owned(), "a".to_owned());
    script.change(spec);
    script.fail("web.1", TaskState::Rejected);
    script.run_agents();
    script.wait(5);
    script.assert_state("1:1 2:1, rolled back (web.1: exit code 1)");
}

#[test]
fn time_before_a_takeover_does_not_count_against_the_deadline() {
    let mut script = Script::new(1, UpdateConfig { progress_deadline: seconds(30), ..config() });
    script.deploy("app:2");
    script.cluster.now += std::time::Duration::from_secs(600);
    script.memory = LeaderState::default();
    script.memory.take_over(script.cluster.now.duration_since(std::time::UNIX_EPOCH).unwrap());

    script.wait(29);
    assert_eq!(script.service().update.state(), UpdateState::Updating, "{}", script.line());
    script.wait(1);
    assert_eq!(script.service().update.state(), UpdateState::Paused, "{}", script.line());
}

#[test]
fn late_task_gets_own_progress_deadline() {
    let deadline = UpdateConfig { progress_deadline: seconds(30), ..config() };
    let mut script = Script::new(2, deadline);
    script.fail("web.1", TaskState::Complete);
    script.assert_state("1:1 new 2:1, none");
    script.wait(29);
    script.assert_state("1:1 new 2:1, none");

    // A series of short-lived tasks does not extend the deadline.
    let mut script = Script::new(1, deadline);
    script.deploy("app:2");
    for _ in 0..5 {
        script.run_agents();
        script.fail("web.1", TaskState::Complete);
        script.wait(7);
    }
    assert_eq!(script.service().update.state(), UpdateState::Paused, "{}", script.line());
}

#[test]
fn exhausted_slot_pauses_resumed_update() {
    let mut script = Script::new(2, config());
    let old = script.service();
    let mut spec = (*old.spec).clone();
    let task = spec.task.get_or_insert_default();
    let mut once = RestartPolicy::default();
    once.set_condition(RestartCondition::None);
    task.restart = Some(once);
    script.change(spec);
    script.run_agents();
    script.fail("web.1", TaskState::Failed);
    script.assert_state("2:1, paused (web.1: exit code 1)");
    let old = script.service();
    script.cluster.now += Duration::from_secs(1);
    let resumed = script.cluster.with(|_, context| revision::resumed(&old, context));
    script.cluster.put(resumed);
    script.reconcile();
    script.assert_state("2:1, paused (web.1: exit code 1)");
}

#[test]
fn ten_revisions_are_kept() {
    let mut script = Script::new(1, config());
    for number in 2..=14 {
        script.deploy(&format!("app:{number}"));
    }
    let revisions = script.cluster.store.revisions(WEB);
    let numbers: Vec<u64> = revisions.map(|revision| revision.id.number).collect();
    assert_eq!(numbers, (5..=14).collect::<Vec<u64>>());
}

/// With agents advancing tasks in random order, availability never drops below what the order and
/// parallelism allow, and the update always completes.
#[test]
fn update_respects_availability_budget() {
    for seed in 0..120 {
        let mut random = Lcg(seed);
        let replicas = 1 + random.below(6);
        let parallelism = random.below(3);
        let order = if seed % 2 == 0 { UpdateOrder::StopFirst } else { UpdateOrder::StartFirst };
        let config = UpdateConfig {
            parallelism: Some(parallelism),
            order: order.into(),
            monitor: seconds(random.below(4)),
            ..UpdateConfig::default()
        };
        let mut script = Script::new(replicas, config);
        script.deploy("app:2");
        let min_running = match (order, parallelism) {
            (UpdateOrder::StartFirst, _) => replicas,
            (UpdateOrder::StopFirst, 0) => 0,
            (UpdateOrder::StopFirst, bound) => replicas.saturating_sub(bound),
        };
        let mut steps = 0;
        while script.service().update.state() != UpdateState::Completed {
            steps += 1;
            assert!(steps < 2000, "seed {seed}: the update did not finish: {}", script.line());
            place(&mut script.cluster);
            let tasks: Vec<Arc<Task>> = script.cluster.store.tasks().cloned().collect();
            for task in
                tasks.iter().filter(|task| random.below(3) == 0 && task.state() < task.desired)
            {
                if task.state().is_terminal() || task.node.is_none() {
                    continue;
                }
                let next = match task.state() {
                    _ if task.desired > TaskState::Running => TaskState::Shutdown,
                    TaskState::Assigned => TaskState::Preparing,
                    TaskState::Preparing => TaskState::Ready,
                    TaskState::Ready => TaskState::Starting,
                    _ => TaskState::Running,
                };
                script.cluster.report(task.id, next);
            }
            let running = script.cluster.store.tasks().filter(|task| {
                task.state() == TaskState::Running && task.desired <= TaskState::Running
            });
            let running = running.count() as u64;
            assert!(
                running >= min_running,
                "seed {seed}: {running} of {min_running}: {}",
                script.line()
            );
            script.wait(random.below(3));
        }
        let all_new = script.cluster.store.tasks().filter(|task| !task.state().is_terminal());
        assert!(all_new.into_iter().all(|task| task.spec_version == 2), "{}", script.line());
    }
}
