//! Folders that git works in, and their end.
//!
//! It runs as nobody, who can't reach the store's own folder, so it has one among everybody's temporary files. A link
//! in the store leads there: by that the next start finds what a killed agent has left, and whoever still works in it.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::remove::remove_tree;

/// Nobody, on every Linux (systemd's documentation, "Users, Groups, UIDs and GIDs").
pub(super) const NOBODY: u32 = 65_534;
/// Git's group, which neither Debian (policy, 9.2.2) nor systemd gives out. By it others who are nobody are kept from its
/// files and its variables (ptrace(2), "Ptrace access mode checking").
pub(super) const GROUP: u32 = 65_529;
/// For one that was killed to be gone.
const PATIENCE: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// How often those are looked for who were made while others were killed.
const LOOKS: usize = 10;

/// What git has of a workshop. The folder around it is not git's: else whoever is nobody on this host could put something
/// else in its place, which is read as root.
const WITHIN: &str = "files";

/// A folder that nobody else's files are in, gone with this.
pub(super) struct Workshop {
    /// For git.
    path: PathBuf,
    /// What it is in.
    folder: PathBuf,
    link: PathBuf,
}

impl Workshop {
    /// `links`: the store's folder for them.
    pub(super) fn new(links: &Path) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let name = format!("shoal-git-{now:x}-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let (folder, link) = (std::env::temp_dir().join(&name), links.join(&name));
        symlink(&folder, &link)?;
        if let Err(error) = DirBuilder::new().mode(0o710).create(&folder) {
            // Whatever is there is not this one's.
            let _ = fs::remove_file(&link);
            return Err(error);
        }
        let workshop = Self { path: folder.join(WITHIN), folder, link };
        DirBuilder::new().mode(0o700).create(&workshop.path)?;
        if rustix::process::geteuid().is_root() {
            chown(&workshop.folder, None, Some(GROUP))?;
            chown(&workshop.path, Some(NOBODY), Some(GROUP))?;
        }
        Ok(workshop)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Workshop {
    fn drop(&mut self) {
        clear(&self.folder, &self.link);
    }
}

/// Takes away what an earlier run has left.
pub(crate) fn clear_all(links: &Path) {
    for entry in fs::read_dir(links).into_iter().flatten().flatten() {
        let link = entry.path();
        let Ok(path) = fs::read_link(&link) else { continue };
        // A reboot may have taken it away, and anybody can have that name since.
        let is_own = |found: fs::Metadata| found.uid() == rustix::process::geteuid().as_raw();
        match fs::symlink_metadata(&path).is_ok_and(is_own) {
            true => clear(&path, &link),
            false => drop(fs::remove_file(link)),
        }
    }
}

fn clear(path: &Path, link: &Path) {
    // Git that is killed leaves its helpers behind, and an agent that is killed leaves git.
    for _ in 0..LOOKS {
        if !end_workers(path) {
            break;
        }
    }
    match remove_tree(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), %error, "can't take a repository away");
        }
        // The link stays as long as there is something to find.
        _ => drop(fs::remove_file(link)),
    }
}

/// Kills who works in a folder; whether there was somebody.
fn end_workers(folder: &Path) -> bool {
    let mut found = false;
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let place = entry.path().join("cwd");
        let works_here = || fs::read_link(&place).is_ok_and(|place| place.starts_with(folder));
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw);
        let Some(number) = number.filter(|_| works_here()) else { continue };
        // Looked at again once it is held: the number may have come to mean another.
        if let Ok(process) = pidfd_open(number, PidfdFlags::empty())
            && works_here()
            && pidfd_send_signal(&process, Signal::KILL).is_ok()
        {
            found = true;
            let _ = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&PATIENCE));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::Command;

    use super::*;

    #[test]
    fn a_killed_agent_leaves_neither_files_nor_processes_to_the_next() {
        let links = tempfile::tempdir().unwrap();
        let workshop = Workshop::new(links.path()).unwrap();
        let (path, folder) = (workshop.path.clone(), workshop.folder.clone());
        fs::write(path.join("file"), "x").unwrap();
        let mut git = Command::new("sleep").arg("1000").current_dir(&path).spawn().unwrap();
        std::mem::forget(workshop);
        clear_all(links.path());
        assert_eq!(git.wait().unwrap().signal(), Some(9));
        assert!(!folder.exists() && fs::read_dir(links.path()).unwrap().next().is_none());
    }

    #[test]
    fn a_folder_of_somebody_else_with_the_same_name_is_left_alone() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let (links, others) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        chown(others.path(), Some(NOBODY), None).unwrap();
        symlink(others.path(), links.path().join("link")).unwrap();
        clear_all(links.path());
        assert!(others.path().exists() && fs::read_dir(links.path()).unwrap().next().is_none());
    }

    #[test]
    fn who_works_there_puts_nothing_else_in_its_place() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let links = tempfile::tempdir().unwrap();
        let workshop = Workshop::new(links.path()).unwrap();
        let as_nobody = |program: &str, to: &Path| {
            let mut command = Command::new(program);
            command.arg(workshop.path()).arg(to).uid(NOBODY).gid(GROUP);
            command.output().unwrap().status.success()
        };
        let other = workshop.path().with_file_name("other");
        assert!(!as_nobody("mv", &other) && !as_nobody("mv", &std::env::temp_dir().join("other")));
        assert!(as_nobody("touch", &workshop.path().join("file")));
        let stranger = Command::new("ls").arg(workshop.path()).uid(NOBODY).gid(NOBODY).output();
        assert!(!stranger.unwrap().status.success());
    }
}
