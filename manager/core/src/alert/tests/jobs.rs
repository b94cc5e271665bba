//! The alerts of scheduled jobs.

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{ReplicatedJobMode, Schedule, ServiceMode};

use super::*;
use crate::testing::spec_of;

/// Returns a scheduled job whose first run is in progress.
fn invoices() -> Service {
    let mut job = service(1, "invoices", 1);
    let mode = Mode::ReplicatedJob(ReplicatedJobMode { max_concurrent: 1, total_completions: 1 });
    spec_of(&mut job).mode = Some(ServiceMode { mode: Some(mode) });
    spec_of(&mut job).schedule = Some(Schedule { cron: "@hourly".into(), ..Schedule::default() });
    job.job.iteration = 1;
    job
}

#[test]
fn skipped_run_is_reported_until_a_later_run_ends_in_time() {
    let mut fixture = Fixture::upgraded();
    let mut job = invoices();
    for (missed_run, has_ended, is_reported) in [
        (false, false, false),
        (true, false, true),
        (true, true, true),
        (false, false, true),
        (false, true, false),
    ] {
        job.job.missed_run = missed_run;
        job.job.ended_at = has_ended.then(|| timestamp(fixture.cluster.now));
        fixture.cluster.put(job.clone());

        let expected: &[&str] = if is_reported { &["job_skipped"] } else { &[] };
        assert_eq!(fixture.after(600), expected, "{:?}", job.job);
    }
}

#[test]
fn crash_loop_keeps_its_error_when_the_retry_has_a_new_spec() {
    let mut fixture = Fixture::upgraded();
    let mut job = invoices();
    fixture.add_task(1, &job, TaskState::Failed, |task| {
        task.status.error = "exit code 7".to_owned();
    });

    job.spec_version = 2;
    job.last_spec_version = 2;
    fixture.add_task(2, &job, TaskState::New, |task| task.failures = 5);
    assert_eq!(fixture.after(1), ["crash_loop"]);
    fixture.assert_says("keeps failing: exit code 7");
}
