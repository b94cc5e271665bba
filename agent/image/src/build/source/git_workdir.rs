//! Folders that git works in, and their end.
//!
//! They are in the store, where no login and no container comes. Git runs as nobody, who can't come there either: so it has
//! mounts of its own, with a `/tmp` that nobody else sees and its folder in that.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use nix::sched::{CloneFlags, unshare};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind, mount_change};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use shoal_files::remove_tree;
use tokio::process::{Child, Command};

/// Nobody, on every Linux (systemd's documentation, "Users, Groups, UIDs and GIDs").
pub(in crate::build) const NOBODY: u32 = 65_534;
/// Git's group, which neither Debian (policy, 9.2.2) nor systemd gives out. By it others who are nobody are kept from its
/// files and its variables (ptrace(2), "Ptrace access mode checking").
pub(in crate::build) const GROUP: u32 = 65_529;
/// For one that was killed to be gone.
const PATIENCE: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// How often those are looked for who were made while others were killed.
const LOOKS: usize = 10;

/// What git has of a workshop. The folder around it is not git's, which could put something else in its place, to be read
/// as root.
const WITHIN: &str = "files";
/// Where git sees the workshop.
const SEEN_IN: &str = "/tmp";

/// A folder that nobody else's files are in, gone with this.
pub(in crate::build) struct Workshop {
    /// For git.
    path: PathBuf,
    /// What it is in.
    folder: PathBuf,
}

impl Workshop {
    /// `all`: the store's folder for them.
    pub(in crate::build) fn new(all: &Path) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let name = format!("shoal-git-{now:x}-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let folder = all.join(name);
        DirBuilder::new().mode(0o710).create(&folder)?;
        let workshop = Self { path: folder.join(WITHIN), folder };
        DirBuilder::new().mode(0o700).create(&workshop.path)?;
        if is_root() {
            chown(&workshop.folder, None, Some(GROUP))?;
            chown(&workshop.path, Some(NOBODY), Some(GROUP))?;
        }
        Ok(workshop)
    }

    pub(in crate::build) fn path(&self) -> &Path {
        &self.path
    }

    /// Starts a program in it, as nobody.
    pub(in crate::build) fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        let seen = seen(&self.folder);
        command.current_dir(seen.join(WITHIN));
        if !is_root() {
            return command.spawn();
        }
        let runtime = tokio::runtime::Handle::current();
        let apart = || {
            unshare(CloneFlags::CLONE_NEWNS)?;
            mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
            // The store may be in what is about to be hidden.
            rustix::process::chdir(&self.folder)?;
            let flags = MountFlags::NOSUID | MountFlags::NODEV;
            mount("tmpfs", SEEN_IN, "tmpfs", flags, c"size=16m")?;
            fs::create_dir(&seen)?;
            mount_bind(".", &seen)?;
            let _entered = runtime.enter();
            command.uid(NOBODY).gid(GROUP).spawn()
        };
        thread::scope(|scope| {
            let done = thread::Builder::new().spawn_scoped(scope, apart)?.join();
            done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

impl Drop for Workshop {
    fn drop(&mut self) {
        clear(&self.folder);
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// A workshop's path for those who work in it.
fn seen(folder: &Path) -> PathBuf {
    match folder.file_name().filter(|_| is_root()) {
        Some(name) => Path::new(SEEN_IN).join(name),
        None => folder.to_owned(),
    }
}

/// Takes away what an earlier run has left.
pub(crate) fn clear_all(all: &Path) {
    for entry in fs::read_dir(all).into_iter().flatten().flatten() {
        clear(&entry.path());
    }
}

fn clear(folder: &Path) {
    // Git that is killed leaves its helpers behind, and an agent that is killed leaves git.
    for _ in 0..LOOKS {
        if !end_workers(&seen(folder)) {
            break;
        }
    }
    match remove_tree(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %folder.display(), %error, "can't take a repository away");
        }
        _ => {}
    }
}

/// Kills who works in a folder; whether there was somebody.
fn end_workers(folder: &Path) -> bool {
    let mut found = false;
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let place = entry.path().join("cwd");
        let is_here = || fs::read_link(&place).is_ok_and(|place| place.starts_with(folder));
        let works_here = || is_here() && (!is_root() || has_gits_group(&entry.path()));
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

/// A path alone does not tell git: any login can give that name to a folder in the host's `/tmp`, whoever is in it.
fn has_gits_group(process: &Path) -> bool {
    let status = fs::read(process.join("status")).unwrap_or_default();
    String::from_utf8_lossy(&status).contains(&format!("\nGid:\t{GROUP}\t"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[tokio::test]
    async fn a_killed_agent_leaves_neither_files_nor_processes_to_the_next() {
        let all = tempfile::tempdir().unwrap();
        let workshop = Workshop::new(all.path()).unwrap();
        fs::write(workshop.path().join("file"), "x").unwrap();
        let mut git = workshop.spawn(Command::new("sleep").arg("1000")).unwrap();
        std::mem::forget(workshop);
        clear_all(all.path());
        assert_eq!(git.wait().await.unwrap().signal(), Some(9));
        assert!(fs::read_dir(all.path()).unwrap().next().is_none());
    }

    #[tokio::test]
    async fn nobody_is_ended_for_being_in_a_folder_of_the_same_name() {
        if !is_root() {
            return;
        }
        let all = tempfile::tempdir().unwrap();
        let workshop = Workshop::new(all.path()).unwrap();
        let namesake = seen(&workshop.folder);
        fs::create_dir(&namesake).unwrap();
        let other =
            Command::new("sleep").arg("1000").current_dir(&namesake).kill_on_drop(true).spawn();
        drop(workshop);
        fs::remove_dir(namesake).unwrap();
        assert_eq!(other.unwrap().try_wait().unwrap(), None);
    }

    #[tokio::test]
    async fn who_works_there_shares_no_temporary_files_and_puts_nothing_else_in_its_place() {
        if !is_root() {
            return;
        }
        let all = tempfile::tempdir().unwrap();
        let workshop = Workshop::new(all.path()).unwrap();
        let script =
            r#"touch file && [ "/tmp/$(ls /tmp)/files" = "$PWD" ] && ! mv ../files ../other 2>&-"#;
        let mut git = workshop.spawn(Command::new("sh").args(["-c", script])).unwrap();
        assert!(git.wait().await.unwrap().success());
        assert!(workshop.path().join("file").exists() && !seen(&workshop.folder).exists());
    }
}
