//! The container's init process, from the clone into new namespaces until it execs the command.
//!
//! It sets up the container, reports that it is ready, waits for the start message and execs.
//! Errors are reported to the shim over a pipe. The pipe closing on exec signals success.

mod file_labels;
pub(crate) mod hooks;
mod idmap;
mod image_mount;
pub(crate) mod masked_paths;
mod mount_options;
pub(crate) mod mounts;
pub(crate) mod nested_mounts;
mod private_device;
pub(crate) mod process;
pub(crate) mod propagation;
pub(crate) mod reaper;
mod shared_memory;
mod shared_procfs;
pub(crate) mod terminal;
pub(crate) mod user;

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::mount::MsFlags;
use nix::sched::{CloneFlags, setns, unshare};

use crate::error::{Context, SetupError};
use crate::init_config::Plan;
use crate::launch::mount_lock;
use crate::launch::namespace_fds::SharedNamespaces;
use crate::launch::settings::Settings;
use crate::launch::user_namespace::UserNamespace;
use crate::rootfs::root_dir::Root;
use crate::sys::{self, Successor};
use nested_mounts::MountTracker;
use process::{ExecFailure, NOT_EXECUTABLE, PidNsEntry, Prepared};
use terminal::Terminal;

/// Message that carries the master side of the container's terminal.
pub(crate) const TERMINAL: u8 = b'T';
/// Message that carries the container's rootfs without submounts.
pub(crate) const ROOT: u8 = b'/';
/// Message that setup is complete. The shim replies with [`START`].
pub(crate) const READY: u8 = b'R';
/// Message that setup failed. The rest of the stream is the error text.
pub(crate) const FAILED: u8 = b'F';
/// Message from the shim that starts the command.
pub(crate) const START: u8 = b'S';

/// Sets up the container and execs its command.
///
/// `control` carries messages from the shim. Status is sent on `setup_socket` before the start
/// message and on `report` afterwards. If the container joins another container's PID namespace,
/// the command runs as `successor` and this process stays outside.
pub(crate) fn run(
    settings: &Settings,
    control: OwnedFd,
    (mut setup_socket, report): (UnixStream, OwnedFd),
    user: Option<UserNamespace>,
    joined: SharedNamespaces,
    successor: Option<Successor>,
) -> ! {
    sys::set_name(c"init");
    sys::set_command_line("init");

    let (mut control, mut report) = (File::from(control), File::from(report));
    let (prepared, terminal) = match prepare(settings, &setup_socket, user, joined) {
        Ok(prepared) => prepared,
        Err(error) => fail(&mut setup_socket, FAILED, &error.to_string()),
    };

    let mut reply = [0];
    let handshake = setup_socket.write_all(&[READY]).and_then(|()| control.read_exact(&mut reply));
    if handshake.is_err() || reply[0] != START {
        // The shim has exited or cancelled the start, so there is no need to report.
        sys::exit_now(1);
    }
    // Close these now: a tracer could take them, and a socket gives access to its creator
    // (SO_PEERPIDFD).
    drop((control, setup_socket));

    let pid_ns_entry =
        successor.map(|command| PidNsEntry { command, terminal: terminal.is_some() });
    if let Some(terminal) = terminal {
        let attached = terminal::attach_stdio(&terminal).and_then(|()| match &pid_ns_entry {
            // `PidNsEntry` sets it later, in the process that enters the PID namespace.
            Some(_) => Ok(()),
            None => terminal::set_controlling().context("set the controlling terminal"),
        });
        if let Err(error) = attached {
            fail(&mut report, NOT_EXECUTABLE, &error.to_string());
        }
    }

    // Close host descriptors before resolving container paths, which other containers may control
    // through shared volumes.
    if let Err(error) = sys::close_others(&[report.as_fd()]) {
        fail(&mut report, NOT_EXECUTABLE, &format!("close host file descriptors: {error}"));
    }

    let ExecFailure { code, message } = prepared.exec(pid_ns_entry.as_ref());
    fail(&mut report, code, &message)
}

/// Reports an error to the shim and exits. `kind` is [`FAILED`] during setup, and afterwards the
/// exit code for the failed exec.
fn fail(report: &mut impl Write, kind: u8, message: &str) -> ! {
    // This fails only if the shim has exited.
    let _ = report.write_all(&[kind]).and_then(|()| report.write_all(message.as_bytes()));
    sys::exit_now(1)
}

/// Sets up namespaces and mounts. Also returns the slave side of the terminal, if there is one.
fn prepare(
    settings: &Settings,
    report: &UnixStream,
    user: Option<UserNamespace>,
    mut joined: SharedNamespaces,
) -> Result<(Prepared, Option<OwnedFd>), SetupError> {
    let dir = &settings.dir;
    settings.enter_v1_groups()?;
    nix::unistd::setsid().context("new session")?;
    let plan = Plan::read(dir)?.with_secret_env()?;
    if plan.cgroup_namespace {
        unshare(CloneFlags::CLONE_NEWCGROUP).context("new cgroup namespace")?;
    }

    let shared_pid_ns = joined.pids.as_ref().map(File::try_clone).transpose();
    let shared_pid_ns = shared_pid_ns.context("duplicate the shared PID namespace descriptor")?;
    let joins_pid_ns = shared_pid_ns.is_some();
    for namespace in joined.entered.drain(..) {
        setns(namespace, CloneFlags::empty()).context("enter another container's namespace")?;
    }
    for namespace in user.iter().flat_map(|user| &user.others) {
        setns(namespace, CloneFlags::empty()).context("enter the container's namespace")?;
    }
    set_host_names(&plan)?;

    let (root, tracker) =
        mounts::set_up(dir, &plan, user.as_ref().map(|user| user.user.as_fd()), joined)?;

    let host = Root::current().context("open the host's root")?;
    // A shared /proc may be read-only and does not contain this process.
    set_sysctls(if joins_pid_ns { &host } else { &root }, &plan)?;
    host.procfs()
        .context("open the host's /proc")
        .and_then(|procfs| process::set_process_attrs(&plan, &procfs))?;
    drop(host);

    let prepared = process::prepare(&root, &plan)?;
    let terminal = match plan.terminal {
        true => Some(share_console(&root, &tracker, &plan, prepared.uid(), report)?),
        false => None,
    };

    masked_paths::protect(&root, &tracker, &plan)?;
    drop(tracker);
    mounts::root::switch_root(&root)?;
    send_rootfs(report).context("send the rootfs to the shim")?;

    // With a user namespace, mounts are locked further below. A container that may mount already
    // controls the host and may need to unmount.
    if user.is_none() && !prepared.may_mount() {
        let locked = mount_lock::lock(report).and_then(|()| Root::current());
        let root = locked.context("lock the mounts")?;
        // Reopen /dev/null, because the open descriptor belongs to the old mounts and no longer has
        // a path.
        process::chown_stdio(&root, prepared.uid())?;
    }

    if let Some(shared_pid_ns) = shared_pid_ns {
        setns(shared_pid_ns, CloneFlags::CLONE_NEWPID).context("enter the shared PID namespace")?;
    }
    if let Some(user) = user {
        enter_user_namespace(user.user.as_fd())?;
        // A mount namespace owned by the user namespace locks the mounts created by host root.
        unshare(CloneFlags::CLONE_NEWNS).context("unshare the mount namespace")?;
    }
    Ok((prepared, terminal.map(terminal::reopen_by_path)))
}

fn set_host_names(plan: &Plan) -> Result<(), SetupError> {
    if let Some(hostname) = plan.spec.hostname() {
        nix::unistd::sethostname(hostname).context("set the host name")?;
    }
    if let Some(domain) = plan.spec.domainname() {
        sys::set_domain_name(domain).context("set the domain name")?;
    }
    Ok(())
}

/// Opens the container's terminal, sends its master side to the shim and returns the slave side.
fn share_console(
    root: &Root,
    tracker: &MountTracker,
    plan: &Plan,
    uid: u32,
    report: &UnixStream,
) -> Result<OwnedFd, SetupError> {
    let Terminal { master, slave } = open_console(root, tracker, plan, uid)?;
    // Send while still host root. A mapped user can be blocked by other processes with the
    // same UID that have too many descriptors in flight (unix(7), "ETOOMANYREFS").
    sys::send_descriptor(report, TERMINAL, master.as_fd())
        .context("send the terminal to the shim")?;
    Ok(slave)
}

/// Sends the shim a mount of the rootfs without submounts, for exports. It cannot be obtained once
/// the mounts are locked.
fn send_rootfs(shim: &UnixStream) -> std::io::Result<()> {
    let bare = sys::clone_mount(Path::new("/"), false)?;
    sys::restrict_mount(bare.as_fd(), MsFlags::MS_NODEV, false)?;
    sys::send_descriptor(shim, ROOT, bare.as_fd())
}

/// Joins a user namespace and becomes its root user. `handle` is a namespace file or the pidfd of a
/// member process.
pub(crate) fn enter_user_namespace(handle: BorrowedFd<'_>) -> Result<(), SetupError> {
    setns(handle, CloneFlags::CLONE_NEWUSER).context("enter the user namespace")?;
    let become_root = || {
        nix::unistd::setgroups(&[])?;
        let (root, group) = (nix::unistd::Uid::from_raw(0), nix::unistd::Gid::from_raw(0));
        nix::unistd::setresgid(group, group, group)?;
        nix::unistd::setresuid(root, root, root)
    };
    become_root().context("become root of the user namespace")
}

/// Opens the container's terminal and mounts it at /dev/console (runtime-spec, "process.terminal").
fn open_console(
    root: &Root,
    tracker: &MountTracker,
    plan: &Plan,
    uid: u32,
) -> Result<Terminal, SetupError> {
    let size = plan.spec.process().as_ref().and_then(|process| process.console_size());
    let size = size.map_or((0, 0), |size| (size.width() as u16, size.height() as u16));
    let terminal = terminal::open(root, size)?;
    let context = |error: std::io::Error| SetupError::during("set up /dev/console", error);
    let uid = plan.ids.map_or(uid, |ids| ids.to_host((uid, 0)).0);
    nix::unistd::fchown(&terminal.slave, Some(nix::unistd::Uid::from_raw(uid)), None)
        .map_err(|error| context(error.into()))?;
    mounts::devices::mount_console(root, tracker, &terminal.slave).map_err(context)?;
    Ok(terminal)
}

fn set_sysctls(root: &Root, plan: &Plan) -> Result<(), SetupError> {
    let sysctls = plan.spec.linux().as_ref().and_then(|linux| linux.sysctl().as_ref());
    for (name, value) in sysctls.into_iter().flatten() {
        let file = format!("sys/{}", name.replace('.', "/"));
        root.procfs()
            .and_then(|procfs| procfs.write(&file, value))
            .with_context(|| format!("sysctl {name}={value}"))?;
    }
    Ok(())
}
