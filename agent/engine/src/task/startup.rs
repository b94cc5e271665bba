//! Recognizes a command that fails during startup. The agent decides this because only its clock
//! excludes the time spent pulling the image and waiting for dependencies.

use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{TaskState, TaskStatus};

/// How long a task must be running before its startup is complete.
const STARTUP_PERIOD: Duration = Duration::from_secs(10);

/// Returns whether an exit code reports a failure of the command rather than a termination by an
/// operator or a host shutdown.
pub(super) fn is_own_failure(code: i32) -> bool {
    ![0, 128 + Signal::SIGKILL as i32, 128 + Signal::SIGTERM as i32].contains(&code)
}

/// Returns whether a task with this non-terminal status is still starting up at the time `at`.
pub(super) fn is_in_progress(status: &TaskStatus, at: SystemTime) -> bool {
    let since = status.since.as_ref().map_or(at, system_time);
    status.state() < TaskState::Running
        || at.duration_since(since).unwrap_or_default() < STARTUP_PERIOD
}

#[cfg(test)]
mod tests {
    use shoal_proto::api::time::timestamp;

    use super::*;

    #[test]
    fn startup_ends_ten_seconds_after_the_task_is_running() {
        let start = SystemTime::UNIX_EPOCH;
        for (state, seconds, expected) in [
            (TaskState::Starting, 600, true),
            (TaskState::Running, 9, true),
            (TaskState::Running, 10, false),
        ] {
            let since = Some(timestamp(start));
            let status = TaskStatus { state: state.into(), since, ..TaskStatus::default() };
            assert_eq!(is_in_progress(&status, start + Duration::from_secs(seconds)), expected);
        }
    }

    #[test]
    fn termination_is_not_a_failure_of_the_command() {
        assert_eq!([0, 1, 137, 139, 143].map(is_own_failure), [false, true, false, true, false]);
    }
}
