//! The wording of a rollout's progress, and of tasks that were killed after their grace period.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::time::{proto_duration, std_duration, system_time};
use crate::ProtoDuration;
use crate::units::duration;
use crate::v1::{HistoryEntry, KilledTask, ServiceProgress, TaskStatus};

impl ServiceProgress {
    /// Describes the progress, as in `1/4 updated, 4/4 running; the next starts in 59m`.
    #[must_use]
    pub fn describe(&self, now: SystemTime) -> String {
        let Self { up, running, desired, .. } = self;
        let counts = if running > up {
            format!("{up}/{desired} updated, {running}/{desired} running")
        } else {
            format!("{up}/{desired} {}", self.state())
        };

        match self.time_to_next_start(now) {
            Some(left) => format!("{counts}; the next starts in {}", duration::format(left)),
            None => counts,
        }
    }

    /// Returns the rest of the update delay in whole seconds, or in whole minutes from two minutes.
    fn time_to_next_start(&self, now: SystemTime) -> Option<Duration> {
        let left = system_time(&self.next_start_at?).duration_since(now).ok()?;
        match left.as_secs() {
            0 => None,
            seconds @ 1..120 => Some(Duration::from_secs(seconds)),
            seconds => Some(Duration::from_secs(seconds / 60 * 60)),
        }
    }
}

impl TaskStatus {
    /// Returns `killed after stop_grace_period (10s)` if the container outlasted that period.
    #[must_use]
    pub fn describe_kill(&self) -> Option<String> {
        self.killed_after.as_ref().map(describe_kill)
    }
}

impl HistoryEntry {
    /// Name of the attribute with the grace period after which a task was killed.
    pub const KILLED_AFTER: &'static str = "killedAfter";

    /// Returns the value of the attribute `name`.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        let found = self.attributes.iter().find(|attribute| attribute.name == name)?;
        Some(&found.value)
    }

    /// Returns the task if this event reports that it was killed after its grace period.
    #[must_use]
    pub fn killed_task(&self) -> Option<KilledTask> {
        let period = duration::parse(self.attribute(Self::KILLED_AFTER)?).ok()?;
        Some(KilledTask { name: self.name.clone(), grace_period: Some(proto_duration(period)) })
    }
}

impl fmt::Display for KilledTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} was {}", self.name, describe_kill(&self.grace_period.unwrap_or_default()))
    }
}

fn describe_kill(grace_period: &ProtoDuration) -> String {
    format!("killed after stop_grace_period ({})", duration::format(std_duration(grace_period)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::time::timestamp;
    use crate::v1::TaskState;

    #[test]
    fn progress_separates_updated_from_running() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        for (up, running, next_start, expected) in [
            (4, 4, None, "4/4 running"),
            (1, 1, None, "1/4 running"),
            // A manager of release 0.3 does not count the running tasks.
            (1, 0, None, "1/4 running"),
            (1, 3, None, "1/4 updated, 3/4 running"),
            (1, 4, Some(3690), "1/4 updated, 4/4 running; the next starts in 59m"),
            (1, 4, Some(190), "1/4 updated, 4/4 running; the next starts in 1m30s"),
            (1, 4, Some(99), "1/4 updated, 4/4 running"),
        ] {
            let progress = ServiceProgress {
                up,
                running,
                desired: 4,
                state: TaskState::Running.into(),
                next_start_at: next_start.map(|seconds| timestamp(at(seconds))),
                ..ServiceProgress::default()
            };
            assert_eq!(progress.describe(at(100)), expected);
        }
    }
}
