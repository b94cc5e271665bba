//! Monitors the disk that holds images, container files, logs and Raft state. While it is full or
//! failing, the managers schedule no new tasks on this node.

use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use rustix::fs::{FallocateFlags, fallocate, ftruncate};
use shoal_image::{ImageExpiry, ImageStore};
use shoal_proto::v1::{Finding, HostCheck, NodeCondition, RemedyKind, UnschedulableReason};
use shoal_proto::{ByteSize, advice};
use shoal_spawn::sync::Modify as _;
use shoal_spawn::timer;

use super::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Free bytes below which the disk counts as full, since even a small image or a task's state may
/// not fit.
const FULL_THRESHOLD: u64 = 8 << 20;
/// Free bytes required to accept tasks again. Higher than the full threshold to avoid flapping.
const RESUME_THRESHOLD: u64 = 2 * FULL_THRESHOLD;
/// Ratio that converts the byte thresholds to free inodes. A task needs a few dozen.
const BYTES_PER_FILE: u64 = 64 << 10;
/// Free bytes below which a failed start is blamed on the disk.
const EXHAUSTED_THRESHOLD: u64 = 1 << 20;
/// A file whose deletion lets a stopped task start on a full disk, so that its files can be deleted.
const RESERVE_FILE: &str = "start-reserve";
const RESERVE_BYTES: u64 = 2 << 20;
/// Percentage of used bytes or inodes at which the disk counts as nearly full.
const WARNING_PERCENT: u64 = 90;
/// Percentage below which the warning ends.
const WARNING_RESET_PERCENT: u64 = 88;

/// Updates the node's unschedulable reason from the state of the disk. Never returns.
pub(crate) async fn watch(node: &Node, has_stuck_log: &(dyn Fn() -> bool + Sync)) {
    let mut check = timer::interval(CHECK_INTERVAL);
    loop {
        check.tick().await;
        update_warning(node);
        let was_full = node.unschedulable_reason.borrow().is_some();
        let reason = if has_stuck_log() {
            Some(NodeCondition::RaftLogUnwritable.with_message(format!(
                "cannot write to {}; free space or repair the disk",
                node.data_dir.display()
            )))
        } else {
            let min_free = if was_full { RESUME_THRESHOLD } else { FULL_THRESHOLD };
            full_reason(&node.data_dir, min_free)
        };

        if reason.is_none() {
            keep_reserve(&node.data_dir);
        }

        node.unschedulable_reason.modify_if(|before| {
            // Report only transitions, not changes in the amount of free space.
            let changed = before.is_some() != reason.is_some();
            if changed {
                match &reason {
                    None => tracing::info!("the disk is writable again"),
                    // The managers raise an alert. A logged error would outlast it as a note.
                    Some(reason) => {
                        tracing::warn!(%reason, "this node is not accepting new tasks")
                    }
                }
                *before = reason;
            }
            changed
        });
    }
}

/// Allocates the reserve if it is missing. Without it, a task waits until space has been freed.
fn keep_reserve(data_dir: &Path) {
    let path = data_dir.join(RESERVE_FILE);
    if fs::metadata(&path).is_ok_and(|file| file.len() >= RESERVE_BYTES) {
        return;
    }
    if let Ok(file) = fs::File::create(&path) {
        // Not every filesystem can allocate in advance.
        let _ = fallocate(&file, FallocateFlags::empty(), 0, RESERVE_BYTES)
            .or_else(|_| ftruncate(&file, RESERVE_BYTES));
    }
}

/// Frees the reserve, if it is still there.
pub(crate) fn release_reserve(data_dir: &Path) {
    let _ = fs::remove_file(data_dir.join(RESERVE_FILE));
}

/// Returns whether the disk has too little room even for the files of a starting container.
pub(crate) fn is_exhausted(data_dir: &Path) -> bool {
    full_reason(data_dir, EXHAUSTED_THRESHOLD).is_some()
}

/// Warns the managers while the disk is nearly full.
fn update_warning(node: &Node) {
    let was_warning = !node.warnings.borrow().disk.is_empty();
    let limit = if was_warning { WARNING_RESET_PERCENT } else { WARNING_PERCENT };
    let warning = usage_warning(&node.data_dir, limit);
    if warning.is_some() != was_warning {
        node.warnings.modify(|warnings| warnings.disk = warning.unwrap_or_default());
    }
}

/// Returns a finding if the filesystem of `dir` is full or nearly full.
pub(crate) fn check_space(dir: &Path) -> Option<Finding> {
    let note = "\"ctl system df\" and ";
    let fix = advice!(
        "see what fills it in \"ctl status\", run {note}\"{prune}\", or enlarge the disk",
        prune = RemedyKind::PruneImages.with_command("", "ctl system prune").with_note(note)
    );
    match full_reason(dir, FULL_THRESHOLD) {
        Some(full) => Some(HostCheck::Disk.error(full.message, fix)),
        None => Some(HostCheck::Disk.warning(usage_warning(dir, WARNING_PERCENT)?, fix)),
    }
}

/// Returns a finding if the mirror of `volume`, which is mounted at `dir`, is nearly full.
pub(crate) fn check_mirror_space(volume: &str, dir: &Path, was_warning: bool) -> Option<Finding> {
    let limit = if was_warning { WARNING_RESET_PERCENT } else { WARNING_PERCENT };
    let problem = format!("mirrored volume {volume} {}", high_usage(dir, limit)?);
    Some(HostCheck::Disk.warning(problem, "delete files, or raise x-shoal-mirror and deploy"))
}

fn usage_warning(dir: &Path, limit: u64) -> Option<String> {
    Some(format!("{} {}", dir.display(), high_usage(dir, limit)?))
}

fn high_usage(dir: &Path, limit: u64) -> Option<String> {
    let disk = statvfs(dir).ok()?;
    let usage = [
        ("space", disk.blocks().saturating_sub(disk.blocks_free()), disk.blocks_available()),
        ("inodes", disk.files().saturating_sub(disk.files_free()), disk.files_available()),
    ];
    usage.into_iter().find_map(|(what, used, available)| {
        // As in df(1), the space that is reserved for root does not count.
        let percent = used.saturating_mul(100).checked_div(used.saturating_add(available))?;
        (percent >= limit).then(|| format!("has used {WARNING_PERCENT}% or more of its {what}"))
    })
}

/// Removes expired images, and evicts unused images before the disk fills up. Never returns.
pub(crate) async fn evict_images(images: &ImageStore) {
    let mut check = timer::interval(CHECK_INTERVAL);
    let mut expiry = ImageExpiry::new(images);
    loop {
        check.tick().await;
        if let Err(error) = images.reclaim_space().await {
            tracing::debug!(%error, "cannot free disk space by removing images");
        }
        if let Err(error) = expiry.run_if_due().await {
            tracing::debug!(%error, "cannot remove expired images");
        }
    }
}

/// Adds the state of the data directory to an error message if its disk is full.
///
/// `ENOSPC` during container setup names a path in the container, which does not identify the disk.
pub(crate) fn explain_failure(data_dir: &Path, message: String) -> String {
    match full_reason(data_dir, FULL_THRESHOLD) {
        Some(reason) => format!("{message} ({reason})"),
        None => message,
    }
}

/// Returns a message if the filesystem has fewer than `min_free` free bytes or too few inodes.
/// Returns `None` otherwise, or if it cannot be queried.
fn full_reason(dir: &Path, min_free: u64) -> Option<UnschedulableReason> {
    let disk = statvfs(dir).ok()?;
    let free = disk.blocks_available() * disk.fragment_size();
    let dir = dir.display();
    if free < min_free {
        let (free, all) = (ByteSize(free), ByteSize(disk.blocks() * disk.fragment_size()));
        let message = format!("{free} of {all} free in {dir}; free some space");
        return Some(NodeCondition::DiskFull.with_message(message));
    }
    // Filesystems without an inode limit report 0 of 0.
    (disk.files() > 0 && disk.files_available() < min_free / BYTES_PER_FILE).then(|| {
        let inodes = disk.files_available();
        NodeCondition::DiskFull
            .with_message(format!("{inodes} inodes free in {dir}; remove some files"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_full_below_threshold() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(full_reason(dir.path(), 0), None);
        let message = full_reason(dir.path(), u64::MAX).unwrap().to_string();
        assert!(
            message.starts_with("disk full: ") && message.contains("free some space"),
            "{message}"
        );
        assert_eq!(full_reason(&dir.path().join("missing"), u64::MAX), None);
    }
}
