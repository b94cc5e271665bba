//! Converts `deploy.update_config` and `deploy.rollback_config`.

use shoal_proto::v1::{UpdateConfig, UpdateFailureAction, UpdateOrder};

use super::canary;
use crate::diagnostic::Log;
use crate::mapping_reader::{Section, parse_int};
use crate::value_error::ValueError;

pub(super) const UPDATE: &str = "update_config";
pub(super) const ROLLBACK: &str = "rollback_config";

/// Converts the update or rollback configuration in `key`. Returns `None` if nothing is set.
/// `replicas` is `None` unless the service is replicated.
pub(super) fn read(
    deploy: &mut Section<'_>,
    key: &str,
    replicas: Option<u64>,
    log: &mut Log,
) -> Option<UpdateConfig> {
    let mut section = deploy.subsection(key)?;
    let mut config = UpdateConfig {
        delay: section.duration("delay"),
        monitor: section.duration("monitor"),
        progress_deadline: section.duration("x-shoal-progress-deadline"),
        parallelism: section.parsed("parallelism", log, parse_int::<u64>),
        max_failure_ratio: section.parsed("max_failure_ratio", log, ratio).unwrap_or(0.0),
        ..UpdateConfig::default()
    };
    if key == UPDATE {
        config.canary = canary::read(&mut section, replicas, log);
    } else {
        section.reject(canary::KEY, "a rollback has no canary; move it to update_config", log);
    }

    let is_circular = |text: &str| key == ROLLBACK && text == "rollback";
    section.warn_no_effect_if("failure_action", is_circular, "a failed rollback pauses", log);
    let action = section.parsed("failure_action", log, |text| match text {
        "pause" => Ok(UpdateFailureAction::Pause),
        "continue" => Ok(UpdateFailureAction::Continue),
        "rollback" => Ok(UpdateFailureAction::Rollback),
        other if key == UPDATE => {
            Err(format!("invalid failure action {other:?}: expected pause, continue or rollback"))
        }
        other => Err(format!("invalid failure action {other:?}: expected pause or continue")),
    });
    // A failed canary would otherwise keep serving.
    let has_canary = config.canary.is_some();
    let default =
        if has_canary { UpdateFailureAction::Rollback } else { UpdateFailureAction::Pause };
    config.set_failure_action(action.unwrap_or(default));
    config.set_order(match section.text("order").as_deref() {
        Some("start-first") => UpdateOrder::StartFirst,
        _ => UpdateOrder::StopFirst,
    });
    section.finish(log);
    // A rollback without a config follows the update config, so explicit defaults matter.
    (key == ROLLBACK || config != UpdateConfig::default()).then_some(config)
}

fn ratio(text: &str) -> Result<f64, ValueError> {
    match text.parse::<f64>() {
        Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(ratio),
        _ => Err(ValueError::invalid("ratio", text, "a number from 0 to 1, such as 0.2")),
    }
}
