//! Removes what a killed agent leaves on the machine. Nothing here panics, because it also runs
//! while a failed test unwinds.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};

/// Sends SIGKILL to a process, if it still exists.
pub(crate) fn kill(pid: u32) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, Signal::KILL);
    }
}

fn subdirectories(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|dir| dir.path())
}

/// Kills the processes in a cgroup and its descendants.
pub(crate) fn kill_cgroup(group: &Path) {
    let members = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    members.lines().filter_map(|pid| pid.parse().ok()).for_each(kill);
    // With cgroup v1, a frozen process does not handle signals.
    let _ = fs::write(group.join("freezer.state"), "THAWED");
    subdirectories(group).for_each(|child| kill_cgroup(&child));
}

/// Removes a cgroup and its descendants. Gives their processes a few seconds to exit.
pub fn remove_cgroup(group: &Path) {
    subdirectories(group).for_each(|child| remove_cgroup(&child));
    for _ in 0..200 {
        if !fs::remove_dir(group).is_err_and(|error| error.kind() == ErrorKind::ResourceBusy) {
            return;
        }
        kill_cgroup(group);
        sleep(Duration::from_millis(20));
    }
}

/// Detaches all file systems below `dir`.
pub(crate) fn unmount_below(dir: &Path) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let paths = mounts.lines().rev().filter_map(|line| line.split(' ').nth(1)).map(Path::new);
    for path in paths.filter(|path| path.starts_with(dir)) {
        let _ = unmount(path, UnmountFlags::DETACH);
    }
}
