//! Configuration that the agent passes to a container's init process, resolved as far as possible
//! on the host.

use std::path::{Path, PathBuf};

use oci_spec::runtime::Spec;
use serde::{Deserialize, Serialize};

use crate::error::{Context, SetupError};
use crate::security::seccomp::Program;

/// The container's root file system.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Rootfs {
    /// An overlay of the image layers and a writable directory.
    Overlay {
        /// Read-only layer directories, topmost first.
        lower: Vec<PathBuf>,
        /// Writable layer directory.
        upper: PathBuf,
        /// Overlayfs work directory, on the same file system as `upper`.
        work: PathBuf,
        /// Whether changes may be lost on a host crash or reboot. Without this option, the kernel
        /// syncs to disk on every unmount and fsync(2) (overlayfs.rst, "Volatile mount").
        is_volatile: bool,
    },
}

/// Range of host UIDs and GIDs that a container's IDs map to, starting at container ID 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// Host UID of the container's UID 0.
    pub uid: u32,
    /// Host GID of the container's GID 0.
    pub gid: u32,
    /// Number of mapped UIDs, and of mapped GIDs.
    pub count: u32,
}

impl IdRange {
    /// IDs reserved for the owners of user namespaces, which hold all capabilities in them. These
    /// IDs are never mapped into a container, whose root user could otherwise give a local user a
    /// setuid binary with such an ID. The range follows the one that systemd reserves for
    /// containers.
    pub const NAMESPACE_OWNERS: Self =
        Self { uid: 0x7000_0000, gid: 0x7000_0000, count: 0x100_0000 };

    /// Maps a container UID and GID to host IDs.
    pub(crate) fn to_host(self, (uid, gid): (u32, u32)) -> (u32, u32) {
        (self.uid.saturating_add(uid), self.gid.saturating_add(gid))
    }

    /// Returns whether a host UID and GID are both mapped into the container. The capabilities of
    /// the container's root user apply only to files with such owners (user_namespaces(7),
    /// "Capabilities").
    pub(crate) fn contains(self, (uid, gid): (u32, u32)) -> bool {
        let is_in = |first: u32, id: u32| id.checked_sub(first).is_some_and(|id| id < self.count);
        is_in(self.uid, uid) && is_in(self.gid, gid)
    }
}

/// Configuration for init, read once from `plan.json` in the container's directory.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) spec: Spec,
    /// See [`crate::CreateRequest::secret_env`].
    pub(crate) secret_env: Option<PathBuf>,
    pub(crate) rootfs: Rootfs,
    /// `user[:group]`, by name or ID, resolved against the container's passwd and group files.
    pub(crate) user: String,
    pub(crate) additional_groups: Vec<String>,
    pub(crate) capabilities: u64,
    pub(crate) last_capability: u32,
    pub(crate) seccomp: Option<Program>,
    /// Directory name and mount options of each hierarchy to mount read-only under /sys/fs/cgroup.
    /// Empty on hosts with only cgroup v2.
    pub(crate) cgroup_v1: Vec<(String, String)>,
    /// Whether to run under a minimal init that reaps zombies and forwards signals.
    pub(crate) init: bool,
    /// Whether to allocate a TTY for stdio.
    pub(crate) terminal: bool,
    /// ID mapping of the user namespace, or `None` to use the host's user namespace.
    pub(crate) ids: Option<IdRange>,
    /// Whether to create a private cgroup namespace.
    pub(crate) cgroup_namespace: bool,
    /// AppArmor profile name, or empty for none.
    pub(crate) apparmor: String,
    /// SELinux label, or empty for none.
    pub(crate) label: String,
    /// Whether the command runs.
    #[serde(default)]
    pub(crate) purpose: Purpose,
}

/// The purpose of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Running its command.
    #[default]
    Run,
    /// See [`crate::Runtime::rehearse`].
    Rehearse,
}

impl Plan {
    /// Reads the plan from the container directory `dir`.
    pub(crate) fn read(dir: &Path) -> Result<Self, SetupError> {
        let path = Self::path(dir);
        let text =
            std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        serde_json::from_slice(&text).with_context(|| format!("cannot parse {}", path.display()))
    }

    /// Adds the secret variables to the process's environment. The result must not be saved.
    pub(crate) fn with_secret_env(mut self) -> Result<Self, SetupError> {
        if let (Some(path), Some(process)) = (&self.secret_env, self.spec.process_mut()) {
            let entries = std::fs::read_to_string(path)
                .with_context(|| format!("cannot read {}", path.display()))?;
            let mut env = process.env().clone().unwrap_or_default();
            for entry in entries.split_terminator('\0') {
                // A secret replaces any variable of the same name.
                let name = entry.split('=').next();
                env.retain(|existing| existing.split('=').next() != name);
                env.push(entry.to_owned());
            }
            process.set_env(Some(env));
        }
        Ok(self)
    }

    pub(crate) fn path(dir: &Path) -> PathBuf {
        dir.join("plan.json")
    }
}

/// A request to start a process in a running container.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ExecRequest {
    /// Command and arguments.
    pub args: Vec<String>,
    /// `NAME=value` pairs added to the container's environment.
    pub env: Vec<String>,
    /// Working directory. If empty, the container's working directory is used.
    pub cwd: String,
    /// `user[:group]` to run as. If empty, the container's user is used.
    pub user: String,
    /// Time in milliseconds after which the process is killed, or 0 for no timeout.
    pub timeout_ms: u64,
    /// Maximum bytes of combined stdout and stderr to collect. Excess output is discarded. Does not
    /// apply to attached execs.
    pub max_output: usize,
    /// Whether to allocate a TTY for stdio.
    pub terminal: bool,
    /// TTY size as (columns, rows), or 0 for the kernel default.
    pub size: (u16, u16),
    /// Whether to keep stdin open for the attached client.
    pub stdin: bool,
    /// Whether to grant all capabilities and disable seccomp.
    pub privileged: bool,
    /// How the process's stdio is handled.
    pub mode: ExecMode,
    /// A file name under which a collected exec runs only once in the container. A repeated request
    /// waits for the first, and gets its exit code without its output. Shims of release 0.1 run the
    /// command again.
    pub idempotency_key: Option<String>,
    /// Whether a timeout or a disconnect ends the command's children first, so that the container's
    /// PID 1 inherits none. A script may then run its next lines, so it must be harmless.
    #[serde(default)]
    pub ends_children_first: bool,
}

/// How the stdio of an exec process is handled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecMode {
    /// Buffer the output and return it when the process exits.
    #[default]
    Collect,
    /// Stream stdio over the connection.
    Attach,
    /// Discard the output and respond as soon as the process has started.
    Detach,
}

/// Result of a finished exec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecResult {
    /// Exit code, following shell conventions: 126 if not executable, 127 if not found, 128 + N for
    /// signal N.
    pub exit_code: i32,
    /// Combined stdout and stderr, truncated to the requested limit.
    pub output: Vec<u8>,
    /// Whether the process was killed for exceeding its timeout.
    pub timed_out: bool,
}
