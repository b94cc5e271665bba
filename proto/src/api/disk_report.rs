//! The rules for a [`DiskReport`] on which a node and the managers must agree.

use crate::v1::{DiskReport, DiskUser, DiskUserKind};

/// Bytes that the replacement of a task must free to be worth stopping the task for.
const MIN_FREED_BYTES: u64 = 8 << 20;
/// Files that the replacement must free instead, on a disk that lacks inodes.
const MIN_FREED_FILES: u64 = 256;
/// Multiple of those limits from which a task frees enough, whatever else uses the disk.
const AMPLE_FACTOR: u64 = 32;
/// A task that frees less must have this fraction of what all growing users have together.
const SHARE_DIVISOR: u64 = 10;

impl DiskReport {
    /// Maximum number of users in a report.
    pub const MAX_USERS: usize = 16;
    /// Maximum number of holders of one user.
    pub const MAX_HOLDERS: usize = 8;

    /// Returns how much `user` has of what the disk lacks: bytes or files.
    #[must_use]
    pub fn size_of(&self, user: &DiskUser) -> u64 {
        if self.lacks_inodes { user.files } else { user.bytes }
    }

    /// Returns what an update of the task would delete to make room for the new task: its writable
    /// layer or its logs, whichever is larger. Returns `None` if both are too small, or if another
    /// user has filled the disk and would take the freed space before the new task starts.
    #[must_use]
    pub fn freed_by_update(&self, task_id: &str) -> Option<DiskUserKind> {
        let min_size = if self.lacks_inodes { MIN_FREED_FILES } else { MIN_FREED_BYTES };
        // Images and the cluster state do not grow on a full disk.
        let may_grow = |user: &&DiskUser| {
            use DiskUserKind::{BuildCache, ClusterState, Images};
            !matches!(user.kind(), Images | BuildCache | ClusterState)
        };
        let sizes = self.users.iter().filter(may_grow).map(|user| self.size_of(user));
        let share = sizes.fold(0, u64::saturating_add) / SHARE_DIVISOR;
        let min_size = share.clamp(min_size, AMPLE_FACTOR * min_size);

        let is_freed = |user: &&DiskUser| {
            matches!(user.kind(), DiskUserKind::WritableLayer | DiskUserKind::Logs)
                && user.holders.iter().any(|holder| holder.task_id == task_id)
                && self.size_of(user) >= min_size
        };
        self.users.iter().find(is_freed).map(DiskUser::kind)
    }
}
