//! The interface between a deploy and the storage that holds the project.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::SystemTime;

use shoal_compose::{LoadOptions, ServiceBuild, SourceFile, Stack};
use shoal_proto::v1::{FileTree, GitCommit, GitSyncFindings, RegistryAuth, StackSource};
pub use shoal_proto::volume::file_copy::{MAX_TREE_SIZE, TREE_ENTRY_OVERHEAD};

use crate::build::{BuildContext, Job};

/// An error whose type depends on the [`ProjectSource`].
pub type SourceError = Box<dyn std::error::Error + Send + Sync>;

/// Returns the user's credentials for the registry of an image.
pub type CredentialLookup<'a> = &'a (dyn Fn(&str) -> Option<RegistryAuth> + Sync);

/// Writes a tar archive. May block.
pub type ArchiveWriter = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// An entry at or below a mounted path.
pub enum ProjectEntry<'a> {
    /// A regular file.
    File {
        /// The permission bits.
        mode: u32,
        /// The size in bytes.
        size: u64,
        /// The SHA-256 of the contents, if the source already knows it.
        digest: Option<[u8; 32]>,
        /// The contents.
        reader: &'a mut dyn io::Read,
    },
    /// A symlink with this target, which is never followed.
    Symlink(&'a Path),
    /// A directory.
    Dir,
}

/// Receives an entry and its path relative to the mounted path.
pub type FileVisitor<'a> = &'a mut dyn FnMut(&Path, ProjectEntry<'_>) -> io::Result<()>;

/// Visits a file, whose relative path is empty, or the entries below a directory. May block.
pub type FileWalker = Box<dyn FnOnce(FileVisitor<'_>) -> io::Result<()> + Send>;

/// Provides a project's files, variables, registry credentials and build contexts.
///
/// Paths come from the compose files and may point anywhere. An implementation that serves an
/// untrusted project must confine them.
pub trait ProjectSource: Sync {
    /// An opened build context.
    type Context: BuildContext;

    /// Returns the compose files in merge order.
    fn compose_files(&self) -> Vec<SourceFile>;

    /// Returns the variables, profiles and project directory. `name` overrides the project's name.
    fn load_options<'a>(&'a self, name: Option<&'a str>) -> LoadOptions<'a>;

    /// Returns the files that supplied variables, with absolute paths. Later files take precedence.
    fn env_files(&self) -> Vec<SourceFile>;

    /// Returns the saved variables that override the env files, if this is a copy of a stored
    /// project: an upload or an export.
    fn overrides(&self) -> Option<&BTreeMap<String, String>> {
        None
    }

    /// Returns the digest of the image to use instead of running the build with this fingerprint.
    fn pinned_image(&self, _build: &ServiceBuild, _fingerprint: &str) -> Option<&str> {
        None
    }

    /// Returns whether the files were sent through the API, so that their user has no directory.
    fn is_upload(&self) -> bool {
        false
    }

    /// Returns the number of the sync and its commit, if a Git source deploys the project.
    fn git_sync(&self) -> Option<(u64, GitCommit)> {
        None
    }

    /// Returns what a Git source tells the leader about the project.
    fn git_findings(&self) -> Option<GitSyncFindings> {
        None
    }

    /// Returns the service's name and the hashes of a build's inputs, if a Git source deploys the project.
    fn build_inputs(&self, _build: &ServiceBuild) -> Option<shoal_proto::v1::SourceBuild> {
        None
    }

    /// Returns the digest that `image` had in the stack which the project's Git source follows.
    fn tested_digest(&self, _image: &str) -> Option<&str> {
        None
    }

    /// Reads a text file that a compose file refers to, such as an include or an env file.
    ///
    /// # Errors
    /// Fails if the file is unreadable, too large or not text.
    fn read_text(&self, path: &str) -> io::Result<String>;

    /// Reads the file of a secret or config. Symlinks must not escape a directory that a service of
    /// `stack` can write to.
    ///
    /// # Errors
    /// Fails if the file is unreadable. The error kind is `IsADirectory` for a directory,
    /// and `FileTooLarge` for a file of more than `limit` bytes.
    fn read_file(&self, stack: &Stack, path: &str, limit: usize) -> io::Result<Vec<u8>>;

    /// Returns whether `path` is a directory, following symlinks.
    ///
    /// # Errors
    /// Fails if `path` is inaccessible. The error kind is `NotFound` if it does not exist.
    fn is_dir(&self, path: &str) -> io::Result<bool>;

    /// Returns whether the file at `path` may have been written to after `time`. Replacing the file,
    /// which a container cannot do to a mounted file, does not count.
    fn is_modified_since(&self, path: &str, time: SystemTime) -> bool;

    /// Returns whether `path` is a directory on this host that has at most placeholders, such as
    /// `.gitkeep`.
    fn is_empty_dir(&self, _path: &str) -> bool {
        false
    }

    /// Returns whether `path` lacks a file that was written at or below `earlier` after `time`, or
    /// has another version of it. Both are on this host. What cannot be read counts as lacking.
    fn lacks_writes(&self, _path: &str, _earlier: &str, _time: SystemTime) -> bool {
        false
    }

    /// Reads a file, or a directory recursively, that a service of `stack` mounts.
    ///
    /// # Errors
    /// Returns the reason why the path cannot be copied to other nodes.
    fn read_tree(&self, stack: &Stack, path: &str) -> Result<FileTree, TreeError>;

    /// Prepares to archive the contents of a directory, or a file under its own name. Modification
    /// times are zero unless `with_times` is set.
    ///
    /// # Errors
    /// Fails if `path` cannot be opened.
    fn archive(&self, stack: &Stack, path: &str, with_times: bool) -> io::Result<ArchiveWriter>;

    /// Prepares to visit the file `path`, or the files, symlinks and directories below it.
    ///
    /// # Errors
    /// Fails if `path` cannot be opened.
    fn walk_files(&self, stack: &Stack, path: &str) -> io::Result<FileWalker>;

    /// Returns the source of the deployed stack if this project omits `path` to leave it unchanged.
    fn inherited(&self, _path: &str) -> Option<&StackSource> {
        None
    }

    /// Returns whether the project is an export that lacks some or all contents of the mounted `path`.
    fn is_omitted(&self, _path: &str) -> bool {
        false
    }

    /// Returns a service of `stack` with a writable mount of a directory at, above or below `path`.
    fn writing_service(&self, stack: &Stack, path: &str) -> Option<String>;

    /// Returns whether a container could have planted a symlink along `path`.
    fn is_untrusted(&self, stack: &Stack, path: &str) -> bool;

    /// Returns the boot ID of the host on which the project's paths can be bind-mounted, if there
    /// is such a host.
    fn boot_id(&self) -> Option<String>;

    /// Returns `path` without symlinks, on the host that [`Self::boot_id`] identifies.
    fn real_path(&self, _stack: &Stack, _path: &str) -> Option<String> {
        None
    }

    /// Returns the user's credentials for the registry of `image`.
    fn credentials(&self, image: &str) -> Option<RegistryAuth>;

    /// Opens the Dockerfile, secrets and contexts of each build, except `service:` contexts.
    /// Returns one result per build, in order.
    fn open_builds(
        &self,
        stack: &Stack,
        builds: &[&ServiceBuild],
    ) -> Vec<Result<Job<Self::Context>, SourceError>>;
}

/// The reason why a mounted path cannot be copied to other nodes. Each message is printed after the
/// path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    /// The path does not exist, so the node creates it.
    #[error("will be created as an empty directory")]
    Missing,
    /// The path is mounted read-write.
    #[error("is writable")]
    Writable,
    /// The file has changed since a task first mounted it read-write.
    #[error("may have been modified by a task")]
    Modified,
    /// The mount has `x-shoal-live`.
    #[error("has x-shoal-live")]
    Live,
    /// A service has a writable mount that overlaps the path.
    #[error("is writable by {name}")]
    WrittenByService {
        /// The service's name.
        name: String,
    },
    /// The path is inside a volume.
    #[error("is inside a volume that containers can write to")]
    InVolume,
    /// The tree exceeds [`MAX_TREE_SIZE`].
    #[error("is too large to copy to other nodes: the maximum is {} KiB", MAX_TREE_SIZE >> 10)]
    TooLarge,
    /// The tree contains a socket, FIFO or device.
    #[error("cannot be copied to other nodes: {special} is not a regular file")]
    Special {
        /// The special file's path.
        special: String,
    },
    /// Part of the tree cannot be read.
    #[error("cannot be copied to other nodes: {why}")]
    Unreadable {
        /// The source's description of the failure.
        why: String,
    },
}
