//! Tests of stopping, starting and restarting services.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::v1::RunState::{self, Restarting, Started, Stopped};
use shoal_proto::v1::{ClusterState, NodeAvailability, RestartCondition, SetRunStateResponse};

use super::*;
use crate::deploy::{RunStateError, set_run_state};
use crate::orchestrator::counts;

const ALL: &[&str] = &[];

fn deployed(spec: &StackSpec) -> Leader {
    let mut leader = Leader::new(2);
    let state = ClusterState { protocol: shoal_proto::PROTOCOL_VERSION, ..Default::default() };
    leader.put(store::Cluster { meta: store::Meta::default(), state });
    leader.deploy(spec);
    steps(&mut leader);
    leader
}

fn set(
    leader: &mut Leader,
    names: &[&str],
    state: RunState,
) -> Result<SetRunStateResponse, RunStateError> {
    let (result, changes) = leader.cluster.propose(|store, context, changes| {
        let services = store.services().map(Arc::as_ref);
        let services =
            services.filter(|service| names.is_empty() || names.contains(&&*service.short_name));
        set_run_state(store, services.collect(), state, context, changes)
    });
    result.inspect(|_| leader.commit(changes))
}

/// Runs the loops, then the agents once. Returns the services that start or stop, as "+db -web".
/// Tasks of a service named `once` complete.
pub(super) fn step(leader: &mut Leader) -> String {
    leader.cluster.now += Duration::from_secs(1);
    assert!((0..20).any(|_| !leader.pass().0), "the loops did not settle");
    let mut seen = BTreeSet::new();
    for task in leader.cluster.store.clone().tasks() {
        if task.node.is_none()
            || !task.holds_resources()
            || task.state() >= task.desired
            || leader.cluster.store.is_lost(task)
        {
            continue;
        }
        let (name, mut status) =
            (task.service_name.trim_start_matches("app_"), task.status.clone());
        status.set_state(task.desired.min(TaskState::Shutdown));
        if task.desired == TaskState::Running {
            seen.insert(format!("+{name}"));
            (status.container_id, status.lineage) = (task.id.to_string(), 1);
            status.anonymous_volumes = vec![Default::default(); usize::from(name == "db")];
            status.set_health(shoal_proto::v1::Health::Healthy);
            if name == "once" {
                status.set_state(TaskState::Complete);
            }
        } else if task.desired > TaskState::Running {
            seen.insert(format!("-{name}"));
        }
        leader.commit(vec![Change::Report { task: task.id, status }]);
    }
    Vec::from_iter(seen).join(" ")
}

pub(super) fn steps(leader: &mut Leader) -> Vec<String> {
    (0..8).map(|_| step(leader)).filter(|seen| !seen.is_empty()).collect()
}

fn run(leader: &mut Leader, names: &[&str], state: RunState) -> Vec<String> {
    set(leader, names, state).unwrap();
    steps(leader)
}

pub(super) fn job() -> Option<ServiceMode> {
    let mode = ReplicatedJobMode { max_concurrent: 1, total_completions: 1 };
    Some(ServiceMode { mode: Some(Mode::ReplicatedJob(mode)) })
}

#[test]
fn stop_and_start_follow_dependency_order_and_keep_slots() {
    let mut leader = deployed(&app());
    assert_eq!(run(&mut leader, ALL, Stopped), ["-web", "-db"]);
    let store = &leader.cluster.store;
    assert!(store.services().all(|service| counts(store, service).desired == 0));
    assert_eq!(run(&mut leader, &["web"], Started), ["+db", "+web"]);
    leader.assert_converged("started");
    let store = &leader.cluster.store;
    for task in store.tasks().filter(|task| task.is_live()) {
        let before = store.task(task.predecessors[0].task).unwrap();
        assert_eq!((before.slot, before.node), (task.slot, task.node));
    }
    assert_eq!(run(&mut leader, &["db"], Stopped), ["-db"]);
}

#[test]
fn restart_takes_each_step_once_under_changing_leaders() {
    let mut leader = deployed(&app());
    set(&mut leader, ALL, Restarting).unwrap();
    for expected in ["-web", "-db", "+db", "+web", ""] {
        leader.control = Control::new(&leader.cluster.store);
        assert_eq!(step(&mut leader), expected);
    }
    leader.assert_converged("restarted");
}

#[test]
fn completed_one_shot_is_not_rerun_but_still_orders_its_neighbors() {
    for mode in [job(), replicas(1)] {
        let mut spec = app();
        spec.services.extend(stack_spec("app", &["once"]).services);
        let on_db = declared(&mut spec, "web").depends_on.clone();
        let once = declared(&mut spec, "once");
        (once.mode, once.depends_on, once.update) = (mode, on_db, None);
        let restart = once.task.get_or_insert_default().restart.get_or_insert_default();
        restart.set_condition(RestartCondition::None);
        let dependency = &mut declared(&mut spec, "web").depends_on[0];
        dependency.service = "app_once".to_owned();
        dependency.set_condition(DependencyCondition::Completed);
        let mut leader = deployed(&spec);
        assert_eq!(run(&mut leader, ALL, Restarting), ["-web", "-db", "+db", "+web"]);

        // The report that `db` is healthy releases `web`, without a timer.
        run(&mut leader, ALL, Stopped);
        set(&mut leader, ALL, Started).unwrap();
        assert_eq!(step(&mut leader), "+db");
        while leader.pass().0 {}
        let web = lookup::task(&leader.cluster.store, "app_web.1").unwrap();
        assert_eq!(web.desired, TaskState::Running);
        assert_eq!(steps(&mut leader), ["+web"]);

        set_image(&mut spec, "once", "app:2");
        leader.deploy(&spec);
        while leader.pass().0 {}
        leader.fail("app_once.1");
        let refusal = RunStateError::IncompleteDependency("app_web".into(), "app_once".into());
        assert_eq!(set(&mut leader, ALL, Restarting), Err(refusal));
        assert!(set(&mut leader, ALL, Stopped).unwrap().warnings[0].contains("app_once"));
    }
}

#[test]
fn global_service_and_interrupted_job_resume_but_missed_runs_do_not() {
    let mut spec = stack_spec("app", &["global", "job", "once"]);
    declared(&mut spec, "global").mode =
        Some(ServiceMode { mode: Some(Mode::Global(GlobalMode {})) });
    declared(&mut spec, "job").mode = job();
    declared(&mut spec, "job").update = None;
    let cron = declared(&mut spec, "once");
    (cron.mode, cron.update) = (job(), None);
    cron.schedule = Some(Schedule { cron: "@hourly".to_owned(), ..Schedule::default() });
    let mut leader = deployed(&spec);
    assert_eq!(run(&mut leader, ALL, Stopped), ["-global -job"]);
    leader.put(node(3));
    leader.cluster.now += Duration::from_secs(7200);
    assert!(steps(&mut leader).is_empty());
    assert_eq!(run(&mut leader, ALL, Started), ["+global +job"]);
    leader.cluster.now += Duration::from_secs(3600);
    assert_eq!(steps(&mut leader), ["+once"]);
}

#[test]
fn deploy_starts_every_slot_with_the_new_spec() {
    let mut spec = app();
    let mut leader = deployed(&spec);
    run(&mut leader, ALL, Stopped);
    set_image(&mut spec, "web", "app:2");
    leader.deploy(&spec);
    assert_eq!(steps(&mut leader), ["+db", "+web"]);
    leader.assert_converged("deployed");
}

#[test]
fn stop_does_not_wait_for_a_node_that_goes_down() {
    let mut leader = deployed(&app());
    set(&mut leader, ALL, Stopped).unwrap();
    while leader.pass().0 {}
    for mut host in [node(1), node(2)] {
        host.status.set_state(NodeState::Down);
        leader.put(host);
    }
    steps(&mut leader);
    assert!(leader.cluster.store.tasks().all(|task| !task.is_live()));
    assert!(set(&mut leader, ALL, Stopped).unwrap().warnings[0].contains("unreachable"));
}

#[test]
fn start_waits_for_the_node_that_has_the_anonymous_volumes() {
    let mut leader = deployed(&stack_spec("app", &["db"]));
    let home = |leader: &Leader| lookup::task(&leader.cluster.store, "app_db.1").unwrap().node;
    let ready = node(home(&leader).unwrap().bits());
    let (mut paused, mut down, mut unknown) = (ready.clone(), ready.clone(), ready.clone());
    paused.spec.set_availability(NodeAvailability::Pause);
    down.status.set_state(NodeState::Down);
    unknown.status.set_state(NodeState::Unknown);
    leader.put(paused.clone());
    assert!(matches!(set(&mut leader, ALL, Restarting), Err(RunStateError::UnschedulableNode(..))));
    for host in [paused, down, unknown] {
        run(&mut leader, ALL, Stopped);
        leader.put(host);
        assert!(run(&mut leader, ALL, Started).is_empty());
        leader.put(ready.clone());
        assert_eq!(steps(&mut leader), ["+db"]);
        assert_eq!(home(&leader), Some(ready.id));
    }
}

#[test]
fn unfinished_update_prevents_a_restart() {
    let mut spec = app();
    let mut leader = deployed(&spec);
    set_image(&mut spec, "web", "app:2");
    leader.deploy(&spec);
    let refusal = RunStateError::UnfinishedUpdate("app_web".to_owned());
    assert_eq!(set(&mut leader, ALL, Restarting), Err(refusal));
}

#[test]
fn scheduled_run_starts_after_the_services_of_its_stack() {
    let mut spec = stack_spec("app", &["db", "report"]);
    let cron = declared(&mut spec, "report");
    (cron.mode, cron.update) = (job(), None);
    cron.schedule = Some(Schedule { cron: "@hourly".to_owned(), ..Schedule::default() });
    let mut leader = deployed(&spec);
    run(&mut leader, ALL, Stopped);

    // The run was in progress when the stack stopped.
    let mut report = (**leader.cluster.store.service_by_name("app_report").unwrap()).clone();
    report.job.iteration = 1;
    leader.put(report);

    let mut started = run(&mut leader, ALL, Started);
    leader.cluster.now += Duration::from_secs(1);
    started.extend(steps(&mut leader));
    assert_eq!(started, ["+db", "+report"]);
}
