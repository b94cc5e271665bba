//! Kills the containers that use a mirror, including the helpers of backups and restores.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use rustix::fs::{major, minor};
use shoal_mirror::drbd::{is_mounted, mount_point};
use shoal_runtime::{Runtime, RuntimeError};

/// Number of a container's processes whose mounts are examined. An exiting process has none.
const MAX_EXAMINED_PROCESSES: usize = 4;

/// Sends SIGKILL to the containers in `known`, and to all others that mount data of the device in
/// `dir`. Does not wait for them to exit.
pub(super) fn kill(runtime: &Runtime, dir: &Path, known: &BTreeSet<String>) -> io::Result<()> {
    let root = fs::metadata(mount_point(dir)).ok().filter(|_| is_mounted(dir));
    let device = root.map(|root| format!("{}:{}", major(root.dev()), minor(root.dev())));
    let uses = |id: &str, device: &str| {
        let read = |pid: i32| fs::read(format!("/proc/{pid}/mountinfo")).ok();
        let mut tables =
            runtime.processes(id).into_iter().filter_map(read).take(MAX_EXAMINED_PROCESSES);
        tables.any(|table| mounts_data(&String::from_utf8_lossy(&table), device))
    };
    let mut result = Ok(());
    for id in runtime.list().map_err(io::Error::other)? {
        if known.contains(&id) || device.as_deref().is_some_and(|device| uses(&id, device)) {
            tracing::info!(container.id = id, "killing a user of a mirror that must be unmounted");
            match runtime.kill_all(&id) {
                Ok(()) | Err(RuntimeError::Missing(_)) => {}
                Err(error) => result = Err(io::Error::other(error)),
            }
        }
    }
    result
}

/// Returns whether a mount table has a subdirectory of `device`. A container that binds the host's
/// root has inherited the whole filesystem instead, and loses that mount without being killed.
fn mounts_data(table: &str, device: &str) -> bool {
    table.lines().any(|line| {
        let mut fields = line.split(' ');
        fields.nth(2) == Some(device) && fields.next() != Some("/")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_mount_is_not_a_use() {
        let table = "7 1 147:3 /_data/db /data rw - ext4 /dev/drbd3 rw\n\
                     8 1 147:4 / /host/mnt ro - ext4 /dev/drbd4 rw";
        let found = ["147:3", "147:4", "147:30"].map(|device| mounts_data(table, device));
        assert_eq!(found, [true, false, false]);
    }
}
