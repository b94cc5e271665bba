//! Copies files into and out of containers as tar archives.
//!
//! A helper process, re-executed from this binary, does the work chrooted into the container's
//! rootfs. It never runs or loads container code. It resolves paths only beneath that root and
//! rejects magic links, because /proc/PID/root would allow an escape when host processes are
//! visible (`--pid host` or a mounted host /proc).

mod active_copies;
mod error;
#[cfg(test)]
mod fuzz;
mod helper_stdin;
mod mount_sources;
mod pack;
mod stat;
mod unpack;

use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use oci_spec::runtime::Mount;
use serde::{Deserialize, Serialize};
use shoal_files::SafeDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

pub(crate) use active_copies::ActiveCopies;
use active_copies::Copier;
pub use error::ArchiveError;
use helper_stdin::Input;
pub use mount_sources::MountSources;
pub use stat::PathStat;

use crate::error::{Context, SetupError};
use crate::init::enter_user_namespace;
use crate::init::masked_paths::hide;
use crate::init::mounts::binds::bind;
use crate::init::mounts::root::{clear_volatile_marker, mount_overlay, mount_root};
use crate::init::nested_mounts::MountTracker;
use crate::init_config::{IdRange, Rootfs};
use crate::launch::user_namespace;
use crate::rootfs::path_resolver::PathResolver;
use crate::rootfs::root_dir::{CreateDenied, Root};
use crate::rootfs::upperdir_lock::{self, UpperdirLock};
use crate::{shim, shim_protocol, sys};

/// The `argv[0]` of the helper process.
const NAME: &str = "shoal-files";
/// Capacity of the pipes that carry an archive. With the default of 64 KiB, the agent and the helper
/// take turns instead of working at the same time.
const PIPE_BYTES: usize = 1 << 20;

/// An archive operation on a container's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Archive {
    /// Writes an archive of a path to standard output. The path itself is the first entry. A path
    /// that ends in `/.` is archived under the name `.`.
    Pack {
        /// The path in the container.
        path: PathBuf,
        /// Whether to follow a final symlink and archive its target under the symlink's name.
        follow: bool,
    },
    /// Writes the [`PathStat`] of a path in the container to standard output, as JSON.
    Stat(PathBuf),
    /// Writes an archive of the whole rootfs, excluding mounts.
    Export,
    /// Extracts standard input into the path if it is a directory, and otherwise under that name.
    /// An archive of a directory's contents starts with a `.` entry, which creates the directory if
    /// it is missing.
    Unpack {
        /// The destination in the container.
        path: PathBuf,
        /// Whether to preserve the owners in the archive. Otherwise files are owned by root.
        keep_owners: bool,
        /// The owner of all files, as `user[:group]` in the container. Overrides `keep_owners`.
        owner: Option<String>,
        /// Whether the destination must be an existing directory.
        must_be_dir: bool,
    },
}

/// The information needed to mount a stopped container's filesystem.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoppedFiles {
    /// The container's layers.
    pub rootfs: Rootfs,
    /// The container's volumes and bind mounts.
    pub mounts: Vec<Mount>,
    /// Mount points that exist only while the container runs and may hide parts of `mounts`.
    pub covered: Vec<PathBuf>,
    /// Whether the rootfs is read-only.
    pub read_only: bool,
    /// The host ID range of the container's user namespace, if any. The copy runs as root of that
    /// namespace.
    pub users: Option<IdRange>,
}

/// How the helper reaches a container's filesystem.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ContainerFs {
    Running {
        /// The PID of the container's init process.
        pid: libc::pid_t,
        /// The inode of its mount namespace, to detect PID reuse.
        namespace: u64,
        /// The process start time, because namespace inodes are reused too.
        start_time: u64,
        /// The path of the rootfs without submounts.
        bare_root: PathBuf,
        /// The device and inode of `bare_root`. Its path goes through the shim's PID, and the
        /// container may outlive the shim.
        root_identity: Option<(u64, u64)>,
    },
    /// A stopped container, to be mounted at the given directory in a private mount namespace.
    Stopped(StoppedFiles, PathBuf),
}

impl ContainerFs {
    /// Identifies a running container's filesystem. Returns `None` if the process has exited.
    pub(crate) fn running(pid: u32, dir: &Path) -> Option<Self> {
        let pid = pid as libc::pid_t;
        let bare_root = dir.join(shim::BARE_ROOT);
        let root_identity = identity(fs::metadata(&bare_root));
        Some(Self::Running {
            pid,
            namespace: mount_namespace(pid).ok()?,
            start_time: process_start_time(pid)?,
            root_identity,
            bare_root,
        })
    }
}

fn identity(found: io::Result<fs::Metadata>) -> Option<(u64, u64)> {
    found.ok().map(|found| (found.dev(), found.ino()))
}

/// Returns a process's start time in ticks since boot (proc_pid_stat(5), `starttime`).
fn process_start_time(pid: libc::pid_t) -> Option<u64> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // Skip the command name, which may contain any character.
    let fields = stat.rsplit(|byte| *byte == b')').next()?;
    str::from_utf8(fields).ok()?.split_whitespace().nth(19)?.parse().ok()
}

fn mount_namespace(pid: libc::pid_t) -> io::Result<u64> {
    inode(&sys::namespace_of(pid, "mnt")?)
}

fn inode(namespace: &fs::File) -> io::Result<u64> {
    namespace.metadata().map(|found| found.ino())
}

/// A process that packs or unpacks a container's files.
#[derive(Debug)]
pub struct ArchiveProcess {
    child: Child,
    _copier: Arc<Copier>,
}

impl ArchiveProcess {
    /// Spawns the helper. `layer` is the container's writable layer, and `claim` is its mount claim
    /// if the helper has to mount it.
    pub(crate) async fn start(
        program: &Path,
        files: &ContainerFs,
        (layer, claim): (&Path, Option<UpperdirLock>),
        archive: &Archive,
        sources: &MountSources,
        copies: &ActiveCopies,
    ) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.arg0(NAME).env_clear().current_dir("/").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let pipes = [child.stdin.as_ref().map(AsFd::as_fd), child.stdout.as_ref().map(AsFd::as_fd)];
        for pipe in pipes.into_iter().flatten() {
            // A smaller pipe is only slower.
            let _ = rustix::pipe::fcntl_setpipe_size(pipe, PIPE_BYTES);
        }

        // The PID cannot be reused until the child is reaped.
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
        let copier = copies.add(layer, sys::Process::find(pid)?, claim)?;

        // Send the request on stdin, because arguments are limited in size and visible to local
        // users.
        let request = shim_protocol::frame(
            shim_protocol::OK,
            &serde_json::to_vec(&(files, layer, archive, sources))?,
        );
        if let Some(input) = &mut child.stdin {
            // If the helper does not read the request, its exit status explains why.
            let _ = input.write_all(&request).await;
        }
        Ok(Self { child, _copier: copier })
    }

    /// Takes the pipe for the archive to extract. Returns `None` if it was already taken.
    pub fn input(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Takes the pipe that carries the packed archive. Returns `None` if it was already taken.
    pub fn output(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Waits for the helper to exit.
    ///
    /// # Errors
    ///
    /// Returns the helper's error if the operation did not complete.
    pub async fn wait(mut self) -> Result<(), ArchiveError> {
        drop((self.child.stdin.take(), self.child.stdout.take()));
        let mut report = Vec::new();
        if let Some(mut stderr) = self.child.stderr.take() {
            // Use whatever output could be read.
            let _ = stderr.read_to_end(&mut report).await;
        }

        let status = self
            .child
            .wait()
            .await
            .map_err(|error| ArchiveError::HelperFailed(error.to_string()))?;

        if status.success() {
            return Ok(());
        }
        if status.signal() == Some(libc::SIGTERM) {
            return Err(ArchiveError::Aborted);
        }
        let report = serde_json::from_slice(&report);
        Err(report.unwrap_or_else(|_| ArchiveError::HelperFailed(status.to_string())))
    }
}

/// Runs the archive operation and exits if this process was started as the helper. Errors are
/// written to standard error as JSON.
pub(crate) fn run_if_helper() {
    if std::env::args_os().next().is_none_or(|name| name != NAME) {
        return;
    }
    let result = match read_request() {
        Ok((files, layer, archive, sources)) => run(&files, &layer, &archive, &sources),
        Err(error) => Err(ArchiveError::HelperFailed(error.to_string())),
    };

    let code = match result {
        Ok(()) => 0,
        Err(error) => {
            let report = serde_json::to_vec(&error).unwrap_or_default();
            // This fails only if the agent is no longer listening.
            let _ = io::stderr().write_all(&report);
            1
        }
    };
    sys::exit_now(code)
}

/// Reads the request from standard input. The read is unbuffered because an archive may follow.
fn read_request() -> io::Result<(ContainerFs, PathBuf, Archive, MountSources)> {
    let mut input = fs::File::from(io::stdin().as_fd().try_clone_to_owned()?);
    Ok(serde_json::from_slice(&shim_protocol::read_frame(&mut input)?.1)?)
}

fn run(
    files: &ContainerFs,
    layer: &Path,
    archive: &Archive,
    sources: &MountSources,
) -> Result<(), ArchiveError> {
    let writable =
        sources.writable_dirs().map_err(|error| ArchiveError::Unreachable(error.to_string()))?;
    let excludes_mounts = *archive == Archive::Export;
    let root = enter(files, layer, excludes_mounts)
        .map_err(|error| ArchiveError::Unreachable(error.to_string()))?;
    let root = PathResolver::new(root).with_mounts(writable, &sources.unconfined);

    match archive {
        Archive::Pack { path, follow } => {
            pack::pack(&root, path, pack::entry_name(path), *follow, io::stdout().lock())
        }
        Archive::Export => {
            pack::pack(&root, Path::new("/."), Path::new(""), false, io::stdout().lock())
        }
        Archive::Stat(path) => stat::stat(&root, path, io::stdout().lock()),
        Archive::Unpack { path, keep_owners, owner, must_be_dir } => {
            let owner = owner.as_deref().map(resolve_owner).transpose()?;
            let input =
                Input::new().map_err(|error| ArchiveError::HelperFailed(error.to_string()))?;
            let done = unpack::unpack(&root, path, *keep_owners, owner, *must_be_dir, &input);
            done.map_err(|error| if input.is_terminated() { ArchiveError::Aborted } else { error })
        }
    }
}

/// Looks up the UID and GID of `user[:group]` in the container, after [`enter`].
fn resolve_owner(owner: &str) -> Result<(u32, u32), ArchiveError> {
    let root = Root::current().map_err(SetupError::Io);
    match root.and_then(|root| crate::init::user::resolve(&root, &[], owner, &[])) {
        Ok(identity) => Ok((identity.uid, identity.gid)),
        Err(error) => Err(ArchiveError::Archive(format!("cannot set the owner: {error}"))),
    }
}

/// Chroots into the container's rootfs and opens it. `bare` excludes the container's mounts.
fn enter(files: &ContainerFs, layer: &Path, bare: bool) -> Result<SafeDir, SetupError> {
    // Prevent containers in the host PID namespace from inspecting this process.
    sys::prctl(libc::PR_SET_DUMPABLE, 0)?;
    // Hold the layer lock until this process exits, even if the agent exits first.
    std::mem::forget(upperdir_lock::share(layer)?);

    let mut bare_tree = None;
    let mut user = None;
    match files {
        ContainerFs::Running { pid, namespace, start_time, bare_root, root_identity } => {
            // Open the root before verifying the container, so that its device number cannot be
            // reused in between.
            let opened = bare.then(|| fs::File::open(bare_root));
            let users = sys::namespace_of(pid, "user");
            // A different start time or namespace inode means that the PID was reused.
            let mounts = sys::namespace_of(pid, "mnt")
                .ok()
                .filter(|_| process_start_time(*pid) == Some(*start_time));
            let Some(mounts) = mounts.filter(|found| inode(found).ok() == Some(*namespace)) else {
                return Err(SetupError::ContainerExited);
            };

            bare_tree = opened.transpose()?;
            let is_same_root = |root: &fs::File| {
                root_identity.is_some() && identity(root.metadata()) == *root_identity
            };
            if bare_tree.as_ref().is_some_and(|root| !is_same_root(root)) {
                return Err(SetupError::ShimExited);
            }

            // Join the container's user namespace only if it differs from the host's. The kernel
            // may not support user namespaces at all.
            let host_userns = sys::namespace_of("self", "user").and_then(|file| inode(&file)).ok();
            if host_userns.is_some() {
                user = Some(users?).filter(|users| inode(users).ok() != host_userns);
            }

            setns(&mounts, CloneFlags::CLONE_NEWNS)?;
            nix::unistd::chdir("/")?;
        }
        ContainerFs::Stopped(files, at) => {
            user = mount_stopped(files, at, bare)?;
            nix::unistd::chdir(at)?;
        }
    }

    let tree = open_nodev_tree(bare_tree, bare)?;
    nix::unistd::fchdir(tree.as_fd())?;
    nix::unistd::chroot(".")?;
    nix::unistd::chdir("/")?;

    // Create files with exactly the requested mode.
    nix::sys::stat::umask(nix::sys::stat::Mode::empty());
    if let Some(handle) = user {
        // Join the user namespace so that owners match the container's view.
        enter_user_namespace(handle.as_fd())?;
    }
    Ok(SafeDir::from_path(Path::new("/"))?)
}

/// Returns the tree to use as the root: `bare_tree`, or else the working directory.
///
/// A file can be swapped for a device after it was checked. Opening a device has side effects, and
/// the container's device rules do not apply to this process, so everything is remounted `nodev` in
/// a private mount namespace.
fn open_nodev_tree(bare_tree: Option<fs::File>, bare: bool) -> Result<OwnedFd, SetupError> {
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;

    let tree = match (bare_tree, bare) {
        (Some(bare_tree), _) => bare_tree.into(),
        (None, true) => sys::clone_mount(Path::new("."), false)?,
        // Use the attached tree: on a detached mount, a symlink with excess `..` components would
        // fail to resolve.
        (None, false) => fs::File::open(".")?.into(),
    };
    sys::restrict_mount(tree.as_fd(), MsFlags::MS_NODEV, true)?;
    Ok(tree)
}

/// Mounts a stopped container's filesystem as it would be at runtime. Returns the user namespace of
/// the mounts, if any.
fn mount_stopped(
    files: &StoppedFiles,
    at: &Path,
    bare: bool,
) -> Result<Option<fs::File>, SetupError> {
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;

    if bare {
        clear_volatile_marker(&files.rootfs);
        return mount_overlay(at, &files.rootfs, "").map(|()| None);
    }

    let user = files.users.map(|ids| user_namespace::create(ids, 0)).transpose()?;
    let user = user.map(|created| created.user);
    let handle = user.as_ref().map(AsFd::as_fd);
    if user.is_some() {
        // Scratch space for the ID-mapped layers. The rootfs is mounted over it.
        mount(Some("tmpfs"), at, Some("tmpfs"), MsFlags::empty(), none)?;
    }
    let root = mount_root(at, &files.rootfs, at, files.users.zip(handle), "")?;

    let mut tracker = MountTracker::new(&files.mounts);
    let mut tmpfs_mounts = Vec::new();
    for mount in &files.mounts {
        match bind(&root, &mut tracker, mount, handle) {
            // Skip a mount whose mount point is missing and cannot be created in a read-only
            // directory.
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::EROFS | libc::EXDEV))
                    || CreateDenied::is(&error) => {}
            Err(error) => {
                return Err(SetupError::during(
                    format!("mount {}", mount.destination().display()),
                    error,
                ));
            }
            Ok(tmpfs) => tmpfs_mounts.extend(tmpfs),
        }
    }

    // Files copied into a tmpfs would vanish with this process, so refuse to write there.
    for tmpfs in tmpfs_mounts {
        sys::restrict_mount(tmpfs.as_fd(), MsFlags::MS_RDONLY, false)?;
    }
    for path in &files.covered {
        hide(&root, &tracker, path)
            .with_context(|| format!("mask mount point {}", path.display()))?;
    }
    if files.read_only {
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        mount(none, at, none, flags, none)?;
    }
    Ok(user)
}
