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

use crate::concurrency::blocking::run_blocking;

/// The UID of the `nobody` user (systemd documentation, "Users, Groups, UIDs and GIDs").
pub(in crate::build) const NOBODY_UID: u32 = 65_534;
/// Git's GID, which neither Debian (policy 9.2.2) nor systemd assigns. It stops other processes
/// that run as `nobody` from reading Git's files and environment (ptrace(2), "Ptrace access mode
/// checking").
pub(in crate::build) const GIT_GID: u32 = 65_529;
/// How long to wait for a killed process to exit.
const EXIT_TIMEOUT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// Maximum number of kill passes. Processes can fork while others are being killed.
const MAX_KILL_PASSES: usize = 10;

/// The subdirectory that Git owns. Git must not own its parent, or it could swap in a path that the
/// agent then reads as root.
const CHECKOUT_DIR: &str = "files";
/// The directory under which the working directory appears in Git's mount namespace.
const MOUNT_ROOT: &str = "/tmp";

/// A private working directory for Git, removed on drop.
pub(in crate::build) struct GitWorkdir {
    /// The checkout directory, owned by Git.
    path: PathBuf,
    /// The parent of the checkout directory, owned by the agent.
    dir: PathBuf,
}

impl GitWorkdir {
    /// Creates a working directory under `parent`.
    pub(in crate::build) fn new(parent: &Path) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let name = format!("shoal-git-{now:x}-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = parent.join(name);
        DirBuilder::new().mode(0o710).create(&dir)?;
        let workdir = Self { path: dir.join(CHECKOUT_DIR), dir };
        DirBuilder::new().mode(0o700).create(&workdir.path)?;
        if is_root() {
            chown(&workdir.dir, None, Some(GIT_GID))?;
            chown(&workdir.path, Some(NOBODY_UID), Some(GIT_GID))?;
        }
        Ok(workdir)
    }

    pub(in crate::build) fn path(&self) -> &Path {
        &self.path
    }

    /// Spawns `command` in the directory as `nobody`, in a private mount namespace.
    pub(in crate::build) fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        let mount_point = sandbox_path(&self.dir);
        command.current_dir(mount_point.join(CHECKOUT_DIR));
        if !is_root() {
            return command.spawn();
        }
        let runtime = tokio::runtime::Handle::current();
        let spawn_isolated = || {
            unshare(CloneFlags::CLONE_NEWNS)?;
            mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)?;
            // Enter the directory first, because the store may be under the /tmp that is about to
            // be hidden.
            rustix::process::chdir(&self.dir)?;
            let flags = MountFlags::NOSUID | MountFlags::NODEV;
            mount("tmpfs", MOUNT_ROOT, "tmpfs", flags, c"size=16m")?;
            fs::create_dir(&mount_point)?;
            mount_bind(".", &mount_point)?;
            let _entered = runtime.enter();
            command.uid(NOBODY_UID).gid(GIT_GID).spawn()
        };
        // Use a separate thread, because unshare(2) changes the namespace of the calling thread.
        thread::scope(|scope| {
            let done = thread::Builder::new().spawn_scoped(scope, spawn_isolated)?.join();
            done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}

impl Drop for GitWorkdir {
    fn drop(&mut self) {
        run_blocking(|| clear(&self.dir));
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Returns the path of `dir` as Git sees it.
fn sandbox_path(dir: &Path) -> PathBuf {
    match dir.file_name().filter(|_| is_root()) {
        Some(name) => Path::new(MOUNT_ROOT).join(name),
        None => dir.to_owned(),
    }
}

/// Removes the directories and processes left by a previous agent run.
pub(crate) fn clear_all(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        clear(&entry.path());
    }
}

fn clear(dir: &Path) {
    // Killing Git leaves its helpers running, and killing the agent leaves Git running.
    for _ in 0..MAX_KILL_PASSES {
        if !kill_processes(&sandbox_path(dir)) {
            break;
        }
    }
    match remove_tree(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(path = %dir.display(), %error, "cannot remove Git working directory");
        }
        _ => {}
    }
}

/// Kills the Git processes whose working directory is under `dir`. Returns whether there were
/// any.
fn kill_processes(dir: &Path) -> bool {
    let mut found = false;
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let cwd = entry.path().join("cwd");
        let is_here = || fs::read_link(&cwd).is_ok_and(|cwd| cwd.starts_with(dir));
        let works_here = || is_here() && (!is_root() || has_git_gid(&entry.path()));
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw);
        let Some(pid) = pid.filter(|_| works_here()) else { continue };
        // Check again after opening the pidfd, because the PID may have been reused.
        if let Ok(process) = pidfd_open(pid, PidfdFlags::empty())
            && works_here()
            && pidfd_send_signal(&process, Signal::KILL).is_ok()
        {
            found = true;
            let _ = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&EXIT_TIMEOUT));
        }
    }
    found
}

/// Returns whether the process has Git's GID. The path alone is not enough: any local user can give
/// that name to a directory in the host's `/tmp`.
fn has_git_gid(process: &Path) -> bool {
    let status = fs::read(process.join("status")).unwrap_or_default();
    String::from_utf8_lossy(&status).contains(&format!("\nGid:\t{GIT_GID}\t"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[tokio::test]
    async fn cleanup_removes_leftover_files_and_processes() {
        let parent = tempfile::tempdir().unwrap();
        let workdir = GitWorkdir::new(parent.path()).unwrap();
        fs::write(workdir.path().join("file"), "x").unwrap();
        let mut git = workdir.spawn(Command::new("sleep").arg("1000")).unwrap();
        std::mem::forget(workdir);
        clear_all(parent.path());
        assert_eq!(git.wait().await.unwrap().signal(), Some(9));
        assert!(fs::read_dir(parent.path()).unwrap().next().is_none());
    }

    #[tokio::test]
    async fn cleanup_spares_process_in_same_named_dir() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let parent = tempfile::tempdir().unwrap();
        let workdir = GitWorkdir::new(parent.path()).unwrap();
        let namesake = sandbox_path(&workdir.dir);
        fs::create_dir(&namesake).unwrap();
        let other =
            Command::new("sleep").arg("1000").current_dir(&namesake).kill_on_drop(true).spawn();
        drop(workdir);
        fs::remove_dir(namesake).unwrap();
        assert_eq!(other.unwrap().try_wait().unwrap(), None);
    }

    #[tokio::test]
    async fn git_has_private_tmp_and_cannot_replace_its_dir() {
        if shoal_prereq::lacks_root() {
            return;
        }
        let parent = tempfile::tempdir().unwrap();
        let workdir = GitWorkdir::new(parent.path()).unwrap();
        let script =
            r#"touch file && [ "/tmp/$(ls /tmp)/files" = "$PWD" ] && ! mv ../files ../other 2>&-"#;
        let mut git = workdir.spawn(Command::new("sh").args(["-c", script])).unwrap();
        assert!(git.wait().await.unwrap().success());
        assert!(workdir.path().join("file").exists() && !sandbox_path(&workdir.dir).exists());
    }
}
