//! Separates the cause of a failure from the output of commands in containers.
//!
//! The error of a health check, hook or dump command quotes its output, which can contain secrets
//! and must not reach a notifier unrequested. Whether an error can be of that kind follows from the
//! spec and the typed status. Its text is never inspected, so this works for any node version.

use shoal_proto::v1::{Health, TaskState, TrafficVerdict, VolumeOperation, VolumeOperationKind};

use crate::store::{Task, Volume};

/// Why something failed.
#[derive(Debug)]
pub(super) struct Cause<'a> {
    /// A description without any command's output. May be empty.
    pub(super) summary: String,
    /// The whole error, if `summary` does not quote it.
    pub(super) detail: &'a str,
}

impl<'a> Cause<'a> {
    /// Wraps an error that may contain a command's output.
    pub(super) fn withheld(error: &'a str) -> Self {
        Self { summary: String::new(), detail: error }
    }

    /// Wraps an error that cannot contain a command's output.
    pub(super) fn quoted(error: &str) -> Self {
        Self { summary: error.to_owned(), detail: "" }
    }

    /// Wraps the error of a rollout. Of its text, only a failing `verdict` is safe to quote.
    pub(super) fn of_rollout(verdict: Option<TrafficVerdict>, error: &'a str) -> Self {
        let failure = verdict.filter(TrafficVerdict::is_failure);
        let summary = failure.map(|verdict| verdict.to_string()).unwrap_or_default();
        let detail = if error == summary { "" } else { error };
        Self { summary, detail }
    }

    /// Explains why a task terminated.
    pub(super) fn of_task(task: &'a Task) -> Self {
        let status = &task.status;
        if status.is_stopped_by_host() {
            return Self::quoted("a host shutdown interrupted it");
        }
        if status.error.is_empty() {
            let has_exited = task.state().is_terminal();
            return Self::quoted(if has_exited { "its command exited with code 0" } else { "" });
        }

        let has_hooks =
            task.spec.container.as_ref().is_some_and(|container| !container.post_start.is_empty());
        let has_commands = has_hooks || status.health() != Health::None;
        // A rejected task never had a running container.
        if task.state() == TaskState::Rejected || !has_commands {
            return Self::quoted(&status.error);
        }

        let summary = match (status.health(), status.exit_code) {
            (Health::Unhealthy, _) => "it was unhealthy".to_owned(),
            (Health::Starting, _) => "it never became healthy".to_owned(),
            (_, Some(code)) => format!("exit code {code}"),
            (_, None) => String::new(),
        };
        Self { summary, detail: &status.error }
    }

    /// Explains why a volume's last backup failed.
    pub(super) fn of_backup(volume: &'a Volume) -> Self {
        // After any other operation, it is unknown which backup the error belongs to.
        let is_file_backup = |last: &VolumeOperation| {
            use VolumeOperationKind::{Backup, OfflineBackup};
            let policy = last.job(&volume.name).and_then(|job| job.policy.as_ref());
            matches!(last.kind(), Backup | OfflineBackup)
                && !last.is_running()
                && policy.is_some_and(|policy| policy.dump.is_none())
        };
        match volume.operation.as_ref().is_none_or(is_file_backup) {
            true => Self::quoted(&volume.backup.error),
            false => Self::withheld(&volume.backup.error),
        }
    }
}
