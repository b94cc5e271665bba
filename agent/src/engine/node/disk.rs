//! Whether the data folder's disk takes what is written: images, containers' files, logs, and on managers
//! the cluster's state. The managers are told when it does not, and give the node no new tasks.

use std::path::Path;
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use shoal_proto::ByteSize;
use shoal_proto::v1::{NodeCondition, UnschedulableReason};

use super::Node;
use crate::cluster::role::OwnRole;

const CHECK: Duration = Duration::from_secs(1);
/// With less room, in bytes, not even a small image or what an agent writes of a task is sure to fit.
const FULL: u64 = 8 << 20;
/// So much is to be free before it takes tasks again, so that one that is nearly full does not come and
/// go.
const ROOM: u64 = 2 * FULL;
/// The same of files, one for each so many bytes: a task takes some dozens.
const BYTES_PER_FILE: u64 = 64 << 10;

/// Never ends.
pub(crate) async fn watch(node: &Node, role: &OwnRole) {
    let mut check = tokio::time::interval(CHECK);
    loop {
        check.tick().await;
        let was_full = node.unschedulable_reason.borrow().is_some();
        let now = match role.has_stuck_log() {
            true => Some(NodeCondition::RaftLogUnwritable.with_message(format!(
                "cannot write to {}; free space or repair the disk",
                node.data_dir.display()
            ))),
            false => full(&node.data_dir, if was_full { ROOM } else { FULL }),
        };
        node.unschedulable_reason.send_if_modified(|before| {
            // How much is left exactly is no news.
            let is_news = before.is_some() != now.is_some();
            if is_news {
                match &now {
                    None => tracing::info!("the disk takes what is written again"),
                    Some(reason) => tracing::error!(%reason, "this node takes no new tasks"),
                }
                *before = now;
            }
            is_news
        });
    }
}

/// Has images go that nobody uses before the disk is full. Never ends.
pub(crate) async fn keep_room(node: &Node) {
    let mut check = tokio::time::interval(CHECK);
    check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        check.tick().await;
        if let Err(error) = node.images.make_room().await {
            tracing::debug!(%error, "can't make room by removing images");
        }
    }
}

/// Adds the state of the data directory to an error message if its disk is full.
///
/// `ENOSPC` during container setup names a path in the container, which does not identify the disk.
pub(crate) fn explain_failure(data_dir: &Path, message: String) -> String {
    match full(data_dir, FULL) {
        Some(reason) => format!("{message} ({reason})"),
        None => message,
    }
}

/// Why nothing more fits on the folder's disk; none when `least` bytes and their share of files do, or when nobody
/// can tell.
fn full(dir: &Path, least: u64) -> Option<UnschedulableReason> {
    let disk = statvfs(dir).ok()?;
    let free = disk.blocks_available() * disk.fragment_size();
    let dir = dir.display();
    if free < least {
        let (free, all) = (ByteSize(free), ByteSize(disk.blocks() * disk.fragment_size()));
        let message = format!("{free} of {all} free in {dir}; free some space");
        return Some(NodeCondition::DiskFull.with_message(message));
    }
    // Some file systems have no bound, and say 0 of 0.
    (disk.files() > 0 && disk.files_available() < least / BYTES_PER_FILE).then(|| {
        let inodes = disk.files_available();
        NodeCondition::DiskFull
            .with_message(format!("{inodes} inodes free in {dir}; remove some files"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_with_less_than_asked_for_is_full() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(full(dir.path(), 0), None);
        let words = full(dir.path(), u64::MAX).unwrap().to_string();
        assert!(words.starts_with("disk full: ") && words.contains("free some space"), "{words}");
        assert_eq!(full(&dir.path().join("missing"), u64::MAX), None);
    }
}
