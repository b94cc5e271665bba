//! The restart policy of a scheduled job whose spec has none: each run is attempted once, because a
//! repeated run repeats its effects and blocks the later runs.
//!
//! Until release 0.3, such a job retried without limit. A job from then keeps that policy until a spec
//! names another, so an unchanged deploy changes nothing.

use shoal_proto::v1::{RestartCondition, RestartPolicy, ServiceSpec};

use crate::store::Service;

/// Sets the restart policy of `spec` if it is scheduled and has none. `old` is the existing service.
/// Returns the new value of [`shoal_proto::v1::JobStatus::has_current_retry_default`].
pub(super) fn apply_default(spec: &mut ServiceSpec, old: Option<&Service>) -> bool {
    if spec.schedule.is_none() {
        return false;
    }

    let former = old.filter(|old| predates_default(old)).map(|old| old.spec.task().restart);
    let task = spec.task.get_or_insert_default();
    if task.restart.is_none() {
        let kept = former.filter(|policy| is_former_default(*policy));
        task.restart = kept.unwrap_or_else(|| Some(policy_with(RestartCondition::None)));
    }
    former != Some(task.restart)
}

fn predates_default(service: &Service) -> bool {
    service.spec.schedule.is_some() && !service.job.has_current_retry_default
}

/// Returns whether release 0.3 stored `policy` for a job that named none. That depended on the client,
/// and on the other keys of a compose file.
fn is_former_default(policy: Option<RestartPolicy>) -> bool {
    [RestartCondition::Any, RestartCondition::OnFailure]
        .map(policy_with)
        .contains(&policy.unwrap_or_default())
}

fn policy_with(condition: RestartCondition) -> RestartPolicy {
    RestartPolicy { condition: condition.into(), ..RestartPolicy::default() }
}

#[cfg(test)]
mod tests {
    use RestartCondition::{Any, OnFailure};
    use shoal_proto::v1::Schedule;

    use super::*;
    use crate::testing::{service, spec_of};

    /// Returns a scheduled job as release 0.3 stored it.
    fn stored_job(restart: Option<RestartPolicy>) -> Service {
        let mut job = service(1, "report", 1);
        let spec = spec_of(&mut job);
        spec.schedule = Some(Schedule { cron: "@daily".to_owned(), ..Schedule::default() });
        spec.task.get_or_insert_default().restart = restart;
        job
    }

    #[test]
    fn job_of_an_earlier_release_keeps_its_retries_until_a_spec_decides() {
        let once = Some(policy_with(RestartCondition::None));
        let retries = Some(policy_with(OnFailure));
        let limited = Some(RestartPolicy { max_attempts: 3, ..policy_with(OnFailure) });
        // The stored policy, the policies of the following specs, and the result.
        for (stored, specs, expected) in [
            (retries, vec![None, None], retries),
            (Some(policy_with(Any)), vec![None], Some(policy_with(Any))),
            (None, vec![None], None),
            // A rollback sends the stored policy again.
            (retries, vec![retries, None], retries),
            (retries, vec![once], once),
            (retries, vec![limited, retries, None], once),
            (limited, vec![limited, None], once),
        ] {
            let mut job = stored_job(stored);
            for restart in &specs {
                let mut spec = (*stored_job(*restart).spec).clone();
                job.job.has_current_retry_default = apply_default(&mut spec, Some(&job));
                job.spec = spec.into();
            }
            assert_eq!(job.spec.task().restart, expected, "{stored:?}, then {specs:?}");
        }
    }
}
