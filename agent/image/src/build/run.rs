//! The interface through which builds run commands. This crate does not manage containers, so the
//! caller implements it.

mod cache_key;
pub(super) mod command;
mod credentials;
mod inputs;
pub(super) mod isolate_layer;
pub(super) mod mount_stubs;
mod mounts;
pub(super) mod secret_mask;

use std::fmt;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{ContainerLimits, SshAgentData, Ulimit};
use tokio::sync::{mpsc, oneshot};

use super::{CopyMemoryPool, GitMemoryLimit};
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::store::{CacheGuard, Inner, Parents, Snapshot, Staging};

/// Runs each build command in its own container.
pub trait Runner: Send + Sync + 'static {
    /// Generates a unique ID for a command's container and snapshot.
    ///
    /// # Errors
    ///
    /// Returns an error if the system random number generator fails.
    fn new_id(&self) -> io::Result<String>;

    /// Returns whether this host can run binaries for `platform`.
    fn supports_platform(&self, platform: &Platform) -> bool;

    /// Returns whether `address` belongs to a container that the host can reach but build commands
    /// cannot. URLs in a Dockerfile are not fetched from such addresses either.
    fn is_isolated(&self, address: IpAddr) -> bool;

    /// Returns the mount points that the runtime creates in every container, relative to its root.
    /// They do not count as changes made by the command.
    fn mount_points(&self) -> &'static [&'static str];

    /// Returns the memory that this build's COPY and ADD steps share with other builds, if any.
    fn copy_memory_pool(&self) -> Option<Arc<CopyMemoryPool>> {
        None
    }

    /// Returns the memory limit for cloning this build's Git contexts and ADD sources.
    fn git_memory_limit(&self) -> GitMemoryLimit {
        GitMemoryLimit::default()
    }

    /// Runs a command to completion, streams its output and removes the container, keeping only its
    /// snapshot. Dropping the future stops the container, and `command` is dropped once the
    /// container is gone.
    fn run(&self, command: Command, output: mpsc::Sender<Output>) -> Running;
}

/// A future that resolves to the command and its shell-style exit code.
pub type Running = Pin<
    Box<dyn Future<Output = Result<(Command, Result<i32, CommandError>), CommandError>> + Send>,
>;

/// An error that prevented a command from running to completion.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CommandError(pub String);

/// A chunk of command output.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Output {
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
}

/// A command to run.
pub struct Command {
    /// The container ID.
    pub id: String,
    /// The container's hostname, or empty for the default.
    pub hostname: String,
    /// The program and its arguments.
    pub args: Vec<String>,
    /// The complete environment as `NAME=value` entries.
    pub env: Vec<String>,
    /// The absolute working directory, created if missing.
    pub working_dir: String,
    /// The `USER[:GROUP]` to run as, resolved in the image. Empty means root.
    pub user: String,
    /// Mounts in addition to the default container mounts.
    pub mounts: Vec<CommandMount>,
    /// The network mode.
    pub network: NetworkMode,
    /// Whether the container is privileged (`--security=insecure`).
    pub is_insecure: bool,
    /// Additional /etc/hosts entries as `NAME=ADDRESS`.
    pub extra_hosts: Vec<String>,
    /// The size of /dev/shm in bytes, or 0 for the default.
    pub shm_size: u64,
    /// The container's resource limits.
    pub ulimits: Vec<Ulimit>,
    /// The cgroup limits that the build requests.
    pub limits: ContainerLimits,
    /// The parent cgroup, or empty for the default.
    pub cgroup_parent: String,
    pub(super) files: SnapshotGuard,
    pub(super) _guards: Vec<ResourceGuard>,
}

impl fmt::Debug for Command {
    /// Omits the environment, which may contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.args.join(" "), self.id)
    }
}

impl Command {
    /// Returns the snapshot that the command writes to.
    #[must_use]
    pub fn snapshot(&self) -> &Snapshot {
        &self.files.snapshot
    }
}

/// The network mode of a build command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkMode {
    /// The node's default container network.
    Default,
    /// The host network.
    Host,
    /// Loopback only.
    None,
    /// The network with this name or ID.
    Named(String),
    /// The network namespace of the container with this name or ID.
    Container(String),
}

/// A mount in a build command's container.
#[derive(Debug)]
pub struct CommandMount {
    /// The absolute mount point.
    pub target: String,
    /// The source to mount.
    pub source: MountSource,
}

/// The source of a build command's mount.
pub enum MountSource {
    /// A persistent host directory.
    Dir {
        /// The path on the host.
        path: PathBuf,
        /// Whether the directory is mounted read-write.
        is_writable: bool,
    },
    /// A subpath of an overlay of image layers.
    Layers {
        /// The layer directories, topmost first.
        dirs: Vec<PathBuf>,
        /// The subpath to mount, or empty for the root.
        part: String,
        /// The overlay's upper and work directories, or `None` for a read-only mount.
        writes: Option<(PathBuf, PathBuf)>,
    },
    /// A tmpfs.
    Memory {
        /// The size limit in bytes, or 0 for the host default.
        size: u64,
    },
    /// An in-memory file that is never written to disk.
    File {
        /// The file contents, which may be secret.
        data: Arc<[u8]>,
        /// The permission bits.
        mode: u32,
        /// The UID and GID.
        owner: (u32, u32),
    },
    /// A Unix socket that forwards to the client's SSH agent.
    Socket {
        /// The SSH agent to forward to.
        to: SshAgent,
        /// The permission bits of the socket in the container.
        mode: u32,
        /// The UID and GID.
        owner: (u32, u32),
    },
}

impl fmt::Debug for MountSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Dir { .. } => "a directory",
            Self::Layers { .. } => "an image's files",
            Self::Memory { .. } => "memory",
            Self::File { .. } => "a file",
            Self::Socket { .. } => "a socket",
        })
    }
}

/// One of the client's SSH agents.
#[derive(Debug, Clone)]
pub struct SshAgent {
    /// The name under which the client offers the agent.
    pub id: String,
    /// Carries requests to the client.
    pub requests: mpsc::Sender<SshRequest>,
}

/// A build step's request to an [`SshAgent`].
#[derive(Debug)]
pub struct SshRequest {
    /// The message for the client.
    pub message: SshAgentData,
    /// Receives the client's response.
    pub response: oneshot::Sender<SshAgentData>,
}

/// A resource that must stay alive while the command runs.
#[allow(dead_code)] // the values are only held for their Drop impls
pub(super) enum ResourceGuard {
    Cache(CacheGuard),
    Staging(Staging),
}

/// A command's writable snapshot, removed on drop.
pub(super) struct SnapshotGuard {
    store: Arc<Inner>,
    id: String,
    snapshot: Snapshot,
}

impl SnapshotGuard {
    pub(super) fn new(
        store: &Arc<Inner>,
        id: &str,
        layers: Vec<Digest>,
    ) -> Result<Self, ImageError> {
        let parents = Parents { layers, image: None };
        let snapshot = store.content.prepare_snapshot(id, &parents)?;
        Ok(Self { store: Arc::clone(store), id: id.to_owned(), snapshot })
    }
}

impl Drop for SnapshotGuard {
    fn drop(&mut self) {
        if let Err(error) = self.store.content.remove_snapshot(&self.id) {
            tracing::warn!(snapshot = self.id, %error, "cannot remove build snapshot");
        }
    }
}
