//! Tests of the managers' part in the shutdown of node 1.

use shoal_proto::v1::HostShutdownStep::{self, HandOver, Stop};
use shoal_proto::v1::{RestartCondition, ServiceSpec, UpdateState};

use super::run_state::{job, step, steps};
use super::*;
use crate::alert::Evaluator;
use crate::node::{Registration, marked_down, registered};
use crate::orchestrator::counts;
use crate::rules::node_shutdown;
use crate::store::Node;

const NONE: [&str; 0] = [];

/// Runs `spec` on node 1, adds the other nodes, and announces the shutdown.
fn shutting_down(spec: &StackSpec, nodes: u128) -> Leader {
    let mut leader = Leader::new(1);
    leader.deploy(spec);
    steps(&mut leader);
    (2..=nodes).for_each(|number| leader.put(node(number)));
    change_host(&mut leader, |host, _| node_shutdown::presumed(host));
    leader
}

fn only(name: &str, edit: impl Fn(&mut ServiceSpec)) -> StackSpec {
    let mut spec = stack_spec("app", &[name]);
    declared(&mut spec, name).mode = replicas(1);
    edit(declared(&mut spec, name));
    spec
}

fn change_host(leader: &mut Leader, change: impl Fn(&Node, SystemTime) -> Node) {
    leader.put(change(leader.cluster.store.node(node(1).id).unwrap(), leader.cluster.now));
}

fn boot(leader: &mut Leader) {
    let hello = Registration { description: node(1).description, ..Registration::default() };
    change_host(leader, |host, now| registered(&store::Store::default(), host, &hello, now));
}

/// Reports a step and a state for all running tasks of node 1.
fn report(leader: &mut Leader, step: HostShutdownStep, state: TaskState) {
    let store = leader.cluster.store.clone();
    for task in store.node_tasks(node(1).id).filter(|task| task.state() == TaskState::Running) {
        let mut status = task.status.clone();
        status.set_host_shutdown(step);
        status.set_state(state);
        if state.is_terminal() {
            status.health = 0;
        }
        leader.commit(vec![Change::Report { task: task.id, status }]);
    }
}

/// Returns the alerts that a new leader has raised after `seconds`.
pub(super) fn alerts_after(leader: &mut Leader, seconds: u64) -> Vec<String> {
    let mut evaluator = Evaluator::default();
    for seconds in [0, seconds] {
        leader.cluster.now += Duration::from_secs(seconds);
        change_host(leader, |host, now| node_shutdown::overdue(host, now).unwrap_or(host.clone()));
        let (next, changes) = leader.cluster.propose(|store, context, changes| {
            evaluator.run(store, &Default::default(), context, changes)
        });
        leader.commit(changes);
        evaluator = next;
    }
    leader.cluster.store.alerts().map(|alert| alert.condition.name()).collect()
}

#[test]
fn clients_stop_first_and_start_last_through_three_reboots() {
    let mut leader = shutting_down(&app(), 1);
    for _ in 0..3 {
        change_host(&mut leader, |host, _| node_shutdown::presumed(host));
        report(&mut leader, HandOver, TaskState::Running);
        assert_eq!(steps(&mut leader), ["-web", "-db"]);
        assert_eq!(alerts_after(&mut leader, 30), NONE);
        boot(&mut leader);
        assert_eq!(steps(&mut leader), ["+db", "+web"]);
        assert_eq!(alerts_after(&mut leader, 30), NONE);
    }
    leader.assert_converged("rebooted");
}

#[test]
fn last_replica_serves_until_another_has_moved() {
    let mut leader = shutting_down(&only("web", |web| web.mode = replicas(3)), 2);
    report(&mut leader, HandOver, TaskState::Running);
    for _ in 0..8 {
        step(&mut leader);
        let store = &leader.cluster.store;
        assert!(store.services().all(|web| counts(store, web).running > 0));
    }
    leader.assert_converged("moved");
    assert!(!leader.cluster.store.node_tasks(node(1).id).any(|task| task.holds_resources()));
}

#[test]
fn node_that_cannot_wait_ends_the_handover() {
    let mut leader = shutting_down(&app(), 2);
    report(&mut leader, Stop, TaskState::Running);
    assert_eq!(step(&mut leader), "-db -web");
}

#[test]
fn node_is_reported_after_ten_minutes_under_changing_leaders() {
    let global = Some(ServiceMode { mode: Some(Mode::Global(GlobalMode::default())) });
    let mut leader = shutting_down(&only("web", |web| web.mode = global), 2);
    report(&mut leader, HandOver, TaskState::Running);
    assert_eq!(steps(&mut leader), ["+web -web"]);
    change_host(&mut leader, marked_down);
    assert_eq!(alerts_after(&mut leader, 599), NONE);
    assert_eq!(alerts_after(&mut leader, 1), ["node_down"]);
    boot(&mut leader);
    assert_eq!(steps(&mut leader), ["+web"]);
    assert_eq!(alerts_after(&mut leader, 1), NONE);
}

#[test]
fn task_waits_for_its_anonymous_volumes_and_its_outage_is_reported() {
    let mut leader = shutting_down(&only("db", |_| {}), 2);
    report(&mut leader, HandOver, TaskState::Running);
    assert_eq!(steps(&mut leader), ["-db"]);
    change_host(&mut leader, marked_down);
    assert_eq!(steps(&mut leader), NONE);
    assert_eq!(alerts_after(&mut leader, 89), NONE);
    assert_eq!(alerts_after(&mut leader, 90), ["service_unschedulable"]);
    alerts_after(&mut leader, 600);
    assert_eq!(steps(&mut leader), ["+db"]);
}

#[test]
fn interrupted_command_returns_unless_it_must_not_be_repeated() {
    use RestartCondition::{None, OnFailure};
    for (mode, condition, ports, returns) in [
        (replicas(1), OnFailure, 0, true),
        (replicas(1), None, 1, true),
        (replicas(1), None, 0, false),
        (job(), OnFailure, 0, true),
        (job(), None, 0, false),
    ] {
        let spec = only("web", |web| {
            (web.mode, web.update, web.ports) = (mode, Option::None, vec![port(0); ports]);
            let policy = web.task.get_or_insert_default().restart.get_or_insert_default();
            (policy.condition, policy.max_attempts) =
                (condition.into(), u32::from(condition == OnFailure));
        });
        let mut leader = shutting_down(&spec, 1);
        for _ in 0..3 {
            boot(&mut leader);
            report(&mut leader, Stop, TaskState::Shutdown);
            assert_eq!(steps(&mut leader) == ["+web"], returns, "{mode:?} {condition:?}");
        }
    }
}

#[test]
fn time_without_the_host_does_not_fail_an_update() {
    let mut spec = only("web", |_| {});
    let mut leader = shutting_down(&spec, 1);
    set_image(&mut spec, "web", "app:2");
    leader.deploy(&spec);
    report(&mut leader, HandOver, TaskState::Running);
    assert_eq!(steps(&mut leader), ["-web"]);
    leader.cluster.now += Duration::from_secs(3600);
    step(&mut leader);
    boot(&mut leader);
    for _ in 0..20 {
        step(&mut leader);
        assert!(
            leader.cluster.store.services().all(|web| web.update.state() != UpdateState::Paused)
        );
    }
    leader.assert_converged("updated");
}

#[test]
fn shutdown_that_hangs_is_reported() {
    let mut leader = shutting_down(&app(), 1);
    assert_eq!(alerts_after(&mut leader, 599), NONE);
    assert_eq!(alerts_after(&mut leader, 600), ["node_down"]);
}

#[test]
fn client_waits_a_limited_time_for_the_host_of_its_database() {
    for returns in [true, false] {
        let mut leader = shutting_down(&app(), 2);
        report(&mut leader, Stop, TaskState::Shutdown);
        assert_eq!(steps(&mut leader), NONE);
        if returns {
            boot(&mut leader);
            assert_eq!(steps(&mut leader), ["+db", "+web"]);
        } else {
            leader.cluster.now += Duration::from_secs(180);
            assert_eq!(steps(&mut leader), ["+web"]);
        }
    }
}

#[test]
fn first_host_to_boot_does_not_get_all_tasks() {
    let mut leader = shutting_down(&only("web", |_| {}), 1);
    let manager = Node { raft_id: std::num::NonZeroU64::new(1), ..node(2) };
    leader.put(node_shutdown::presumed(&manager));
    report(&mut leader, Stop, TaskState::Shutdown);
    leader.control = Control::new(&leader.cluster.store);
    step(&mut leader);
    leader.put(manager);
    assert_eq!(steps(&mut leader), NONE);
    leader.cluster.now += Duration::from_secs(30);
    assert_eq!(steps(&mut leader), ["+web"]);
}
