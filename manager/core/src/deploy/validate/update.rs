//! Rejects restart, update and schedule settings that are contradictory or have excessive
//! durations.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::std_duration;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    RestartCondition, ServiceSpec, TaskSpec, UpdateConfig, UpdateFailureAction, UpdateOrder,
};

use super::{SpecError, invalid};
use crate::rules::cron_schedule::Schedule;

/// Maximum restart delay, stop grace period and monitor period of a task.
const MAX_TASK_WAIT: Duration = Duration::from_secs(86_400);
/// Maximum update delay, progress deadline and time limit of a job.
const MAX_UPDATE_WAIT: Duration = Duration::from_secs(366 * 86_400);

pub(super) fn check(
    object: &str,
    spec: &ServiceSpec,
    task: &TaskSpec,
    now: SystemTime,
) -> Result<(), SpecError> {
    let mode = spec.mode.as_ref().and_then(|mode| mode.mode.as_ref());
    let is_job = matches!(mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)));
    for (field, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
        let Some(config) = config else { continue };
        if is_job {
            let rule =
                format!("{field}: not supported for jobs, which are rerun instead of updated");
            return Err(invalid(object, rule));
        }
        check_config(object, field, config, task)?;
    }

    let back = spec.rollback.as_ref().map(UpdateConfig::failure_action);
    if back == Some(UpdateFailureAction::Rollback) {
        let rule = "rollback: the failure action must be pause or continue; a rollback cannot be rolled \
             back";
        return Err(invalid(object, rule));
    }

    check_canary(object, spec)?;

    let restart = task.restart.unwrap_or_default();
    if restart.condition() == RestartCondition::None && restart.max_attempts > 0 {
        let rule = "restart: max_attempts cannot be used with the condition none";
        return Err(invalid(object, rule));
    }

    let grace = task.container.as_ref().and_then(|container| container.stop_grace_period.as_ref());
    for (name, wait) in
        [("a restart delay", restart.delay.as_ref()), ("a stop grace period", grace)]
    {
        if wait.is_some_and(|wait| std_duration(wait) > MAX_TASK_WAIT) {
            let rule = format!("{name} of more than 24 h is not allowed");
            return Err(invalid(object, rule));
        }
    }

    if let Some(timeout) = &spec.job_timeout {
        if !is_job {
            let rule =
                "timeout: only jobs can have a time limit; use mode replicated-job or global-job";
            return Err(invalid(object, rule));
        }
        if timeout.seconds < 0 || timeout.nanos < 0 || std_duration(timeout) > MAX_UPDATE_WAIT {
            return Err(invalid(object, "timeout: must be between 0 and 366 days"));
        }
    }

    let Some(schedule) = &spec.schedule else { return Ok(()) };
    if !is_job {
        let rule = "schedule: only jobs can be scheduled; use mode replicated-job or global-job";
        return Err(invalid(object, rule));
    }
    let checked = Schedule::from_spec(schedule).and_then(|schedule| schedule.check(now));
    checked.map_err(|error| invalid(object, error.to_string()))
}

/// The size of a canary is not compared with the replica count, which a scale may lower at any time.
fn check_canary(object: &str, spec: &ServiceSpec) -> Result<(), SpecError> {
    if spec.rollback.is_some_and(|config| config.canary.is_some()) {
        return Err(invalid(object, "rollback: a rollback cannot have a canary"));
    }

    let Some(canary) = spec.update.and_then(|config| config.canary) else { return Ok(()) };
    if canary.replicas == 0 {
        return Err(invalid(object, "update: a canary needs at least 1 replica"));
    }
    let duration = canary.duration.as_ref().map(std_duration);
    if duration.is_some_and(|duration| duration.is_zero() || duration > MAX_UPDATE_WAIT) {
        return Err(invalid(
            object,
            "update: a canary must last more than 0 s, and at most a year",
        ));
    }
    Ok(())
}

fn check_config(
    object: &str,
    field: &str,
    config: &UpdateConfig,
    task: &TaskSpec,
) -> Result<(), SpecError> {
    let duration = |set: &Option<shoal_proto::ProtoDuration>| set.as_ref().map(std_duration);
    if !(0.0..=1.0).contains(&config.max_failure_ratio) {
        let ratio = config.max_failure_ratio;
        let rule = format!("{field}: the max failure ratio {ratio} is not between 0 and 1");
        return Err(invalid(object, rule));
    }

    for (name, set) in [("delay", &config.delay), ("progress deadline", &config.progress_deadline)]
    {
        if duration(set).is_some_and(|set| set > MAX_UPDATE_WAIT) {
            let rule = format!("{field}: a {name} of more than a year is not allowed");
            return Err(invalid(object, rule));
        }
    }

    let deadline = duration(&config.progress_deadline);
    if deadline.is_some_and(|deadline| deadline.is_zero()) {
        return Err(invalid(
            object,
            format!("{field}: the progress deadline must be greater than 0"),
        ));
    }

    let monitor = duration(&config.monitor).unwrap_or_default();
    if monitor > MAX_TASK_WAIT {
        let rule = format!("{field}: a monitor period of more than a day is not allowed");
        return Err(invalid(object, rule));
    }
    if config.order() == UpdateOrder::StartFirst && task.fenced {
        let rule =
            format!("{field}: start-first runs two tasks of a slot at once, which fencing forbids");
        return Err(invalid(object, rule));
    }
    Ok(())
}
