//! A container's group with those that the container has made in it, as systemd or another
//! container engine does.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

use crate::sys::Process;

/// The group and all below it, each before what is in it.
pub(super) fn groups(path: &Path) -> Vec<PathBuf> {
    let mut groups = vec![path.to_owned()];
    let mut looked_at = 0;
    while let Some(group) = groups.get(looked_at) {
        let below = children(group);
        groups.extend(below);
        looked_at += 1;
    }
    groups
}

fn children(group: &Path) -> Vec<PathBuf> {
    // Two links are its own: most groups have no others in them, and are not read.
    if fs::metadata(group).is_ok_and(|group| group.nlink() <= 2) {
        return Vec::new();
    }
    let entries = fs::read_dir(group).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.map(|entry| entry.path()).collect()
}

pub(super) fn processes(path: &Path) -> Vec<Pid> {
    let lists = groups(path).into_iter().map(|group| group.join("cgroup.procs"));
    let lists = lists.filter_map(|list| fs::read_to_string(list).ok());
    lists
        .flat_map(|list| list.lines().filter_map(|line| line.parse().ok()).collect::<Vec<_>>())
        .map(Pid::from_raw)
        .collect()
}

/// Kills all that runs in a container's groups, one for each hierarchy; also what is paused.
pub(crate) fn kill(paths: &[&Path]) -> io::Result<()> {
    let having = |name: &str| paths.iter().map(|path| path.join(name)).find(|file| file.exists());
    let freezer = having("freezer.state");
    let killed = match having("cgroup.kill") {
        Some(file) => fine_without(
            fs::File::options().write(true).open(file).and_then(|mut file| file.write_all(b"1")),
        ),
        None => {
            // Else one that forks all the time is another by the time that he is found.
            let _ = freezer.as_ref().map(|state| fs::write(state, "FROZEN"));
            paths.iter().try_for_each(|path| kill_all(path))
        }
    };
    if let Some(group) = freezer.as_deref().and_then(Path::parent) {
        thaw_all(group);
    }
    killed
}

/// Lets what is frozen go on in a v1 hierarchy: it can't even die there.
fn thaw_all(path: &Path) {
    for group in groups(path) {
        // It may have gone just now.
        let _ = fs::write(group.join("freezer.state"), "THAWED");
    }
}

/// Kills what is in the groups.
pub(super) fn kill_all(path: &Path) -> io::Result<()> {
    let gone = |error: &io::Error| error.raw_os_error() == Some(libc::ESRCH);
    let mut found = Vec::new();
    for pid in processes(path) {
        match Process::find(pid.as_raw()) {
            Err(error) if gone(&error) => {}
            process => found.push(process?),
        }
    }
    // A number may have come to mean a process of the host's before it was held. Who is held has kept his.
    let still = processes(path);
    for process in found.iter().filter(|process| still.contains(&Pid::from_raw(process.pid()))) {
        match process.signal(libc::SIGKILL) {
            Err(error) if !gone(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Takes the groups away; fine when they are not there.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir(path) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
        other => return fine_without(other),
    }
    for group in groups(path).iter().rev() {
        fine_without(fs::remove_dir(group))?;
    }
    Ok(())
}

/// A group that is gone is no failure. One that went after it was found answers `ENODEV`.
fn fine_without(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => Ok(()),
        other => other,
    }
}
