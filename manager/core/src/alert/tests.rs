mod backups;
mod disk;
mod effects;
mod jobs;
mod managers;
mod mirrors;
mod oom;
mod outages;
mod planned_operations;
mod recovery;
mod routing;

use std::num::NonZeroU64;

use shoal_proto::v1::{
    CreateNotifierRequest, Health, NodeAvailability, NodeState, NodeWarnings, TaskState,
    UpdateState,
};
use shoal_proto::{TaskId, VolumeId};

use super::*;
use crate::store::{Key, Notifier, Service, Task, Volume};
use crate::testing::{Cluster, node, service, task};

const NONE: [&str; 0] = [];

fn request(name: &str) -> CreateNotifierRequest {
    CreateNotifierRequest { name: name.to_owned(), ..Default::default() }
}

#[derive(Default)]
struct Fixture {
    cluster: Cluster,
    evaluator: Evaluator,
    unreachable: BTreeSet<u64>,
}

impl Fixture {
    fn new() -> Self {
        let mut fixture = Self::default();
        fixture.cluster.commit(|store, context, changes| {
            notifier::create(store, &request("ops"), context, changes).unwrap()
        });
        fixture
    }

    /// Advances the clock, evaluates, and returns the conditions of the active alerts.
    fn after(&mut self, seconds: u64) -> Vec<String> {
        self.cluster.now += Duration::from_secs(seconds);
        self.evaluator = self.cluster.commit(|store, context, changes| {
            self.evaluator.run(store, &self.unreachable, context, changes)
        });
        self.cluster.store.alerts().map(|alert| alert.condition.name()).collect()
    }

    /// Delivers the due notifications and returns whether each was a recovery.
    fn deliver(&mut self) -> Vec<bool> {
        let mut notifier = Notifier::clone(self.cluster.store.notifiers().next().unwrap());
        let batch = outbox::due(&notifier.outbox, self.cluster.now).unwrap_or_default();
        outbox::acknowledge(&mut notifier.outbox, &batch, self.cluster.now);
        self.cluster.put(notifier);
        batch.notifications.iter().map(|sent| sent.resolved_at.is_some()).collect()
    }

    fn set_node(&mut self, number: u128, state: NodeState) {
        let mut node = node(number);
        node.status.set_state(state);
        self.cluster.put(node);
    }

    /// Adds a task to the first slot of `service`.
    fn add_task(&mut self, number: u128, service: &Service, state: TaskState, edit: fn(&mut Task)) {
        let mut task = task(number, service, 1);
        task.status.set_state(state);
        task.status.since = Some(timestamp(self.cluster.now));
        edit(&mut task);
        self.cluster.put(service.clone());
        self.cluster.put(task);
    }
}

#[test]
fn undelivered_alert_survives_its_recovery_and_a_leader_change() {
    let mut fixture = Fixture::new();
    fixture.set_node(1, NodeState::Down);
    assert_eq!(fixture.after(1), ["node_down"]);
    fixture.cluster.store = Store::restore(fixture.cluster.store.snapshot()).unwrap();
    fixture.evaluator = Evaluator::default();
    assert_eq!(fixture.after(1), ["node_down"]);
    fixture.set_node(1, NodeState::Ready);
    assert_eq!(fixture.after(1), NONE);
    assert_eq!(fixture.deliver(), [false, true]);
    assert!(fixture.deliver().is_empty());
}

#[test]
fn loss_of_all_edge_nodes_raises_an_alert_even_if_they_are_drained() {
    let (mut fixture, mut edge) = (Fixture::new(), node(1));
    fixture.cluster.put(crate::testing::edge_cluster(&[&format!("node.id=={}", edge.id)]));
    edge.spec.set_availability(NodeAvailability::Drain);
    edge.status.set_state(NodeState::Down);
    fixture.cluster.put(edge);
    fixture.set_node(2, NodeState::Ready);
    fixture.after(0);
    assert_eq!(fixture.after(11), NONE, "nothing is published");
    fixture.cluster.put(crate::testing::networked_service(1, 1, true));
    fixture.after(0);
    assert_eq!(fixture.after(11), ["edge_down"]);
    fixture.set_node(1, NodeState::Ready);
    assert_eq!(fixture.after(1), NONE);
}

#[test]
fn joining_node_is_not_reported_as_down() {
    let (mut fixture, mut joining) = (Fixture::new(), node(1));
    joining.status.set_state(NodeState::Down);
    joining.description = Default::default();
    fixture.cluster.put(joining);
    assert_eq!(fixture.after(1), NONE);
}

#[test]
fn flapping_sends_few_messages_and_a_final_recovery() {
    for period in [2, 100, 1000] {
        let mut fixture = Fixture::new();
        let mut sent = Vec::new();
        for state in [NodeState::Down, NodeState::Ready].repeat(100) {
            fixture.set_node(1, state);
            fixture.after(0);
            fixture.after(period);
            sent.extend(fixture.deliver());
        }
        fixture.after(3600);
        sent.extend(fixture.deliver());
        assert!(sent.len() <= 8, "{period}: {sent:?}");
        assert_eq!(sent, [false, true].repeat(sent.len() / 2), "{period}");
    }
}

#[test]
fn large_outage_has_bounded_passes_and_queues() {
    let mut fixture = Fixture::new();
    (1..=600).for_each(|number| fixture.set_node(number, NodeState::Down));
    assert_eq!((fixture.after(1).len(), fixture.after(1).len()), (MAX_CHANGES, 600));
    let outbox = &fixture.cluster.store.notifiers().next().unwrap().outbox;
    assert_eq!((outbox.pending.len(), outbox.omitted), (100, 500));
}

#[test]
fn node_problems_wait_for_their_grace_period_and_outlast_an_outage() {
    let mut fixture = Fixture::new();
    let mut node = node(1);
    node.raft_id = NonZeroU64::new(7);
    let warnings = node.status.warnings.insert(NodeWarnings::default());
    warnings.disk = "full".to_owned();
    warnings.disk_report = Some(Default::default());
    fixture.cluster.put(node.clone());
    fixture.unreachable.insert(7);
    assert_eq!(fixture.after(0), ["disk_nearly_full"]);
    assert_eq!(fixture.after(30), ["disk_nearly_full", "manager_unreachable"]);
    node.status.set_state(NodeState::Down);
    node.spec.set_availability(NodeAvailability::Drain);
    fixture.cluster.put(node.clone());
    assert_eq!(fixture.after(1), ["disk_nearly_full", "manager_unreachable", "node_down"]);
    node.raft_id = None;
    fixture.cluster.put(node);
    assert_eq!(fixture.after(1), NONE, "a drained worker may be down");
}

#[test]
fn findings_raise_alerts_unless_they_are_notes() {
    let (mut fixture, check) = (Fixture::upgraded(), shoal_proto::v1::HostCheck::Firewall);
    let mut report = |findings| {
        let mut node = node(1);
        node.status.warnings = Some(NodeWarnings { findings, ..Default::default() });
        fixture.cluster.put(node);
        fixture.after(0);
        fixture.after(10).join(" ")
    };
    assert_eq!(report(vec![check.warning("closed", "open it")]), "host_warning");
    assert_eq!(report(vec![check.error("blocked", "allow it")]), "host_error");
    assert_eq!(report(vec![check.note("optional", "install it")]), "");
}

#[test]
fn isolated_node_raises_one_path_alert_unless_it_is_down() {
    let mut fixture = Fixture::new();
    for (number, targets) in [(1, vec![2]), (2, vec![1, 3]), (3, vec![2])] {
        let mut source = node(number);
        source.status.warnings.get_or_insert_default().unreachable_node_ids =
            targets.into_iter().map(|target| node(target).id.to_string()).collect();
        fixture.cluster.put(source);
    }
    assert_eq!(fixture.after(0), NONE);
    assert_eq!(fixture.after(18), ["network_path_broken"]);
    assert_eq!(fixture.cluster.store.alerts().next().unwrap().subject.name, node(2).spec.name);
    fixture.set_node(2, NodeState::Down);
    assert_eq!(fixture.after(1), ["node_down"]);
}

#[test]
fn slow_crash_loop_lasts_until_a_task_is_stable() {
    let (mut fixture, web) = (Fixture::new(), service(1, "web", 1));
    for number in 1..=3 {
        assert_eq!(fixture.after(30), NONE);
        fixture.add_task(number, &web, TaskState::Failed, |_| ());
    }
    assert_eq!(fixture.after(0), ["crash_loop"]);
    fixture.add_task(4, &web, TaskState::Running, |_| ());
    assert_eq!(fixture.after(59), ["crash_loop"]);
    assert_eq!(fixture.after(1), NONE);
}

#[test]
fn task_problems_are_raised_and_resolved() {
    let (mut fixture, web) = (Fixture::new(), service(1, "web", 1));
    fixture.add_task(1, &web, TaskState::Pending, |task| task.status.error = "no node".to_owned());
    assert_eq!(fixture.after(0), NONE);
    assert_eq!(fixture.after(10), ["service_unschedulable"]);
    fixture.cluster.delete(Key::Task(TaskId::from_bits(1)));
    fixture.add_task(2, &web, TaskState::Failed, |task| task.status.oom_killed = true);
    assert_eq!(fixture.after(1), ["oom_kill"]);
    fixture.add_task(3, &web, TaskState::Running, |task| task.status.set_health(Health::Unhealthy));
    assert_eq!(fixture.after(600), ["oom_kill", "service_unhealthy"]);
    fixture.cluster.put(web.marked_for_removal());
    assert_eq!(fixture.after(1), NONE);
}

#[test]
fn automatic_rollback_and_manual_backup_failures_expire() {
    let (mut fixture, mut web) = (Fixture::new(), service(1, "web", 1));
    let now = Some(timestamp(fixture.cluster.now));
    web.update.set_state(UpdateState::RolledBack);
    web.update.started_at = now;
    fixture.cluster.put(web.clone());
    assert_eq!(fixture.after(1), NONE, "a user asked for the rollback");
    web.update.after_failure = true;
    fixture.cluster.put(web);
    let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
    (volume.backup.error, volume.backup.attempted_at) = ("denied".to_owned(), now);
    fixture.cluster.put(volume);
    assert_eq!(fixture.after(1), ["deploy_failed", "backup_failed"]);
    assert_eq!(fixture.after(3600), NONE);
}

#[test]
fn command_output_is_queued_only_for_notifiers_that_ask_for_it() {
    use shoal_proto::v1;

    let mut fixture = Fixture::new();
    let create = |store: &Store, context: &mut Context<'_>, changes: &mut Changes| {
        let request = CreateNotifierRequest { include_output: true, ..request("all") };
        notifier::create(store, &request, context, changes).err()
    };
    assert_eq!(fixture.cluster.commit(create), None);

    let mut web = service(1, "web", 1);
    web.update.set_state(UpdateState::Paused);
    web.update.message = "OUTPUT".to_owned();
    let (hooked, plain) = (service(2, "hooked", 1), service(3, "plain", 1));
    for number in 1..=3 {
        fixture.add_task(number, &web, TaskState::Failed, |task| {
            task.status.set_health(Health::Starting);
            task.status.error = "OUTPUT".to_owned();
        });
        fixture.add_task(10 + number, &hooked, TaskState::Failed, |task| {
            let container = Arc::make_mut(&mut task.spec).container.get_or_insert_default();
            container.post_start.push(v1::Hook::default());
            task.status.error = "OUTPUT".to_owned();
        });
        fixture.add_task(20 + number, &plain, TaskState::Failed, |task| {
            task.status.error = "exit code 3".to_owned();
        });
    }
    let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
    let policy = v1::BackupPolicy { dump: Some(Default::default()), ..Default::default() };
    volume.operation = Some(v1::VolumeOperation {
        kind: v1::VolumeOperationKind::Backup.into(),
        phase: v1::VolumePhase::Failed.into(),
        jobs: [("data".to_owned(), v1::BackupJob { policy: Some(policy), ..Default::default() })]
            .into(),
        ..Default::default()
    });
    volume.backup.error = "OUTPUT".to_owned();
    volume.backup.attempted_at = Some(timestamp(fixture.cluster.now));
    fixture.cluster.put(volume);

    assert_eq!(fixture.after(1).len(), 5);
    for (name, count) in [("ops", 0), ("all", 4)] {
        let queued = format!("{:?}", fixture.cluster.store.notifier_by_name(name).unwrap().outbox);
        assert_eq!(queued.matches("OUTPUT").count(), count, "{queued}");
        assert!(queued.contains("plain keeps failing: exit code 3"), "{queued}");
    }
}
