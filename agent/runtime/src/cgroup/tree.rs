//! Operations on a container's cgroup and on any child cgroups created inside it, for example by
//! systemd or a nested engine.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

use crate::sys::Process;

/// Returns the cgroup and its descendants, parents first.
pub(super) fn groups(path: &Path) -> Vec<PathBuf> {
    let mut groups = vec![path.to_owned()];
    let mut visited = 0;
    while let Some(group) = groups.get(visited) {
        let below = children(group);
        groups.extend(below);
        visited += 1;
    }
    groups
}

fn children(group: &Path) -> Vec<PathBuf> {
    // A link count of two means no subdirectories, which is the common case.
    if fs::metadata(group).is_ok_and(|group| group.nlink() <= 2) {
        return Vec::new();
    }
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    dirs.map(|entry| entry.path()).collect()
}

pub(super) fn processes(path: &Path) -> Vec<Pid> {
    let lists = groups(path).into_iter().map(|group| group.join("cgroup.procs"));
    let lists = lists.filter_map(|list| fs::read_to_string(list).ok());
    lists
        .flat_map(|list| list.lines().filter_map(|line| line.parse().ok()).collect::<Vec<_>>())
        .map(Pid::from_raw)
        .collect()
}

/// Kills all processes in a container's cgroups, including frozen processes. `paths` has one entry
/// per hierarchy.
pub(crate) fn kill(paths: &[&Path]) -> io::Result<()> {
    let find_file =
        |name: &str| paths.iter().map(|path| path.join(name)).find(|file| file.exists());
    let freezer = find_file("freezer.state");
    let killed = match find_file("cgroup.kill") {
        Some(file) => ignore_missing(
            fs::File::options().write(true).open(file).and_then(|mut file| file.write_all(b"1")),
        ),
        None => {
            // Freeze first so that a process cannot escape by forking continuously.
            if let Some(state) = &freezer {
                let _ = fs::write(state, "FROZEN");
            }
            paths.iter().try_for_each(|path| kill_all(path))
        }
    };
    if let Some(group) = freezer.as_deref().and_then(Path::parent) {
        thaw_all(group);
    }
    killed
}

/// Thaws a v1 cgroup tree. Frozen processes cannot exit on v1.
fn thaw_all(path: &Path) {
    for group in groups(path) {
        // The cgroup may just have been removed.
        let _ = fs::write(group.join("freezer.state"), "THAWED");
    }
}

/// Sends SIGKILL to every process in the cgroup tree.
pub(super) fn kill_all(path: &Path) -> io::Result<()> {
    let gone = |error: &io::Error| error.raw_os_error() == Some(libc::ESRCH);
    let mut found = Vec::new();
    for pid in processes(path) {
        match Process::find(pid.as_raw()) {
            Err(error) if gone(&error) => {}
            process => found.push(process?),
        }
    }
    // Check membership again after opening the pidfds, because a host process may have reused a
    // PID.
    let members = processes(path);
    for process in found.iter().filter(|process| members.contains(&Pid::from_raw(process.pid()))) {
        match process.signal(libc::SIGKILL) {
            Err(error) if !gone(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Removes the cgroup tree. Succeeds if it does not exist.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir(path) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
        other => return ignore_missing(other),
    }
    for group in groups(path).iter().rev() {
        ignore_missing(fs::remove_dir(group))?;
    }
    Ok(())
}

/// Ignores errors for a missing cgroup. A cgroup that is removed after lookup yields `ENODEV`.
fn ignore_missing(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => Ok(()),
        other => other,
    }
}
