//! Tests of verdicts without alerts. `alert::tests::recovery` covers those with alerts.

use shoal_proto::v1::{
    NodeAvailability, NodeCondition, NodeState, OomKills, StackRollout, TrafficOutcome,
    UnschedulableReason, UpdateHold, UpdateHoldKind, VolumeOperation, VolumeOperationKind,
    VolumePhase, VolumeState,
};
use shoal_proto::{Timestamp, VolumeId};

use super::*;
use crate::store::{Node, Volume};
use crate::testing::{Cluster, node, placed, service, stack, task};
use crate::view::{self, RaftGroup, stack_summary};

type Edit = fn(&mut Service, &mut Task);

/// Returns a cluster with one service of one replica for each edit. Node 2 is down.
fn cluster(shop: Stack, edits: &[Edit]) -> Cluster {
    let mut cluster = Cluster::default();
    let mut down = node(2);
    down.status.set_state(NodeState::Down);
    cluster.put(node(1));
    cluster.put(down);
    cluster.put(shop.clone());

    for (number, edit) in (1..).zip(edits) {
        let name = format!("shop_{number}");
        let mut web = Service { stack: Some(shop.id), ..service(number, &name, 1) };
        let mut replica = placed(task(number, &web, 1), 1, TaskState::Running);
        edit(&mut web, &mut replica);
        cluster.put(web);
        cluster.put(replica);
    }
    cluster
}

fn judged(edit: Edit) -> ServiceHealth {
    let store = cluster(stack(1, "shop"), &[edit]).store;
    ServiceHealth::of(&store, store.service_by_name("shop_1").unwrap())
}

fn running(_: &mut Service, _: &mut Task) {}

fn unhealthy(_: &mut Service, task: &mut Task) {
    task.status.set_health(Health::Unhealthy);
}

fn stopped(service: &mut Service, task: &mut Task) {
    service.run.set_state(RunState::Stopped);
    task.desired = TaskState::Shutdown;
    task.status.set_state(TaskState::Shutdown);
}

#[test]
fn service_has_the_state_of_its_worst_task() {
    let cases: [(&str, bool, Edit); 11] = [
        ("running", true, running),
        ("running", true, |_, task| task.failures = 2),
        ("starting", false, |_, task| task.status.set_state(TaskState::Starting)),
        ("retrying", false, |_, task| {
            task.failures = 1;
            task.status.set_state(TaskState::Starting);
        }),
        ("pending", false, |_, task| {
            task.node = None;
            task.status.set_state(TaskState::Pending);
            task.status.error = "no node".to_owned();
        }),
        ("unhealthy", false, unhealthy),
        ("exited", false, |_, task| task.status.set_state(TaskState::Failed)),
        ("lost", false, |_, task| task.node = Some(node(2).id)),
        ("update paused", false, |service, _| service.update.set_state(UpdateState::Paused)),
        ("stopping", true, |service, _| service.run.set_state(RunState::Stopped)),
        ("stopped", true, stopped),
    ];
    for (label, is_healthy, edit) in cases {
        let health = judged(edit);
        assert_eq!((health.verdict.label.as_str(), health.is_healthy()), (label, is_healthy));
    }
}

#[test]
fn trial_explains_a_hold_or_a_missing_verdict() {
    fn traffic(outcome: TrafficOutcome) -> Option<TrafficVerdict> {
        Some(TrafficVerdict { outcome: outcome.into(), ..TrafficVerdict::default() })
    }
    let cases: [(&str, &str, Edit); 3] = [
        ("update held", "the canary waits for approval", |service, _| {
            let kind = UpdateHoldKind::Approval.into();
            service.update.set_state(UpdateState::Updating);
            service.update.hold = Some(UpdateHold { kind, ..UpdateHold::default() });
        }),
        ("running", "no verdict", |service, _| {
            service.update.traffic = traffic(TrafficOutcome::NoVerdict);
        }),
        ("running", "", |service, _| service.update.traffic = traffic(TrafficOutcome::Cleared)),
    ];
    for (label, trial, edit) in cases {
        let verdict = judged(edit).verdict;
        assert_eq!(verdict.label, label);
        assert_eq!(verdict.trial.split(':').next(), Some(trial));
    }
}

#[test]
fn stack_has_the_state_of_its_worst_service_and_names_a_failed_deploy() {
    use StackRolloutState::{Failed, RolledBack, Succeeded};
    let cases: [(&[Edit], StackRolloutState, &str, &str); 6] = [
        (&[], Succeeded, "idle", ""),
        (&[running], RolledBack, "running", "rolled back"),
        (&[running, unhealthy], Failed, "unhealthy", "deploy failed"),
        (&[running, stopped], Failed, "partly stopped", ""),
        (&[unhealthy, stopped], Succeeded, "unhealthy", ""),
        (&[stopped, stopped], Succeeded, "stopped", ""),
    ];
    for (services, state, label, remark) in cases {
        let rollout = Some(StackRollout { state: state.into(), ..StackRollout::default() });
        let shop = Stack { rollout, ..stack(1, "shop") };
        let store = cluster(shop.clone(), services).store;
        let verdict = stack_summary(&store, &shop).health.unwrap();
        assert_eq!((verdict.label.as_str(), verdict.remark.as_str()), (label, remark));
    }
}

fn task_verdict(edit: Edit) -> HealthVerdict {
    let cluster = cluster(stack(1, "shop"), &[edit]);
    view::task(&cluster.store, cluster.task(1), true).health.unwrap()
}

#[test]
fn task_is_judged_by_its_report_and_its_node() {
    let cases: [(&str, Edit); 8] = [
        ("running", running),
        ("unhealthy", unhealthy),
        ("stopped", stopped),
        ("stopping", |_, task| task.desired = TaskState::Shutdown),
        ("lost", |_, task| task.node = Some(node(2).id)),
        ("completed", |_, task| {
            task.node = Some(node(2).id);
            task.status.set_state(TaskState::Complete);
        }),
        ("out of memory", |_, task| {
            task.status.set_state(TaskState::Failed);
            task.status.oom_killed = true;
        }),
        ("retrying", |_, task| {
            task.failures = 1;
            task.status.set_state(TaskState::Starting);
        }),
    ];
    for (label, edit) in cases {
        let verdict = task_verdict(edit);
        assert_eq!((verdict.label.as_str(), verdict.recent_problems.len()), (label, 0));
    }
}

#[test]
fn recent_problems_of_a_task_expire_with_their_alerts() {
    let verdict = task_verdict(|_, task| {
        let at = Some(Timestamp { seconds: 1000, nanos: 0 });
        task.failures = 1;
        task.status.since = at;
        task.status.oom_kills = Some(OomKills { count: 1, last_at: at, ..OomKills::default() });
    });

    let problems = verdict.recent_problems.iter();
    let expiries: Vec<_> = problems
        .map(|problem| (problem.label.as_str(), problem.expires_at.unwrap().seconds))
        .collect();
    assert_eq!(expiries, [("restarted", 1060), ("OOM kill", 1600)]);
    assert_eq!(verdict.label, "running");
}

#[test]
fn node_is_judged_by_its_state_condition_and_tasks() {
    fn report(node: &mut Node, condition: NodeCondition) {
        let reason = UnschedulableReason { condition: condition.into(), ..Default::default() };
        node.status.unschedulable_reason = Some(reason);
    }
    type NodeEdit = fn(&mut Node);
    let cases: [(&str, Edit, NodeEdit); 7] = [
        ("ready", running, |_| ()),
        ("down", running, |node| node.status.set_state(NodeState::Down)),
        ("draining", running, |node| node.spec.set_availability(NodeAvailability::Drain)),
        ("drained", stopped, |node| node.spec.set_availability(NodeAvailability::Drain)),
        ("unschedulable", running, |node| report(node, NodeCondition::DiskFull)),
        ("shutting down", running, |node| report(node, NodeCondition::HostShutdown)),
        ("shut down", running, |node| {
            report(node, NodeCondition::HostShutdown);
            node.status.set_state(NodeState::Down);
        }),
    ];
    for (label, tasks, edit) in cases {
        let store = cluster(stack(1, "shop"), &[tasks]).store;
        let mut host = node(1);
        edit(&mut host);
        assert_eq!(view::node(&store, &RaftGroup::default(), &host).health.unwrap().label, label);
    }
}

#[test]
fn operation_does_not_hide_that_a_volume_is_unreachable() {
    fn moving(volume: &mut Volume) {
        let (kind, phase) = (VolumeOperationKind::Move.into(), VolumePhase::Online.into());
        volume.operation = Some(VolumeOperation { kind, phase, ..VolumeOperation::default() });
    }
    type VolumeEdit = fn(&mut Volume);
    let cases: [(u128, VolumeEdit, &str, &str); 8] = [
        (1, |_| (), "ready", ""),
        (2, |_| (), "unreachable", ""),
        (3, |_| (), "node removed", ""),
        (2, |volume| volume.storage.shared = true, "ready", ""),
        (1, |volume| volume.state = VolumeState::Reset, "pending", ""),
        (1, |volume| volume.backup.error = "no space".to_owned(), "backup failed", ""),
        (1, moving, "move in progress", ""),
        (2, moving, "unreachable", "move in progress"),
    ];
    let store = cluster(stack(1, "shop"), &[]).store;
    for (number, edit, label, remark) in cases {
        let mut volume = Volume {
            node: Some(node(number).id),
            state: VolumeState::Ready,
            ..Volume::with_id(VolumeId::from_bits(1), "data")
        };
        edit(&mut volume);
        let verdict = view::volume(&store, &volume).health.unwrap();
        assert_eq!((verdict.label.as_str(), verdict.remark.as_str()), (label, remark));
    }
}
