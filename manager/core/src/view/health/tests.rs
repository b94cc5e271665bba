//! Tests of verdicts without alerts. `alert::tests::recovery` covers those with alerts.

use shoal_proto::v1::{NodeState, StackRollout, TrafficOutcome, UpdateHold, UpdateHoldKind};

use super::*;
use crate::testing::{Cluster, node, placed, service, stack, task};
use crate::view::stack_summary;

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
