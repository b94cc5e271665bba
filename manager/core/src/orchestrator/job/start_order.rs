//! Starts scheduled runs after the services of their stack, when a stack starts or a restored
//! cluster resumes. A scheduled job rarely has `depends_on`, because its services normally run.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};

use crate::orchestrator::{counts, run_state};
use crate::store::{Service, Store};

/// Interval between checks of the awaited services, whose events do not queue the job.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time after a start at which runs no longer wait, so that a broken service cannot block them.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns whether the job was started so recently that its runs may be held back.
pub(in crate::orchestrator) fn has_just_started(job: &Service, now: SystemTime) -> bool {
    job.run.changed_at.as_ref().is_some_and(|at| abs_diff(now, system_time(at)) < START_TIMEOUT)
}

/// Names a service that the run of a recently started, scheduled job waits for.
pub(super) fn waiting_reason(store: &Store, job: &Service, now: SystemTime) -> Option<String> {
    let has_scheduled_run = job.spec.schedule.is_some() && job.job.ended_at.is_none();
    if !has_scheduled_run || !has_just_started(job, now) {
        return None;
    }

    let awaited = store
        .stack_services(job.stack?)
        .find(|service| is_starting(store, service) && !depends_on(store, service, job))?;
    Some(format!("waiting for {} to start", awaited.spec.name))
}

fn is_starting(store: &Store, service: &Service) -> bool {
    if service.is_job() || service.is_stopped() {
        return false;
    }
    let tasks = counts(store, service);
    tasks.running == 0 && tasks.desired > 0
}

fn depends_on(store: &Store, service: &Service, job: &Service) -> bool {
    run_state::dependencies(store, vec![service], |_| true).contains_key(&job.id)
}
