//! Runs a host program on container-controlled files, in a root directory that contains only the
//! paths that it needs.
//!
//! A helper process, re-executed from this binary, builds the root in a private mount namespace and
//! then executes the program. The program keeps the host's network and the capabilities to read and
//! create any file. It has no /proc, and it is killed when the agent exits.

use std::convert::Infallible;
use std::fs;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use crate::error::{Context, SetupError};
use crate::security::capability;
use crate::sys;

/// The `argv[0]` of the helper process.
const NAME: &str = "shoal-sandbox";
/// `DAC_READ_SEARCH` is absent because open_by_handle_at(2) would reach files outside the root.
const CAPABILITIES: [&str; 6] = ["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP"];
/// Mount flag that disables following symlinks (mount(2)).
const MS_NOSYMFOLLOW: MsFlags = MsFlags::from_bits_retain(256);
const NONE: Option<&str> = None;

/// How a sandboxed program may use a host path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SandboxAccess {
    /// Trusted, read-only files such as libraries.
    System,
    /// Untrusted, read-only files. Symlinks cannot be followed and devices cannot be opened.
    Read,
    /// Like [`Self::Read`], but writable.
    Write,
}

/// A program and the host paths that it can see. Has no `Debug` because `env` may hold secrets.
#[derive(Serialize, Deserialize)]
pub struct SandboxCommand {
    /// An empty host directory on which the root is mounted, invisibly to other processes.
    pub root: PathBuf,
    /// Bind mounts as `(host path, absolute path in the sandbox, access)`.
    pub mounts: Vec<(PathBuf, PathBuf, SandboxAccess)>,
    /// The program's path in the sandbox.
    pub program: PathBuf,
    /// The program's arguments.
    pub args: Vec<String>,
    /// The program's whole environment.
    pub env: Vec<(String, String)>,
}

/// A sandboxed program, which is killed when this is dropped.
#[derive(Debug)]
pub struct SandboxProcess {
    /// The process, with its standard output and standard error piped.
    pub child: Child,
    /// Keeps the parent thread alive.
    _parent: oneshot::Sender<()>,
}

impl SandboxProcess {
    pub(crate) async fn start(helper: &Path, request: &SandboxCommand) -> io::Result<Self> {
        let mut command = Command::new(helper);
        command.arg0(NAME).env_clear().current_dir("/").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // PR_SET_PDEATHSIG fires when the parent thread exits, which pooled threads do when idle.
        let ((sender, spawned), (parent, dropped)) = (oneshot::channel(), oneshot::channel());
        let runtime = tokio::runtime::Handle::current();
        std::thread::Builder::new().name(NAME.to_owned()).spawn(move || {
            let _entered = runtime.enter();
            // Both calls fail only once the caller has lost interest.
            let _ = sender.send(command.spawn());
            let _ = dropped.blocking_recv();
        })?;
        let mut child = spawned.await.map_err(io::Error::other)??;
        // Send the request on stdin, because arguments are visible to local users.
        if let Some(mut input) = child.stdin.take() {
            input.write_all(&serde_json::to_vec(&(std::process::id(), request))?).await?;
        }
        Ok(Self { child, _parent: parent })
    }
}

/// Executes the requested program if this process was started as the helper.
pub(crate) fn run_if_helper() {
    if std::env::args_os().next().is_none_or(|name| name != NAME) {
        return;
    }
    let Err(error) = run();
    // This fails only if the agent is no longer listening.
    let _ = writeln!(io::stderr(), "{error}");
    sys::exit_now(125)
}

fn run() -> Result<Infallible, SetupError> {
    sys::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong)?;
    let (agent, command): (u32, SandboxCommand) =
        serde_json::from_reader(io::stdin().lock()).map_err(io::Error::from)?;
    if parent_id() != agent {
        return Err(io::Error::other("the agent has exited").into());
    }
    // Under memory pressure, the kernel should kill this process rather than a container.
    fs::write("/proc/self/oom_score_adj", "1000")?;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    mount(Some("tmpfs"), &command.root, Some("tmpfs"), MsFlags::MS_NODEV, Some("size=1m"))?;
    for (source, target, access) in &command.mounts {
        let target = command.root.join(target.strip_prefix("/").unwrap_or(target));
        bind(source, &target, *access).with_context(|| format!("mount {}", source.display()))?;
    }
    nix::unistd::chroot(&command.root)?;
    nix::unistd::chdir("/")?;
    drop_capabilities().context("drop capabilities")?;
    let error =
        std::process::Command::new(&command.program).args(command.args).envs(command.env).exec();
    Err(SetupError::during(format!("execute {}", command.program.display()), error))
}

fn bind(source: &Path, target: &Path, access: SandboxAccess) -> io::Result<()> {
    fs::create_dir_all(target.parent().unwrap_or(target))?;
    match source.metadata()?.is_dir() {
        true => fs::create_dir(target)?,
        false => fs::write(target, "")?,
    }
    mount(Some(source), target, NONE, MsFlags::MS_BIND, NONE)?;
    if access != SandboxAccess::System {
        let untrusted =
            MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | MS_NOSYMFOLLOW;
        let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | untrusted;
        // A remount would otherwise make a read-only host mount writable.
        let host = rustix::fs::statvfs(source)?.f_flag;
        flags.set(MsFlags::MS_RDONLY, host.contains(rustix::fs::StatVfsMountFlags::RDONLY));
        mount(NONE, target, NONE, flags, NONE)?;
    }
    if access != SandboxAccess::Write {
        sys::restrict_mount(fs::File::open(target)?.as_fd(), MsFlags::MS_RDONLY, false)?;
    }
    Ok(())
}

/// Keeps only [`CAPABILITIES`], also in the bounding set, which root regains in execve(2).
fn drop_capabilities() -> io::Result<()> {
    let bits = CAPABILITIES.into_iter().filter_map(capability::bit);
    let kept = bits.fold(0u64, |set, bit| set | 1 << bit) & sys::permitted_capabilities()?;
    for bit in (0..64).filter(|bit| kept & 1 << bit == 0) {
        match sys::prctl(libc::PR_CAPBSET_DROP, bit) {
            // The kernel has no capabilities from this number on.
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => break,
            dropped => dropped?,
        }
    }
    sys::prctl(libc::PR_SET_NO_NEW_PRIVS, 1)?;
    sys::set_capabilities(kept, kept, 0)
}
