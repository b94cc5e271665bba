//! What the agent hands to a container's init, resolved as far as it can be outside.

use std::path::{Path, PathBuf};

use oci_spec::runtime::Spec;
use serde::{Deserialize, Serialize};

use crate::security::seccomp::Program;

/// The container's root file system.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Rootfs {
    /// An image's layers with a writable folder on top.
    Overlay {
        /// Read-only folders, the topmost first.
        lower: Vec<PathBuf>,
        /// Where changes go.
        upper: PathBuf,
        /// Scratch for the kernel, on the same file system as `upper`.
        work: PathBuf,
        /// Nobody needs the changes after the host's end. Else the kernel has the whole disk written whenever such a mount
        /// goes, or a command calls fsync(2) (overlayfs.rst, "Volatile mount").
        is_volatile: bool,
    },
}

/// The host's ids that a container's are mapped to, from 0 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// The host's number of the container's user 0.
    pub uid: u32,
    /// The host's number of the container's group 0.
    pub gid: u32,
    /// How many users, and how many groups.
    pub count: u32,
}

impl IdRange {
    /// Those who make user namespaces, and so have all rights there. No container has them: its root could leave a set-user-id
    /// program of such a number to a login. They come behind those that systemd keeps for containers.
    pub const OWNERS: Self = Self { uid: 0x7000_0000, gid: 0x7000_0000, count: 0x100_0000 };

    /// The host's numbers of a user and a group of the container's.
    pub(crate) fn outside(self, (uid, gid): (u32, u32)) -> (u32, u32) {
        (self.uid.saturating_add(uid), self.gid.saturating_add(gid))
    }

    /// Whether a user and a group of the host's are both the container's. Over their files its root has all rights,
    /// and over no others (user_namespaces(7), "Capabilities").
    pub(crate) fn has(self, (uid, gid): (u32, u32)) -> bool {
        let is_in = |first: u32, id: u32| id.checked_sub(first).is_some_and(|id| id < self.count);
        is_in(self.uid, uid) && is_in(self.gid, gid)
    }
}

/// All that init needs, read once from `plan.json` in the container's folder.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) spec: Spec,
    pub(crate) rootfs: Rootfs,
    /// `user[:group]` by name or number, looked up in the container's own files.
    pub(crate) user: String,
    pub(crate) additional_groups: Vec<String>,
    pub(crate) capabilities: u64,
    pub(crate) last_capability: u32,
    pub(crate) seccomp: Option<Program>,
    /// Hierarchies to show read-only under /sys/fs/cgroup: folder name and mount options; empty
    /// on hosts that have v2 alone.
    pub(crate) cgroup_v1: Vec<(String, String)>,
    /// Run under a small init that reaps and forwards signals.
    pub(crate) init: bool,
    /// A terminal as standard input, output and error.
    pub(crate) terminal: bool,
    /// Users and groups are those of a user namespace; none: the host's.
    pub(crate) ids: Option<IdRange>,
    /// See its own cgroup as the topmost.
    pub(crate) cgroup_namespace: bool,
    /// Confinement by AppArmor: a profile's name; empty: none.
    pub(crate) apparmor: String,
    /// Confinement by SELinux: a label; empty: none.
    pub(crate) label: String,
}

impl Plan {
    /// That of the container with this folder.
    pub(crate) fn read(dir: &Path) -> Result<Self, String> {
        let path = Self::path(dir);
        let text =
            std::fs::read(&path).map_err(|error| format!("read {}: {error}", path.display()))?;
        serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", path.display()))
    }

    pub(crate) fn path(dir: &Path) -> PathBuf {
        dir.join("plan.json")
    }
}

/// A process to start in a container that runs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ExecRequest {
    /// Command and arguments.
    pub args: Vec<String>,
    /// `NAME=value`; added to the container's own.
    pub env: Vec<String>,
    /// Working directory; empty: the container's.
    pub cwd: String,
    /// `user[:group]`; empty: the container's.
    pub user: String,
    /// Killed after this long; 0: never.
    pub timeout_ms: u64,
    /// Bytes of output kept, of standard output and error together; what is more is dropped. Not
    /// for one that is attached to.
    pub max_output: usize,
    /// A terminal as standard input, output and error.
    pub terminal: bool,
    /// The terminal's columns and rows; 0: the kernel's default.
    pub size: (u16, u16),
    /// Standard input stays open for whoever attaches.
    pub stdin: bool,
    /// All capabilities and no seccomp filter.
    pub privileged: bool,
    /// What becomes of its streams.
    pub mode: ExecMode,
}

/// What becomes of an exec's standard streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecMode {
    /// Kept until it ends, and returned.
    #[default]
    Collect,
    /// Carried by the connection.
    Attach,
    /// Dropped; the answer comes when it has started.
    Detach,
}

/// How an exec ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecResult {
    /// As a shell has it: 126, 127, 128 + signal.
    pub exit_code: i32,
    /// The first bytes that it wrote.
    pub output: Vec<u8>,
    /// It was killed because it ran longer than it may.
    pub timed_out: bool,
}
