//! The alerts of scheduled jobs.

use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    self, ConcurrencyPolicy, JobRunState, ReplicatedJobMode, Schedule, ServiceMode,
};

use super::*;
use crate::store::{JobRun, RevisionId};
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

#[test]
fn hung_runs_are_reported_if_they_are_replaced_or_overlap() {
    use ConcurrencyPolicy::{Allow, Replace};
    use JobRunState::{Canceled, Running, Succeeded};

    // Run N begins in minute N. If it ends, it does so as the next run begins.
    let minute = |number: u64| {
        Some(timestamp(std::time::UNIX_EPOCH + std::time::Duration::from_secs(60 * number)))
    };
    let cases: [(ConcurrencyPolicy, &[JobRunState], u64, bool); 6] = [
        (Replace, &[Succeeded, Running], 2, false),
        (Replace, &[Canceled, Running], 2, true),
        (Replace, &[Canceled, Running], 1, false),
        (Allow, &[Running, Running], 2, false),
        (Allow, &[Running, Running, Running], 3, true),
        (Allow, &[Running, Succeeded, Running, Running], 4, false),
    ];
    for (concurrency, states, last_due, is_reported) in cases {
        let mut fixture = Fixture::upgraded();
        let mut job = invoices();
        spec_of(&mut job).schedule.get_or_insert_default().set_concurrency(concurrency);
        job.job.iteration = states.len() as u64;
        job.job.started_at = minute(job.job.iteration);
        job.job.due_at = minute(last_due);
        fixture.cluster.put(job.clone());

        for (number, state) in (1..).zip(states) {
            let run = v1::JobRun {
                service_id: job.id.to_string(),
                number,
                state: (*state).into(),
                started_at: minute(number),
                ended_at: minute(number + 1).filter(|_| *state != Running),
                ..v1::JobRun::default()
            };
            let id = RevisionId { service: job.id, number };
            fixture.cluster.put(JobRun { id, meta: crate::store::Meta::default(), run });
        }

        let expected: &[&str] = if is_reported { &["job_failed"] } else { &[] };
        assert_eq!(fixture.after(1), expected, "{concurrency:?} {states:?} {last_due}");
    }
}

#[test]
fn failed_hook_is_no_outage() {
    let mut fixture = Fixture::upgraded();
    let mut hook = service(1, "web-pre-start-1", 1);
    let spec = spec_of(&mut hook);
    spec.labels.insert(shoal_proto::spec::pre_start::LABEL.to_owned(), String::new());
    let restart = spec.task.get_or_insert_default().restart.get_or_insert_default();
    restart.set_condition(v1::RestartCondition::None);

    fixture.add_task(1, &hook, TaskState::Failed, |task| task.status.error = "exit code 3".into());
    assert_eq!(fixture.after(1), ["job_failed"]);
}
