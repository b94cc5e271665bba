//! Directory locks that keep two agents from sharing a directory.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use crate::host::dir_permissions;

/// Name of the lock file.
pub(super) const FILE: &str = "agent.lock";
/// How long to wait for the lock. A forked child of a killed agent holds it until it calls exec.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// An exclusive directory lock. The kernel releases it when the agent exits for any reason.
pub(crate) struct Lock {
    file: Flock<File>,
}

impl Lock {
    /// Returns the metadata of the locked file, wherever it is now.
    pub(super) fn metadata(&self) -> std::io::Result<fs::Metadata> {
        self.file.metadata()
    }
}

/// Creates the directory with `mode` if it is missing, and locks it. `flag` names the option to
/// suggest in errors.
///
/// # Errors
///
/// Returns an error if another agent holds the lock or a non-root user can modify the directory.
pub(crate) fn acquire(dir: &Path, mode: u32, flag: &str) -> anyhow::Result<Lock> {
    DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(dir)
        .with_context(|| format!("cannot create directory {}", dir.display()))?;
    dir_permissions::check(dir, flag)?;

    let path = dir.join(FILE);
    // Any user who can open the file could lock it and keep the agent from starting.
    let open_private = || {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        file.set_permissions(Permissions::from_mode(0o600))?;
        Ok::<_, std::io::Error>(file)
    };
    let mut file = open_private().with_context(|| format!("cannot open {}", path.display()))?;

    let until = Instant::now() + LOCK_TIMEOUT;
    let mut lock = loop {
        file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => break lock,
            Err((file, Errno::EWOULDBLOCK)) if Instant::now() < until => file,
            Err((_, Errno::EWOULDBLOCK)) => {
                let pid = fs::read_to_string(&path).unwrap_or_default();
                bail!(
                    "another agent (pid {}) uses {}; stop it, or use a different {flag}",
                    pid.trim(),
                    dir.display()
                );
            }
            Err((_, error)) => bail!("cannot lock {}: {error}", path.display()),
        };
        std::thread::sleep(Duration::from_millis(10));
    };

    // The PID only serves the message above, and must not keep the agent from starting on a full
    // disk. Writing before truncating reuses the file's block.
    let pid_line = format!("{}\n", std::process::id());
    let _ = lock.write_all(pid_line.as_bytes()).and_then(|()| lock.set_len(pid_line.len() as u64));
    Ok(Lock { file: lock })
}
