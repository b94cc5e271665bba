//! Files in and out of a container, as tar archives. The work is done by a process of its own (a copy of
//! this program, as shims are), whose root is the container's. Nothing of the container is run or loaded by
//! it, and it opens no path but beneath that root and without magic links: with the host's processes in
//! view (`--pid host`, the host's /proc) /proc/PID/root would be a way out.

mod active_copies;
mod error;
#[cfg(test)]
mod fuzz;
mod input;
mod mount_sources;
mod pack;
mod unpack;

use std::fs;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use oci_spec::runtime::Mount;
use serde::{Deserialize, Serialize};
use shoal_files::Folder;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use active_copies::Copier;
pub(crate) use active_copies::Copies;
pub use error::ArchiveError;
use input::Input;
pub use mount_sources::Origins;

use crate::init::enter_user_namespace;
use crate::init::masked_paths::hide;
use crate::init::mounts::{bind, mount_overlay, mount_root};
use crate::init::nested_mounts::Nesting;
use crate::init_config::{IdRange, Rootfs};
use crate::launch::user_namespace;
use crate::rootfs::path_resolver::View;
use crate::rootfs::root_dir::NotMade;
use crate::rootfs::upperdir_lock::{self, Mounted};
use crate::{shim, shim_protocol, sys};

/// `argv[0]` of such a process.
const NAME: &str = "shoal-files";

/// What to do with a container's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Archive {
    /// Pack a path to standard output. The archive's first entry is what the path names; a path
    /// that ends in `/.` packs a folder's contents.
    Pack {
        /// In the container.
        path: PathBuf,
        /// Pack what a link at its end points at, under the link's name.
        follow: bool,
    },
    /// Pack the whole root, without what is mounted in it.
    Export,
    /// Unpack standard input: into the path when it is a folder, else under its name. An archive of a
    /// folder's contents begins with the folder, `.`, which is made when it is missing.
    Unpack {
        /// In the container.
        path: PathBuf,
        /// Owners as in the archive; else root's.
        keep_owners: bool,
        /// The path must be a folder.
        must_be_folder: bool,
    },
}

/// The files of a container that does not run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoppedFiles {
    /// Its layers.
    pub rootfs: Rootfs,
    /// Volumes and folders of the host's that it has.
    pub mounts: Vec<Mount>,
    /// Places of what it has only while it runs, and which may lie over parts of those.
    pub covered: Vec<PathBuf>,
    /// Its root can't be written to.
    pub read_only: bool,
    /// The host's ids that its own users have; a copy has no more rights than their root.
    pub users: Option<IdRange>,
}

/// Whose files.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Files {
    Running {
        /// The container's first process.
        pid: libc::pid_t,
        /// Its mount namespace: the number may come to mean another process.
        namespace: u64,
        /// When that process began: the number of a namespace that has ended is given out again too.
        born: u64,
        /// Its root, without what is mounted in it.
        bare_root: PathBuf,
        /// What that is: its path goes by the pid of the shim, which the container may outlive.
        root_identity: Option<(u64, u64)>,
    },
    /// Mounted at the folder, where nobody else sees it.
    Stopped(StoppedFiles, PathBuf),
}

impl Files {
    /// Those of a container that runs; none when the process has ended.
    pub(crate) fn of(pid: u32, dir: &Path) -> Option<Self> {
        let pid = pid as libc::pid_t;
        let bare_root = dir.join(shim::BARE_ROOT);
        let root_identity = identity(fs::metadata(&bare_root));
        Some(Self::Running {
            pid,
            namespace: mount_namespace(pid).ok()?,
            born: birth(pid)?,
            root_identity,
            bare_root,
        })
    }
}

fn identity(found: io::Result<fs::Metadata>) -> Option<(u64, u64)> {
    found.ok().map(|found| (found.dev(), found.ino()))
}

/// In ticks since the boot (proc_pid_stat(5), `starttime`).
fn birth(pid: libc::pid_t) -> Option<u64> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // Its name, which comes before, may be anything.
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
    /// `layer` is what the container writes to, with a claim where it is to be mounted.
    pub(crate) async fn start(
        program: &Path,
        files: &Files,
        (layer, claim): (&Path, Option<Mounted>),
        archive: &Archive,
        origins: &Origins,
        copies: &Copies,
    ) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.arg0(NAME).env_clear().current_dir("/").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        // Its number is its own until it is waited for.
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
        let copier = copies.add(layer, sys::Process::find(pid)?, claim)?;
        // Not as an argument: those are short, and every login reads them.
        let work = shim_protocol::frame(
            shim_protocol::OK,
            &serde_json::to_vec(&(files, layer, archive, origins))?,
        );
        if let Some(input) = &mut child.stdin {
            // Its end tells why it has not listened.
            let _ = input.write_all(&work).await;
        }
        Ok(Self { child, _copier: copier })
    }

    /// Where the archive goes that is to be unpacked. None when it has been taken.
    pub fn input(&mut self) -> Option<ChildStdin> {
        self.child.stdin.take()
    }

    /// Where the archive comes from. None when it has been taken.
    pub fn output(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Waits for its end.
    ///
    /// # Errors
    /// Why it has not done all.
    pub async fn end(mut self) -> Result<(), ArchiveError> {
        drop((self.child.stdin.take(), self.child.stdout.take()));
        let mut said = Vec::new();
        if let Some(mut stderr) = self.child.stderr.take() {
            // What can be read of it is better than nothing.
            let _ = stderr.read_to_end(&mut said).await;
        }
        let status =
            self.child.wait().await.map_err(|error| ArchiveError::Ended(error.to_string()))?;
        if status.success() {
            return Ok(());
        }
        if status.signal() == Some(libc::SIGTERM) {
            return Err(ArchiveError::Overtaken);
        }
        let said = serde_json::from_slice(&said);
        Err(said.unwrap_or_else(|_| ArchiveError::Ended(status.to_string())))
    }
}

/// Does the work when this process is one for it, and then never returns. What went wrong is on
/// standard error, as JSON.
pub(crate) fn run_if_asked() {
    if std::env::args_os().next().is_none_or(|name| name != NAME) {
        return;
    }
    let done = match read_work() {
        Ok((files, layer, archive, origins)) => run(&files, &layer, &archive, &origins),
        Err(error) => Err(ArchiveError::Ended(error.to_string())),
    };
    let code = match done {
        Ok(()) => 0,
        Err(error) => {
            let words = serde_json::to_vec(&error).unwrap_or_default();
            // Nobody listens any more, if this fails.
            let _ = io::stderr().write_all(&words);
            1
        }
    };
    sys::exit_now(code)
}

/// What comes first on standard input. Without a buffer: an archive may follow.
fn read_work() -> io::Result<(Files, PathBuf, Archive, Origins)> {
    let mut input = fs::File::from(io::stdin().as_fd().try_clone_to_owned()?);
    Ok(serde_json::from_slice(&shim_protocol::read_frame(&mut input)?.1)?)
}

fn run(
    files: &Files,
    layer: &Path,
    archive: &Archive,
    origins: &Origins,
) -> Result<(), ArchiveError> {
    let written =
        origins.written().map_err(|error| ArchiveError::Unreachable(error.to_string()))?;
    let root =
        enter(files, layer, *archive == Archive::Export).map_err(ArchiveError::Unreachable)?;
    let root = View::of(root).with_written(written);
    match archive {
        Archive::Pack { path, follow } => pack::pack(&root, path, *follow, io::stdout().lock()),
        Archive::Export => pack::pack(&root, Path::new("/."), false, io::stdout().lock()),
        Archive::Unpack { path, keep_owners, must_be_folder } => {
            let input = Input::new().map_err(|error| ArchiveError::Ended(error.to_string()))?;
            let done = unpack::unpack(&root, path, *keep_owners, *must_be_folder, &input);
            done.map_err(|error| if input.is_over() { ArchiveError::Overtaken } else { error })
        }
    }
}

/// Makes the container's root this process's, and opens it. `bare`: without what is mounted in it.
fn enter(files: &Files, layer: &Path, bare: bool) -> Result<Folder, String> {
    let say = |error: nix::Error| error.to_string();
    let words = |error: io::Error| error.to_string();
    // Whom a container shows the host's processes to may not look into this one.
    sys::prctl(libc::PR_SET_DUMPABLE, 0).map_err(words)?;
    // Until this process ends, whatever becomes of the agent.
    std::mem::forget(upperdir_lock::share(layer).map_err(words)?);
    let mut kept = None;
    let mut user = None;
    match files {
        Files::Running { pid, namespace, born, bare_root, root_identity } => {
            // Before it is seen that the container is the same: then no other has its root's device.
            let opened = bare.then(|| fs::File::open(bare_root));
            let users = sys::namespace_of(pid, "user");
            let mounts = sys::namespace_of(pid, "mnt").ok().filter(|_| birth(*pid) == Some(*born));
            let Some(mounts) = mounts.filter(|found| inode(found).ok() == Some(*namespace)) else {
                return Err("it has just ended; try again".to_owned());
            };
            kept = opened.transpose().map_err(words)?;
            let is_its = |root: &fs::File| {
                root_identity.is_some() && identity(root.metadata()) == *root_identity
            };
            if !kept.as_ref().is_none_or(is_its) {
                return Err("its shim has just ended".to_owned());
            }
            // A kernel may have none.
            let own = sys::namespace_of("self", "user").and_then(|own| inode(&own)).ok();
            if own.is_some() {
                user = Some(users.map_err(words)?).filter(|users| inode(users).ok() != own);
            }
            setns(&mounts, CloneFlags::CLONE_NEWNS).map_err(say)?;
            nix::unistd::chdir("/").map_err(say)?;
        }
        Files::Stopped(files, at) => {
            user = mount_stopped(files, at, bare)?;
            nix::unistd::chdir(at).map_err(say)?;
        }
    }
    // A device may take a file's place after it was looked at. To open one has effects of its own, and
    // the container's device rules don't hold for this process: in this view of the files none opens.
    // All of it is in a mount namespace of this process's own.
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS).map_err(say)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).map_err(say)?;
    let tree = match (kept, bare) {
        (Some(kept), _) => kept.into(),
        (None, true) => sys::clone_mount(Path::new("."), false).map_err(words)?,
        // What is mounted nowhere has no way up: a link with more `..` than folders would lead nowhere.
        (None, false) => fs::File::open(".").map_err(words)?.into(),
    };
    sys::restrict_mount(tree.as_fd(), MsFlags::MS_NODEV, true).map_err(words)?;
    nix::unistd::fchdir(tree.as_fd()).map_err(say)?;
    nix::unistd::chroot(".").map_err(say)?;
    nix::unistd::chdir("/").map_err(say)?;
    // Files get the rights that they are made with.
    nix::sys::stat::umask(nix::sys::stat::Mode::empty());
    if let Some(handle) = user {
        // Owners are as the container sees them.
        enter_user_namespace(handle.as_fd())?;
    }
    Folder::at(Path::new("/")).map_err(words)
}

/// As the container has them when it runs. Returns the user namespace that they are mounted for.
fn mount_stopped(files: &StoppedFiles, at: &Path, bare: bool) -> Result<Option<fs::File>, String> {
    let none = None::<&str>;
    let say = |error: nix::Error| error.to_string();
    unshare(CloneFlags::CLONE_NEWNS).map_err(say)?;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).map_err(say)?;
    if bare {
        return mount_overlay(at, &files.rootfs).map(|()| None);
    }
    let user = files.users.map(|ids| user_namespace::make(ids, 0)).transpose()?;
    let user = user.map(|made| made.user);
    let handle = user.as_ref().map(AsFd::as_fd);
    if user.is_some() {
        // Room for the mapped layers, which the root then covers.
        mount(Some("tmpfs"), at, Some("tmpfs"), MsFlags::empty(), none).map_err(say)?;
    }
    let root = mount_root(at, &files.rootfs, at, files.users.zip(handle))?;
    let targets = files.mounts.iter().map(Mount::destination);
    let mut nesting = Nesting::of(targets.cloned());
    let mut in_memory = Vec::new();
    for mount in &files.mounts {
        match bind(&root, &mut nesting, mount, handle) {
            // Its place is missing in a folder that can only be read, where none is made.
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::EROFS | libc::EXDEV))
                    || NotMade::is(&error) => {}
            Err(error) => return Err(format!("mount {}: {error}", mount.destination().display())),
            Ok(tmpfs) => in_memory.extend(tmpfs),
        }
    }
    for tmpfs in in_memory {
        sys::restrict_mount(tmpfs.as_fd(), MsFlags::MS_RDONLY, false)
            .map_err(|error| error.to_string())?;
    }
    for path in &files.covered {
        hide(&root, &nesting, path).map_err(|error| format!("hide {}: {error}", path.display()))?;
    }
    if files.read_only {
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        mount(none, at, none, flags, none).map_err(say)?;
    }
    Ok(user)
}
