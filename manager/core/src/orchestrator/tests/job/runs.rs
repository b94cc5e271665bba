//! The records of a job's runs.

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::ClusterState;

use super::*;

fn every_minute(concurrency: ConcurrencyPolicy) -> Script {
    let mut spec = scheduled("* * * * *", concurrency);
    let restart = spec.task.get_or_insert_default().restart.get_or_insert_default();
    restart.set_condition(RestartCondition::None);
    let mut script = Script::new(spec);
    let state = ClusterState { protocol: PROTOCOL_VERSION, ..ClusterState::default() };
    script.cluster.put(crate::store::Cluster { meta: Default::default(), state });
    script
}

fn states(script: &Script) -> Vec<String> {
    script.cluster.store.job_runs().map(|record| record.run.state().name()).collect()
}

#[test]
fn results_outlive_their_tasks_and_their_job() {
    let mut script = every_minute(ConcurrencyPolicy::Forbid);
    for state in [TaskState::Failed, TaskState::Complete].repeat(6) {
        script.wait(60);
        script.run();
        script.end("web.1", state);
    }
    script.wait(60);
    script.cluster.put(script.service().marked_for_removal());
    script.reconcile();
    assert_eq!(states(&script), [["failed", "succeeded"].repeat(6), vec!["canceled"]].concat());
}

#[test]
fn overlapping_runs_have_their_own_results() {
    for (concurrency, end, result) in [
        (ConcurrencyPolicy::Allow, TaskState::Complete, "succeeded"),
        (ConcurrencyPolicy::Allow, TaskState::Failed, "failed"),
        (ConcurrencyPolicy::Replace, TaskState::Shutdown, "canceled"),
    ] {
        let mut script = every_minute(concurrency);
        script.wait(60);
        script.run();
        let first = newest(&script.cluster, "web.1");
        script.wait(60);
        script.cluster.report(first, end);
        script.reconcile();
        assert_eq!(states(&script), [result, "running"]);
    }
}
