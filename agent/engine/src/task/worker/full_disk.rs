//! Starts a task on a full disk: in the space that its update frees, or else in the node's reserve.

use std::time::Duration;

use shoal_proto::v1::{DiskUserKind, TaskActivity, TaskState};

use super::{TaskError, Worker};
use crate::node::disk;
use crate::task::storage_reuse;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longest pause between two starts on a full disk, in polls. Each start costs Raft writes.
const MAX_RETRY_POLLS: u32 = 300;
/// Bytes that are kept of each log that an update deletes to free a full disk.
const KEPT_LOG_BYTES: u64 = 1 << 20;

impl Worker {
    pub(super) fn is_disk_full(&self) -> bool {
        self.node.unschedulable_reason.borrow().is_some()
    }

    /// Returns the predecessors whose replacement frees space on the full disk, and what it frees.
    fn freed_by_update(&self) -> Vec<(&str, DiskUserKind)> {
        if !self.is_disk_full() {
            return Vec::new();
        }
        let warnings = self.node.warnings.borrow();
        let Some(report) = &warnings.disk_report else { return Vec::new() };
        let updated = self.task.predecessors.iter().filter(|older| !older.same_spec);
        let ids = updated.map(|older| older.task_id.as_str());
        ids.filter_map(|id| Some((id, report.freed_by_update(id)?))).collect()
    }

    /// Returns whether the disk is full, and this task's update frees space on it.
    pub(super) fn frees_space(&self) -> bool {
        !self.freed_by_update().is_empty()
    }

    /// On a full disk, deletes what the update discards before the task writes anything.
    pub(super) async fn make_room(&mut self) -> Result<(), TaskError> {
        // The managers stop such a predecessor first, even in a start-first update.
        while self.freed_by_update().iter().any(|(id, _)| self.node.runtime.exists(id)) {
            self.until_next_poll().await?;
        }

        if self.freed_by_update().iter().any(|(_, kind)| *kind == DiskUserKind::Logs) {
            self.trim_earlier_logs().await;
        }
        if self.is_disk_full() {
            storage_reuse::discard_layers(&self.node, &self.task).await;
        }
        Ok(())
    }

    /// Shortens the logs of the slot's finished tasks.
    async fn trim_earlier_logs(&self) {
        let mut earlier = crate::task::all(&self.node);
        earlier.retain(|other| {
            let status = self.node.statuses.status(&other.id).unwrap_or_default();
            storage_reuse::is_same_slot(other, &self.task) && status.state().is_terminal()
        });
        let logs = self.node.task_logs.clone();
        let trim = move || earlier.iter().for_each(|task| logs.trim(&task.id, KEPT_LOG_BYTES));
        // The start does not depend on the result.
        let _ = crate::span::spawn_blocking(trim).await;
    }

    /// Waits until the task's state is on disk. Its files would otherwise be garbage collected
    /// after a reboot.
    pub(super) async fn until_on_disk(&mut self) -> Result<(), TaskError> {
        if self.node.statuses.is_on_disk() {
            return Ok(());
        }

        self.release_reserve();
        self.report_awaiting_space();
        let mut desired = self.desired.clone();
        tokio::select! {
            () = self.node.statuses.until_on_disk() => Ok(()),
            () = Self::until_shutdown(&mut desired) => Err(TaskError::Shutdown),
        }
    }

    /// Returns whether the start that has just failed had no space. A rejection would count against
    /// the restart policy, and could leave the slot down after space has been freed.
    pub(super) fn has_started_without_space(&self) -> bool {
        self.status.state() == TaskState::Starting && disk::is_exhausted(&self.node.data_dir)
    }

    /// Waits until the disk has room, or for a time that doubles with the earlier `failures`. Root
    /// may be able to write to a filesystem that reports no available space.
    pub(super) async fn until_worth_retrying(&mut self, failures: u32) -> Result<(), TaskError> {
        self.release_reserve();
        self.report_awaiting_space();
        for _ in 0..2_u32.saturating_pow(failures).min(MAX_RETRY_POLLS) {
            self.until_next_poll().await?;
            if !disk::is_exhausted(&self.node.data_dir) {
                break;
            }
        }
        Ok(())
    }

    /// Waits until the node accepts tasks again.
    pub(super) async fn until_disk_recovers(&mut self) -> Result<(), TaskError> {
        self.report_awaiting_space();
        while self.is_disk_full() {
            self.until_next_poll().await?;
        }
        Ok(())
    }

    fn release_reserve(&self) {
        if disk::is_exhausted(&self.node.data_dir) {
            disk::release_reserve(&self.node.data_dir);
        }
    }

    fn report_awaiting_space(&mut self) {
        self.report_activity(
            self.status.state(),
            TaskActivity::AwaitingDiskSpace,
            "waiting for free space on the node's disk",
        );
    }

    /// Waits for the next poll, or fails if the task is shut down.
    async fn until_next_poll(&mut self) -> Result<(), TaskError> {
        match tokio::time::timeout(POLL_INTERVAL, Self::until_shutdown(&mut self.desired)).await {
            Ok(()) => Err(TaskError::Shutdown),
            Err(_) => Ok(()),
        }
    }
}
