//! Creates and cleans up Git's working directories.
//!
//! They are inside the store, which local users and containers cannot access. Git runs as the
//! `nobody` user and cannot access it either, so it gets a mount namespace with a private `/tmp`
//! into which its directory is bind-mounted.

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

/// The UID of the `nobody` user (systemd documentation, "Users, Groups, UIDs and GIDs").
pub(in crate::build) const NOBODY: u32 = 65_534;
/// Git's GID, which neither Debian (policy 9.2.2) nor systemd assigns. It stops other processes
/// that run as `nobody` from reading Git's files and environment (ptrace(2), "Ptrace access mode
/// checking").
pub(in crate::build) const GROUP: u32 = 65_529;
/// How long to wait for a killed process to exit.
const PATIENCE: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// Maximum number of kill passes. Processes can fork while others are being killed.
const LOOKS: usize = 10;

/// The subdirectory that Git owns. Git must not own its parent, or it could swap in a path that the
/// agent then reads as root.
const WITHIN: &str = "files";
/// The directory under which the working directory appears in Git's mount namespace.
const SEEN_IN: &str = "/tmp";

/// A private working directory for Git, removed on drop.
pub(in crate::build) struct Workshop {
    /// The checkout directory, owned by Git.
    path: PathBuf,
    /// The parent of the checkout directory, owned by the agent.
    folder: PathBuf,
}

impl Workshop {
    /// Creates a working directory under `all`.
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

    /// Spawns `command` in the directory as `nobody`, in a private mount namespace.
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
            // Enter the directory first, because the store may be under the /tmp that is about to
            // be hidden.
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

/// Returns the path of `folder` as Git sees it.
fn seen(folder: &Path) -> PathBuf {
    match folder.file_name().filter(|_| is_root()) {
        Some(name) => Path::new(SEEN_IN).join(name),
        None => folder.to_owned(),
    }
}

/// Removes the directories and processes left by a previous agent run.
pub(crate) fn clear_all(all: &Path) {
    for entry in fs::read_dir(all).into_iter().flatten().flatten() {
        clear(&entry.path());
    }
}

fn clear(folder: &Path) {
    // Killing Git leaves its helpers running, and killing the agent leaves Git running.
    for _ in 0..LOOKS {
        if !end_workers(&seen(folder)) {
            break;
        }
    }
    match remove_tree(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %folder.display(), %error, "cannot remove Git working directory");
        }
        _ => {}
    }
}

/// Kills the Git processes whose working directory is under `folder`. Returns whether there were
/// any.
fn end_workers(folder: &Path) -> bool {
    let mut found = false;
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let place = entry.path().join("cwd");
        let is_here = || fs::read_link(&place).is_ok_and(|place| place.starts_with(folder));
        let works_here = || is_here() && (!is_root() || has_gits_group(&entry.path()));
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw);
        let Some(number) = number.filter(|_| works_here()) else { continue };
        // Check again after opening the pidfd, because the PID may have been reused.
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

/// Returns whether the process has Git's GID. The path alone is not enough: any local user can give
/// that name to a directory in the host's `/tmp`.
fn has_gits_group(process: &Path) -> bool {
    let status = fs::read(process.join("status")).unwrap_or_default();
    String::from_utf8_lossy(&status).contains(&format!("\nGid:\t{GROUP}\t"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[tokio::test]
    async fn cleanup_removes_leftover_files_and_processes() {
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
    async fn cleanup_spares_process_in_same_named_dir() {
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
    async fn git_has_private_tmp_and_cannot_replace_its_dir() {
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
