//! Service flags that configure rolling updates and rollbacks.

use std::time::Duration;

use clap::{Args, ValueEnum};
use shoal_proto::api::time::proto_duration;
use shoal_proto::units::duration;
use shoal_proto::v1::{UpdateConfig, UpdateFailureAction, UpdateOrder};

use super::edit;

/// The `--update-*` flags.
#[derive(Debug, Args)]
pub(super) struct UpdateConfigArgs {
    /// Maximum number of tasks updated simultaneously; 0 for all [default: 1]
    #[arg(long, value_name = "NUMBER")]
    update_parallelism: Option<u64>,
    /// Delay between task updates
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    update_delay: Option<Duration>,
    /// Whether to stop the old task before or after starting the new one [default: stop-first]
    #[arg(long, value_enum, value_name = "ORDER")]
    update_order: Option<Order>,
    /// Duration after each task update to monitor for failure [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    update_monitor: Option<Duration>,
    /// Action on update failure [default: pause]
    #[arg(long, value_enum, value_name = "ACTION")]
    update_failure_action: Option<Action>,
    /// Failure rate to tolerate during an update (0 to 1)
    #[arg(long, value_name = "RATIO", value_parser = ratio)]
    update_max_failure_ratio: Option<f64>,
    /// Fail the update if no task makes progress for this long [default: 10m]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    update_progress_deadline: Option<Duration>,
}

/// The `--rollback-*` flags.
#[derive(Debug, Args)]
pub(super) struct RollbackConfigArgs {
    /// Maximum number of tasks rolled back simultaneously; 0 for all [default: 1]
    #[arg(long, value_name = "NUMBER")]
    rollback_parallelism: Option<u64>,
    /// Delay between task rollbacks
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    rollback_delay: Option<Duration>,
    /// Whether to stop the old task before or after starting the new one [default: stop-first]
    #[arg(long, value_enum, value_name = "ORDER")]
    rollback_order: Option<Order>,
    /// Duration after each task rollback to monitor for failure [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    rollback_monitor: Option<Duration>,
    /// Action on rollback failure [default: pause]
    #[arg(long, value_enum, value_name = "ACTION")]
    rollback_failure_action: Option<RollbackAction>,
    /// Failure rate to tolerate during a rollback (0 to 1)
    #[arg(long, value_name = "RATIO", value_parser = ratio)]
    rollback_max_failure_ratio: Option<f64>,
    /// Fail the rollback if no task makes progress for this long [default: 10m]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    rollback_progress_deadline: Option<Duration>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Order {
    StopFirst,
    StartFirst,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Action {
    Pause,
    Continue,
    Rollback,
}

/// Failure actions for a rollback, which cannot itself be rolled back.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum RollbackAction {
    Pause,
    Continue,
}

fn ratio(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(ratio),
        _ => Err(format!("invalid ratio {text:?}: expected a number from 0 to 1, such as 0.2")),
    }
}

/// The values of either the update flags or the rollback flags.
struct RolloutOverrides {
    parallelism: Option<u64>,
    delay: Option<Duration>,
    order: Option<Order>,
    monitor: Option<Duration>,
    action: Option<UpdateFailureAction>,
    max_failure_ratio: Option<f64>,
    progress_deadline: Option<Duration>,
}

impl RolloutOverrides {
    fn apply(&self, config: &mut Option<UpdateConfig>) {
        edit(config, |config: &mut UpdateConfig| {
            config.parallelism = self.parallelism.or(config.parallelism);
            config.delay = self.delay.map(proto_duration).or(config.delay);
            match self.order {
                Some(Order::StopFirst) => config.set_order(UpdateOrder::StopFirst),
                Some(Order::StartFirst) => config.set_order(UpdateOrder::StartFirst),
                None => {}
            }
            config.monitor = self.monitor.map(proto_duration).or(config.monitor);
            if let Some(action) = self.action {
                config.set_failure_action(action);
            }
            config.max_failure_ratio = self.max_failure_ratio.unwrap_or(config.max_failure_ratio);
            config.progress_deadline =
                self.progress_deadline.map(proto_duration).or(config.progress_deadline);
        });
    }
}

impl UpdateConfigArgs {
    pub(super) fn apply(&self, config: &mut Option<UpdateConfig>) {
        let overrides = RolloutOverrides {
            parallelism: self.update_parallelism,
            delay: self.update_delay,
            order: self.update_order,
            monitor: self.update_monitor,
            action: self.update_failure_action.map(|action| match action {
                Action::Pause => UpdateFailureAction::Pause,
                Action::Continue => UpdateFailureAction::Continue,
                Action::Rollback => UpdateFailureAction::Rollback,
            }),
            max_failure_ratio: self.update_max_failure_ratio,
            progress_deadline: self.update_progress_deadline,
        };
        overrides.apply(config);
    }
}

impl RollbackConfigArgs {
    pub(super) fn apply(&self, config: &mut Option<UpdateConfig>) {
        let overrides = RolloutOverrides {
            parallelism: self.rollback_parallelism,
            delay: self.rollback_delay,
            order: self.rollback_order,
            monitor: self.rollback_monitor,
            action: self.rollback_failure_action.map(|action| match action {
                RollbackAction::Pause => UpdateFailureAction::Pause,
                RollbackAction::Continue => UpdateFailureAction::Continue,
            }),
            max_failure_ratio: self.rollback_max_failure_ratio,
            progress_deadline: self.rollback_progress_deadline,
        };
        // A rollback without a config follows the update config, so explicit defaults matter.
        if overrides.order.is_some() || overrides.max_failure_ratio.is_some() {
            config.get_or_insert_default();
        }
        overrides.apply(config);
    }
}
