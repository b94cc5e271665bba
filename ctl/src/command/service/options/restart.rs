//! Service flags for the restart policy.

use std::time::Duration;

use clap::{Args, ValueEnum};
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::{RestartCondition, RestartPolicy, TaskSpec, UnhealthyAction};

use super::edit;

/// Restart policy flags.
#[derive(Debug, Args)]
pub(super) struct Restart {
    /// Restart a task when the condition is met [default: any; on-failure for jobs; none for
    /// scheduled jobs]
    #[arg(long, value_enum, value_name = "CONDITION")]
    restart_condition: Option<Condition>,
    /// Delay before a restart (up to 24h); doubles with each consecutive failure
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    restart_delay: Option<Duration>,
    /// Maximum number of restarts within the window before giving up; 0 for unlimited
    #[arg(long, value_name = "TIMES")]
    restart_max_attempts: Option<u32>,
    /// Window over which restart attempts are counted [default: unbounded]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    restart_window: Option<Duration>,
    /// Reaction to a container that fails its health check [default: restart]
    #[arg(long, value_enum, value_name = "ACTION")]
    on_unhealthy: Option<OnUnhealthy>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum OnUnhealthy {
    Report,
    Restart,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Condition {
    None,
    OnFailure,
    Any,
}

impl Restart {
    /// Returns whether `--restart-condition any` is set.
    pub(super) fn is_always(&self) -> bool {
        matches!(self.restart_condition, Some(Condition::Any))
    }

    pub(super) fn apply(&self, task: &mut TaskSpec) {
        match self.on_unhealthy {
            Some(OnUnhealthy::Report) => task.set_on_unhealthy(UnhealthyAction::Report),
            Some(OnUnhealthy::Restart) => task.set_on_unhealthy(UnhealthyAction::Restart),
            None => {}
        }
        edit(&mut task.restart, |policy: &mut RestartPolicy| {
            policy.require_successful_start &= self.restart_condition.is_none();
            match self.restart_condition {
                Some(Condition::None) => policy.set_condition(RestartCondition::None),
                Some(Condition::OnFailure) => policy.set_condition(RestartCondition::OnFailure),
                Some(Condition::Any) => policy.set_condition(RestartCondition::Any),
                None => {}
            }
            policy.delay = self.restart_delay.map(proto_duration).or(policy.delay);
            policy.max_attempts = self.restart_max_attempts.unwrap_or(policy.max_attempts);
            policy.window = self.restart_window.map(proto_duration).or(policy.window);
        });
    }
}
