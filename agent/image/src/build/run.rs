//! What runs the commands of a build. This crate knows images; containers are somebody else's.

pub(super) mod command;
pub(super) mod isolate_layer;
pub(super) mod mount_stubs;
pub(super) mod secret_mask;

use std::fmt;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::Ulimit;
use tokio::sync::mpsc;

use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::store::{Held, Inner, Parents, Snapshot, Staging};

/// Runs commands, each in a container of its own.
pub trait Runner: Send + Sync + 'static {
    /// An id for a command's container and its files, which nothing else has.
    ///
    /// # Errors
    /// The host has no random numbers.
    fn new_id(&self) -> io::Result<String>;

    /// Whether programs for a platform run here.
    fn runs(&self, platform: &Platform) -> bool;

    /// Whether an address is a container's that commands don't reach, though the host does. What a Dockerfile names is
    /// not fetched from there either.
    fn is_apart(&self, address: IpAddr) -> bool;

    /// What every container gets to mount on, besides what its command asks for; from its root. Nothing of it is the
    /// command's doing.
    fn mount_points(&self) -> &'static [&'static str];

    /// Runs a command to its end, and sends what it writes. Nothing of it but its files is left then. Dropped, it is
    /// stopped at once, and the command is dropped when its container is gone.
    fn run(&self, command: Command, output: mpsc::Sender<Output>) -> Running;
}

/// A command that runs: it comes back with its exit code, as a shell has it.
pub type Running = Pin<
    Box<dyn Future<Output = Result<(Command, Result<i32, CommandError>), CommandError>> + Send>,
>;

/// Why a command did not come to an exit code, in words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CommandError(pub String);

/// What a command writes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Output {
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
}

/// A command to run.
pub struct Command {
    /// Its container's.
    pub id: String,
    /// What it is told to be the host's name; empty: what is usual.
    pub hostname: String,
    /// What is executed.
    pub args: Vec<String>,
    /// `NAME=value`, all of them.
    pub env: Vec<String>,
    /// Absolute; made when it is not there.
    pub working_dir: String,
    /// `USER[:GROUP]` of the image's own; empty: root.
    pub user: String,
    /// Besides what every container has.
    pub mounts: Vec<CommandMount>,
    /// What it can reach.
    pub network: NetworkMode,
    /// With all rights on the host.
    pub is_insecure: bool,
    /// `NAME=ADDRESS`
    pub extra_hosts: Vec<String>,
    /// Bytes of /dev/shm; 0: as every container's.
    pub shm_size: u64,
    /// As of all containers.
    pub ulimits: Vec<Ulimit>,
    pub(super) files: Written,
    pub(super) _held: Vec<Keep>,
}

impl fmt::Debug for Command {
    /// Without its variables, which may be secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.args.join(" "), self.id)
    }
}

impl Command {
    /// The files that it changes.
    #[must_use]
    pub fn snapshot(&self) -> &Snapshot {
        &self.files.snapshot
    }
}

/// What a command can reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkMode {
    /// What containers of the node's own network reach.
    Default,
    /// What the host reaches.
    Host,
    /// Itself.
    None,
}

/// Something that a command finds at a place.
#[derive(Debug)]
pub struct CommandMount {
    /// Absolute.
    pub target: String,
    /// What it finds.
    pub source: MountSource,
}

/// What a command finds somewhere.
pub enum MountSource {
    /// A folder that stays.
    Folder {
        /// Where it is.
        path: PathBuf,
        /// Otherwise it is only read.
        is_writable: bool,
    },
    /// A part of an image's files.
    Layers {
        /// The topmost first.
        folders: Vec<PathBuf>,
        /// From the root; empty: all.
        part: String,
        /// Where what is written goes, and a folder for the kernel's work. None: it is only read.
        writes: Option<(PathBuf, PathBuf)>,
    },
    /// A folder in memory.
    Memory {
        /// In bytes; 0: as the host has it.
        size: u64,
    },
    /// A file that is nowhere on the disk.
    File {
        /// What it holds: a secret, perhaps.
        data: Arc<[u8]>,
        /// Its rights.
        mode: u32,
        /// User and group.
        owner: (u32, u32),
    },
    /// A socket that leads to one of the host's.
    Socket {
        /// That one.
        to: HostSocket,
        /// Its own rights.
        mode: u32,
        /// User and group.
        owner: (u32, u32),
    },
}

impl fmt::Debug for MountSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Folder { .. } => "a folder",
            Self::Layers { .. } => "an image's files",
            Self::Memory { .. } => "memory",
            Self::File { .. } => "a file",
            Self::Socket { .. } => "a socket",
        })
    }
}

/// A socket that somebody has given to a build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostSocket {
    /// As this host sees it. It may lead through the root of a process, whose number another can come to.
    pub path: PathBuf,
    /// Its device and inode (stat(2)).
    pub identity: (u64, u64),
}

/// What has to be there as long as the command runs.
#[allow(dead_code)] // it is there to be dropped
pub(super) enum Keep {
    Cache(Held),
    Staging(Staging),
}

/// A command's own files. Dropped, they go.
pub(super) struct Written {
    store: Arc<Inner>,
    id: String,
    snapshot: Snapshot,
}

impl Written {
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

impl Drop for Written {
    fn drop(&mut self) {
        if let Err(error) = self.store.content.remove_snapshot(&self.id) {
            tracing::warn!(snapshot = self.id, %error, "can't take away a build's files");
        }
    }
}
