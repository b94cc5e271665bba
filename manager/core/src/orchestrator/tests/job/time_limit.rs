//! The time limit of a job's runs.

use shoal_proto::v1::JobRunState;

use super::*;

fn limited(spec: ServiceSpec, seconds: u64) -> Script {
    let job_timeout = Some(proto_duration(Duration::from_secs(seconds)));
    Script::new(ServiceSpec { job_timeout, ..spec })
}

fn first_run_state(script: &Script) -> JobRunState {
    script.cluster.store.job_runs().next().unwrap().run.state()
}

#[test]
fn overdue_run_is_stopped_and_not_retried_across_a_leader_change() {
    let mut script = limited(job(1, 2), 60);
    script.run();
    script.wait(59);
    script.assert_tasks("1:running");

    script.memory = LeaderState::default();
    script.wait(1);
    script.assert_tasks("1:running/shutdown");
    assert_eq!(script.service().job.ended_at, None);

    script.end("web.1", TaskState::Shutdown);
    script.wait(3600);
    assert_eq!(script.cluster.store.tasks().count(), 1);
    assert!(script.service().job.message.contains("time limit"));
    assert_eq!(first_run_state(&script), JobRunState::Failed);
}

#[test]
fn run_that_completed_without_a_leader_does_not_time_out() {
    let mut script = limited(job(1, 1), 60);
    script.run();
    let task = newest(&script.cluster, "web.1");
    script.cluster.report(task, TaskState::Complete);

    script.wait(3600);
    assert_eq!(first_run_state(&script), JobRunState::Succeeded);
}

#[test]
fn overlapping_runs_have_their_own_limits() {
    let mut script = limited(scheduled("* * * * *", ConcurrencyPolicy::Allow), 90);
    script.wait(60);
    script.run();
    script.wait(60);
    script.run();

    script.wait(30);
    script.assert_tasks("1:running/shutdown 1:running");
    assert_eq!(first_run_state(&script), JobRunState::Failed);
}

#[test]
fn timed_out_run_is_repeated_with_a_longer_limit() {
    for (seconds, runs) in [(Some(30), 1), (Some(90), 2), (Some(0), 2), (None, 2)] {
        let mut script = limited(job(1, 1), 60);
        script.run();
        script.wait(60);

        let old = script.cluster.store.services().next().unwrap().clone();
        let job_timeout = seconds.map(Duration::from_secs).map(proto_duration);
        let spec = ServiceSpec { job_timeout, ..(*old.spec).clone() };
        script.cluster.commit(|store, context, changes| {
            revision::with_spec(store, &old, spec, "", context).put(store, context, changes);
        });
        assert_eq!(script.service().job.iteration, runs, "{seconds:?}");
    }
}
