//! Each outage raises an alert within two minutes, with a next step that fits.

use shoal_proto::v1::{self, AlertSeverity, NodeCondition, RouteFailure};

use super::*;
use crate::testing::{spec_of, stack, task_spec_of};

impl Fixture {
    /// Returns a cluster of the current protocol version, with one node and one stack.
    pub(super) fn upgraded() -> Self {
        let mut fixture = Self::default();
        let state =
            v1::ClusterState { protocol: shoal_proto::PROTOCOL_VERSION, ..Default::default() };
        fixture.cluster.put(crate::store::Cluster { meta: Default::default(), state });
        fixture.cluster.put(stack(1, "shop"));
        fixture.set_node(1, NodeState::Ready);
        fixture
    }

    /// Evaluates every five seconds, and returns the conditions that were active at any time.
    pub(super) fn during(&mut self, seconds: u64) -> Vec<String> {
        let seen: BTreeSet<_> = (0..seconds / 5).flat_map(|_| self.after(5)).collect();
        seen.into_iter().collect()
    }

    #[track_caller]
    pub(super) fn assert_says(&self, text: &str) {
        let alerts = format!("{:?}", Vec::from_iter(self.cluster.store.alerts()));
        assert!(alerts.contains(text), "{alerts}");
    }

    /// Replaces a task in the first slot of `service`, as if it had just been created.
    pub(super) fn set_task(
        &mut self,
        number: u128,
        service: &Service,
        state: TaskState,
        edit: fn(&mut Task),
    ) {
        if self.cluster.store.task(TaskId::from_bits(number)).is_some() {
            self.cluster.delete(Key::Task(TaskId::from_bits(number)));
        }
        let mut task = task(number, service, 1);
        task.status.set_state(state);
        task.meta.created_at = timestamp(self.cluster.now);
        task.node = (state > TaskState::Pending).then(|| node(1).id);
        edit(&mut task);
        self.cluster.put(service.clone());
        self.cluster.put(task);
    }

    pub(super) fn fail_writes(&mut self, recent: bool) {
        let (mut node, failure) = (node(1), RouteFailure::WriteErrors.into());
        let route = v1::FailingRoute { host: "a.test".into(), path: "/".into(), failure, recent };
        node.status.warnings.get_or_insert_default().failing_routes.push(route);
        self.cluster.put(node);
    }
}

pub(super) fn web() -> Service {
    let mut web = Service { stack: Some(stack(1, "shop").id), ..service(1, "web", 1) };
    let route =
        v1::HttpRoute { host: "a.test".into(), path: "/".into(), port: 3000, ..Default::default() };
    spec_of(&mut web).routes.push(route);
    web
}

/// Returns a service without a restart policy, and its volume on the first node.
pub(super) fn database() -> (Service, Volume) {
    let mut db = Service { stack: web().stack, ..service(2, "db", 1) };
    let mut mount = v1::Mount { source: "data".into(), target: "/d".into(), ..Default::default() };
    mount.set_type(v1::MountType::Volume);
    let spec = task_spec_of(&mut db);
    spec.container.get_or_insert_default().mounts.push(mount);
    spec.restart.get_or_insert_default().set_condition(v1::RestartCondition::None);
    let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
    (volume.node, volume.state) = (Some(node(1).id), v1::VolumeState::Ready);
    volume.users.push(v1::VolumeUser { service: "db".into(), ..Default::default() });
    (db, volume)
}

pub(super) fn unplaced(task: &mut Task) {
    task.status.error = "no node".to_owned();
}

#[test]
fn closed_port_fails_a_route_that_has_no_traffic() {
    let mut fixture = Fixture::upgraded();
    fixture.set_task(1, &web(), TaskState::Running, |task| {
        let port = v1::RoutedPort { port: 3000, other_ports: vec![80], ..Default::default() };
        task.status.routed_ports.push(port);
    });
    assert_eq!(fixture.during(90), ["route_failing"]);
    fixture.assert_says("a.test: port 3000 refuses connections; the task listens on 80");
    fixture.set_task(2, &web(), TaskState::Running, |task| task.slot.0 = 2);
    assert_eq!(fixture.after(60), NONE, "the other task serves");
}

#[test]
fn sustained_errors_raise_an_alert_that_outlasts_the_traffic() {
    let mut fixture = Fixture::upgraded();
    fixture.set_task(1, &web(), TaskState::Running, |_| ());
    for (seconds, expected) in [(65, &[][..]), (80, &["route_failing"])] {
        fixture.fail_writes(true);
        assert_eq!(fixture.during(seconds), expected);
        fixture.fail_writes(false);
        assert_eq!(fixture.after(300), expected);
        let routes = crate::ingress::list_routes(&fixture.cluster.store, None);
        assert_eq!(routes[0].error.is_empty(), expected.is_empty());
    }
    fixture.set_node(1, NodeState::Ready);
    assert_eq!(fixture.after(1), NONE);
}

#[test]
fn exit_code_0_is_an_outage_unless_the_command_is_one_shot() {
    let (mut fixture, (db, _)) = (Fixture::upgraded(), database());
    let signs: [fn(&mut Task); 2] =
        [|task| task.status.set_health(Health::Healthy), |task| task.status.run_seconds = 600];
    for sign in signs {
        fixture
            .set_task(1, &db, TaskState::Complete, |task| task.status.set_health(Health::Starting));
        assert_eq!(fixture.during(120), NONE);
        fixture.set_task(1, &db, TaskState::Complete, sign);
        assert_eq!(fixture.after(1), ["service_unhealthy"]);
        fixture.assert_says("`restart: always`");
    }
}

#[test]
fn slow_restart_loop_with_exit_code_0_raises_one_alert() {
    let mut fixture = Fixture::upgraded();
    for number in 1..=3 {
        fixture.set_task(number, &web(), TaskState::Complete, |task| task.status.run_seconds = 70);
    }
    fixture.set_task(4, &web(), TaskState::Running, |_| ());
    assert_eq!(fixture.after(70), ["crash_loop"]);
    fixture.assert_says("in the foreground");
    assert_eq!(fixture.after(70), NONE);
}

#[test]
fn replacement_that_does_not_start_is_an_outage() {
    let mut fixture = Fixture::upgraded();
    fixture.set_task(1, &web(), TaskState::Starting, |task| task.failures = 1);
    assert_eq!(fixture.during(100), ["service_down"]);
}

#[test]
fn full_disk_is_critical() {
    let mut fixture = Fixture::upgraded();
    for (condition, count) in [(NodeCondition::Restarting, 0), (NodeCondition::DiskFull, 1)] {
        let mut node = node(1);
        node.status.unschedulable_reason = Some(condition.with_message(String::new()));
        fixture.cluster.put(node);
        assert_eq!(fixture.after(1).len(), count);
    }
    assert_eq!(fixture.cluster.store.alerts().next().unwrap().severity, AlertSeverity::Critical);
}

#[test]
fn next_step_of_an_unschedulable_service_follows_the_cause() {
    let (mut fixture, (db, mut volume)) = (Fixture::upgraded(), database());
    volume.backup.succeeded_at = Some(timestamp(fixture.cluster.now));
    fixture.cluster.put(volume);
    fixture.set_task(1, &db, TaskState::Pending, unplaced);
    fixture.set_node(1, NodeState::Down);
    fixture.set_node(2, NodeState::Ready);
    let mut web = web();
    let placement = task_spec_of(&mut web).placement.get_or_insert_default();
    placement.constraints.push("node.labels.zone==a".to_owned());
    fixture.set_task(2, &web, TaskState::Pending, unplaced);
    fixture.during(15);
    fixture.assert_says("Bring node node-1 back. If the data is lost, restore the backup of");
    fixture.assert_says("--label-add");
}

#[test]
fn alert_states_its_remedies() {
    let mut fixture = Fixture::default();
    fixture.set_node(1, NodeState::Down);
    assert_eq!(fixture.after(1), ["node_down"]);

    let store = Store::restore(fixture.cluster.store.snapshot()).unwrap();
    let alert = store.alerts().next().unwrap();
    assert!(alert.next_step.ends_with("run `ctl node rm node-1`."), "{}", alert.next_step);
    assert_eq!(alert.remedies, [v1::RemedyKind::RemoveNode.of("node-1")]);
}

#[test]
fn failed_backup_is_resolved_with_its_stack() {
    let (mut fixture, (db, mut volume)) = (Fixture::upgraded(), database());
    volume.backup.error = "denied".to_owned();
    volume.backup.attempted_at = Some(timestamp(fixture.cluster.now));
    fixture.cluster.put(db.clone());
    fixture.cluster.put(volume);
    assert_eq!(fixture.after(1), ["backup_failed"]);
    fixture.cluster.delete(Key::Service(db.id));
    assert_eq!(fixture.after(1), NONE);
}
