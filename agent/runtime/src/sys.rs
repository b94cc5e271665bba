//! Wrappers for system calls that `nix` does not provide safely. All of the crate's unsafe code is
//! in this module.

#![allow(unsafe_code)]

mod exec_probe;
mod heap;
mod process;
mod shared_libraries;

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::mount::MsFlags;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub(crate) use exec_probe::exec_error;
pub use heap::{configure_heap, trim_heap};
pub(crate) use process::{
    Forked, Process, Successor, Termination, clone3, fork, is_in_own_userns, namespace_of,
    owner_of, reap, send_signal, wait, wait_reaping_others,
};
pub(crate) use shared_libraries::libraries;

fn check(result: libc::c_long) -> io::Result<libc::c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn c_path(path: &Path) -> io::Result<CString> {
    use std::os::unix::ffi::OsStrExt as _;
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

/// Registers a descriptor with the current tokio runtime.
pub(crate) fn register_async(fd: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: The `AsyncFd` owns the descriptor, which therefore stays open and keeps its number.
    unsafe { AsyncFd::register_with_interest(fd, interest) }.map_err(io::Error::from)
}

/// A classic BPF instruction.
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SockFilter {
    pub(crate) code: u16,
    pub(crate) jt: u8,
    pub(crate) jf: u8,
    pub(crate) k: u32,
}

/// Installs a seccomp filter on this process and its future children. `flags` are
/// `SECCOMP_FILTER_FLAG_*` values.
pub(crate) fn load_seccomp(program: &[SockFilter], flags: u32) -> io::Result<()> {
    const SECCOMP_SET_MODE_FILTER: libc::c_ulong = 1;
    let header = libc::sock_fprog {
        len: u16::try_from(program.len()).map_err(|_| io::Error::from_raw_os_error(libc::E2BIG))?,
        filter: program.as_ptr() as *mut libc::sock_filter,
    };
    // SAFETY: `SockFilter` has the layout of `sock_filter`; the kernel copies the program.
    check(unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            SECCOMP_SET_MODE_FILTER,
            libc::c_ulong::from(flags),
            &raw const header,
        )
    })?;
    Ok(())
}

/// Calls `prctl` with one integer argument.
pub(crate) fn prctl(option: libc::c_int, value: libc::c_ulong) -> io::Result<()> {
    // SAFETY: the options used here take numbers, no pointers.
    check(unsafe { libc::prctl(option, value, 0, 0, 0) }.into())?;
    Ok(())
}

/// Joins a new anonymous session keyring (keyrings(7)), so that this process and its children
/// cannot read or modify the keys inherited from the host.
pub(crate) fn leave_session_keyring() -> io::Result<()> {
    const KEYCTL_JOIN_SESSION_KEYRING: libc::c_long = 1;
    let no_name = std::ptr::null::<libc::c_char>();
    // SAFETY: the name is null, so the kernel reads no memory.
    let result = unsafe { libc::syscall(libc::SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, no_name) };
    match check(result) {
        // The kernel lacks keyring support, or a seccomp filter on the host blocks `keyctl`.
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => Ok(()),
        other => other.map(drop),
    }
}

/// Names the calling thread, as seen in `ps`.
pub(crate) fn set_name(name: &CStr) {
    // SAFETY: `name` is a C string; the kernel reads 16 bytes at most.
    unsafe { libc::prctl(libc::PR_SET_NAME, name.as_ptr(), 0, 0, 0) };
}

/// Sets the effective, permitted and inheritable capability sets. Bit n is capability n.
pub(crate) fn set_capabilities(effective: u64, permitted: u64, inheritable: u64) -> io::Result<()> {
    const VERSION_3: u32 = 0x2008_0522;
    let header = [VERSION_3, 0];
    // The kernel takes the low 32 bits of all three sets, and then their high 32 bits.
    let half = |set: u64, high: bool| (if high { set >> 32 } else { set }) as u32;
    let mut data = [0u32; 6];
    for (index, high) in [false, true].into_iter().enumerate() {
        data[index * 3] = half(effective, high);
        data[index * 3 + 1] = half(permitted, high);
        data[index * 3 + 2] = half(inheritable, high);
    }
    // SAFETY: both arrays have the layout of the kernel's structures, version 3.
    check(unsafe { libc::syscall(libc::SYS_capset, header.as_ptr(), data.as_ptr()) })?;
    Ok(())
}

/// Returns the permitted capability set, which may be incomplete if the host is itself a container.
pub(crate) fn permitted_capabilities() -> io::Result<u64> {
    const VERSION_3: u32 = 0x2008_0522;
    let header = [VERSION_3, 0];
    let mut data = [0u32; 6];
    // SAFETY: both arrays have the layout of the kernel's structures, version 3.
    check(unsafe { libc::syscall(libc::SYS_capget, header.as_ptr(), data.as_mut_ptr()) })?;
    // Each half holds the effective, permitted and inheritable bits, in that order.
    Ok(u64::from(data[1]) | u64::from(data[4]) << 32)
}

/// Sets a resource limit of the calling process.
pub(crate) fn set_rlimit(resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    let limit = libc::rlimit64 { rlim_cur: soft, rlim_max: hard };
    // SAFETY: `limit` is valid for the call; nothing is written back.
    check(
        unsafe {
            libc::prlimit64(
                0,
                resource as libc::__rlimit_resource_t,
                &raw const limit,
                std::ptr::null_mut(),
            )
        }
        .into(),
    )?;
    Ok(())
}

/// Returns the calling process's hard limit for `resource`.
pub(crate) fn hard_rlimit(resource: u32) -> io::Result<u64> {
    let mut limit = libc::rlimit64 { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is valid for the call; nothing is read.
    check(
        unsafe {
            libc::prlimit64(
                0,
                resource as libc::__rlimit_resource_t,
                std::ptr::null(),
                &raw mut limit,
            )
        }
        .into(),
    )?;
    Ok(limit.rlim_max)
}

/// Loads an eBPF program of the given type (bpf(2)).
fn load_program(kind: u32, program: &[u64]) -> io::Result<OwnedFd> {
    const BPF_PROG_LOAD: libc::c_int = 5;
    let license = c"Apache-2.0";

    // The first fields of `union bpf_attr` for the command; the kernel takes the rest as zero.
    #[repr(C)]
    struct Load {
        kind: u32,
        count: u32,
        instructions: u64,
        license: u64,
    }

    let load = Load {
        kind,
        count: u32::try_from(program.len())
            .map_err(|_| io::Error::from_raw_os_error(libc::E2BIG))?,
        instructions: program.as_ptr() as u64,
        license: license.as_ptr() as u64,
    };
    // SAFETY: the pointers in `load` are valid for the call.
    let fd = check(unsafe {
        libc::syscall(libc::SYS_bpf, BPF_PROG_LOAD, &raw const load, size_of::<Load>())
    })?;
    // SAFETY: the new descriptor has no owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
}

/// Loads an eBPF traffic control classifier (tc-bpf(8)) and returns its descriptor.
///
/// # Errors
///
/// Returns an error if the kernel lacks eBPF support or rejects the program.
pub fn load_classifier(program: &[u64]) -> io::Result<OwnedFd> {
    const BPF_PROG_TYPE_SCHED_CLS: u32 = 3;
    load_program(BPF_PROG_TYPE_SCHED_CLS, program)
}

/// Loads an eBPF device filter and attaches it to a v2 cgroup. It stays attached after the
/// descriptors are closed.
pub(crate) fn attach_device_program(cgroup: BorrowedFd<'_>, program: &[u64]) -> io::Result<()> {
    const BPF_PROG_ATTACH: libc::c_int = 8;
    const BPF_PROG_TYPE_CGROUP_DEVICE: u32 = 15;
    const BPF_CGROUP_DEVICE: u32 = 6;
    const BPF_F_ALLOW_MULTI: u32 = 2;

    #[repr(C)]
    struct Attach {
        target: u32,
        program: u32,
        kind: u32,
        flags: u32,
    }

    let loaded = load_program(BPF_PROG_TYPE_CGROUP_DEVICE, program)?;
    let attach = Attach {
        target: cgroup.as_raw_fd() as u32,
        program: loaded.as_raw_fd() as u32,
        kind: BPF_CGROUP_DEVICE,
        flags: BPF_F_ALLOW_MULTI,
    };
    // SAFETY: `attach` is valid for the call.
    check(unsafe {
        libc::syscall(libc::SYS_bpf, BPF_PROG_ATTACH, &raw const attach, size_of::<Attach>())
    })?;
    Ok(())
}

/// Blocks `signals` and returns a non-blocking signalfd for them.
pub(crate) fn signal_fd(signals: &[libc::c_int]) -> io::Result<OwnedFd> {
    // SAFETY: the set is initialised by sigemptyset before it is read.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        for signal in signals {
            libc::sigaddset(&raw mut set, *signal);
        }
        check(libc::sigprocmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut()).into())?;
        let fd = libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK);
        check(fd.into())?;
        Ok(OwnedFd::from_raw_fd(fd))
    }
}

/// Sets whether the kernel reaps this process's children when they exit (wait(2), "NOTES").
pub(crate) fn set_auto_reap(is_enabled: bool) {
    let disposition = if is_enabled { libc::SIG_IGN } else { libc::SIG_DFL };
    // SAFETY: both dispositions are valid for SIGCHLD, and neither installs a handler.
    unsafe { libc::signal(libc::SIGCHLD, disposition) };
}

/// Unblocks all signals and restores their default dispositions, as a new program expects.
pub(crate) fn reset_signals() {
    // SAFETY: the set is initialised by sigemptyset; SIG_DFL is always a valid disposition.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const set, std::ptr::null_mut());
        for signal in 1..=64 {
            libc::signal(signal, libc::SIG_DFL);
        }
    }
}

/// Exits immediately, without running destructors or exit handlers.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: does not return.
    unsafe { libc::_exit(code) }
}

/// Takes ownership of a descriptor inherited from the parent process.
pub(crate) fn inherited(fd: RawFd) -> OwnedFd {
    // SAFETY: called once for a descriptor that the spawning code set up and nothing else owns.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// Sets close-on-exec on all descriptors from `first` upward.
pub(crate) fn close_from_on_exec(first: u32) -> io::Result<()> {
    const CLOSE_RANGE_CLOEXEC: u32 = 4;
    // SAFETY: changes a flag of descriptors, closes none.
    check(unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, CLOSE_RANGE_CLOEXEC) })?;
    Ok(())
}

/// Closes all descriptors except the standard streams and `kept`. Use it only in a forked child
/// that never returns to the code that owns them.
pub(crate) fn close_others(kept: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut kept: Vec<u32> = kept.iter().map(|fd| fd.as_raw_fd() as u32).collect();
    kept.sort_unstable();
    // Close each gap between two kept descriptors, and then everything above the last.
    let mut first = 3;
    for fd in kept.into_iter().chain([u32::MAX]) {
        if fd > first {
            // SAFETY: nothing that owns these is used or dropped in this process any more.
            check(unsafe { libc::syscall(libc::SYS_close_range, first, fd - 1, 0) })?;
        }
        first = first.max(fd.saturating_add(1));
    }
    Ok(())
}

/// Closes all descriptors from `first` on.
pub(crate) fn close_from(first: u32) -> io::Result<()> {
    // SAFETY: nothing that owns these is used or dropped in this process any more.
    check(unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, 0) })?;
    Ok(())
}

/// Unlocks and opens the slave side of a PTY. Uses `TIOCGPTPEER` (ioctl_tty(2)) rather than a path,
/// which a container could have mounted over.
pub(crate) fn open_terminal_peer(master: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let unlock: libc::c_int = 0;
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: TIOCSPTLCK reads one number, TIOCGPTPEER takes flags; the new descriptor has no owner.
    unsafe {
        check(libc::ioctl(master.as_raw_fd(), libc::TIOCSPTLCK, &raw const unlock).into())?;
        let fd = check(libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags).into())?;
        Ok(OwnedFd::from_raw_fd(fd as RawFd))
    }
}

/// Returns the number of bytes written to a TCP socket that the peer has not acknowledged
/// (`SIOCOUTQ` in tcp(7)).
///
/// # Errors
///
/// Fails if `socket` is not a connected socket.
pub fn unacknowledged_bytes(socket: BorrowedFd<'_>) -> io::Result<usize> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: TIOCOUTQ, a synonym of SIOCOUTQ, writes one int.
    check(unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) }.into())?;
    Ok(usize::try_from(bytes).unwrap_or(0))
}

/// Sets a terminal's size.
pub(crate) fn set_window_size(terminal: BorrowedFd<'_>, columns: u16, rows: u16) -> io::Result<()> {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the kernel reads one `winsize`.
    check(unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) }.into())?;
    Ok(())
}

/// Makes `terminal` the controlling terminal of the caller's session.
pub(crate) fn set_controlling_terminal(terminal: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: takes a number; 0 does not steal another session's terminal.
    check(unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSCTTY, 0) }.into())?;
    Ok(())
}

/// Disables descriptor passing on a Unix socket and the connections it accepts (unix(7),
/// `SO_PASSRIGHTS`).
///
/// # Errors
///
/// Returns an error on kernels older than 6.16.
pub fn refuse_descriptors(socket: BorrowedFd<'_>) -> io::Result<()> {
    const SO_PASSRIGHTS: libc::c_int = 83;
    let off = 0 as libc::c_int;
    let length = size_of::<libc::c_int>() as libc::socklen_t;
    let socket = socket.as_raw_fd();
    let off = (&raw const off).cast();
    // SAFETY: the kernel reads one number.
    check(
        unsafe { libc::setsockopt(socket, libc::SOL_SOCKET, SO_PASSRIGHTS, off, length) }.into(),
    )?;
    Ok(())
}

/// Receives one byte and any descriptor sent with it. The byte is `None` at EOF.
pub(crate) fn receive_descriptor(socket: &UnixStream) -> io::Result<(Option<u8>, Option<OwnedFd>)> {
    let mut byte = [0u8];
    let mut parts = [io::IoSliceMut::new(&mut byte)];
    let mut space = nix::cmsg_space!([RawFd; 1]);
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut space), flags)?;
    let received = message.bytes;
    let descriptor = message.cmsgs()?.find_map(|part| match part {
        ControlMessageOwned::ScmRights(fds) => fds.first().copied(),
        _ => None,
    });
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    let descriptor = descriptor.map(|fd| unsafe { OwnedFd::from_raw_fd(fd) });
    Ok(((received > 0).then_some(byte[0]), descriptor))
}

/// Sends one byte with a descriptor.
pub(crate) fn send_descriptor(
    socket: &UnixStream,
    byte: u8,
    descriptor: BorrowedFd<'_>,
) -> io::Result<()> {
    let bytes = [byte];
    let descriptors = [descriptor.as_raw_fd()];
    let parts = [io::IoSlice::new(&bytes)];
    let control = [ControlMessage::ScmRights(&descriptors)];
    sendmsg::<()>(socket.as_raw_fd(), &parts, &control, MsgFlags::empty(), None)?;
    Ok(())
}

/// Returns the name of a required system call that the kernel does not implement.
pub(crate) fn missing_call() -> Option<&'static str> {
    let calls = [
        ("mount_setattr", libc::SYS_mount_setattr),
        ("close_range", libc::SYS_close_range),
        ("openat2", libc::SYS_openat2),
        ("pidfd_open", libc::SYS_pidfd_open),
    ];
    let (invalid, zero): (libc::c_long, libc::c_long) = (-1, 0);
    calls.into_iter().find_map(|(name, number)| {
        // SAFETY: each call rejects these arguments without accessing memory or descriptors.
        let result = check(unsafe { libc::syscall(number, invalid, zero, zero, zero, zero) });
        result.is_err_and(|error| error.raw_os_error() == Some(libc::ENOSYS)).then_some(name)
    })
}

/// The kernel's `struct mount_attr`.
#[repr(C)]
#[derive(Default)]
struct MountAttributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

fn set_mount_attributes(
    mounted: BorrowedFd<'_>,
    depth: libc::c_int,
    attributes: &MountAttributes,
) -> io::Result<()> {
    // SAFETY: the path is an empty C string, and `attributes` has the kernel's layout and the size
    // passed.
    check(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mounted.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | depth,
            std::ptr::from_ref(attributes),
            size_of::<MountAttributes>(),
        )
    })?;
    Ok(())
}

/// ID-maps a detached mount, so that files owned by UID 0 on disk belong to UID 0 of the user
/// namespace (mount_setattr(2), "ID-mapped mounts"). Overlayfs layers require Linux 5.19.
pub(crate) fn map_owners(mounted: BorrowedFd<'_>, user: BorrowedFd<'_>) -> io::Result<()> {
    let attributes = MountAttributes {
        set: libc::MOUNT_ATTR_IDMAP,
        user_namespace: user.as_raw_fd() as u64,
        ..MountAttributes::default()
    };
    set_mount_attributes(mounted, 0, &attributes)
}

/// Attaches a detached mount at the open file or directory `target`.
pub(crate) fn attach_mount(mounted: BorrowedFd<'_>, target: BorrowedFd<'_>) -> io::Result<()> {
    const FROM_EMPTY_PATH: libc::c_uint = 0x4;
    const TO_EMPTY_PATH: libc::c_uint = 0x40;
    // SAFETY: the paths are empty C strings.
    check(unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            mounted.as_raw_fd(),
            c"".as_ptr(),
            target.as_raw_fd(),
            c"".as_ptr(),
            FROM_EMPTY_PATH | TO_EMPTY_PATH,
        )
    })?;
    Ok(())
}

/// Adds restrictions such as read-only to a mount and, if `recursive`, to its submounts. Requires
/// mount_setattr(2) from Linux 5.12.
pub(crate) fn restrict_mount(
    mounted: BorrowedFd<'_>,
    flags: MsFlags,
    recursive: bool,
) -> io::Result<()> {
    let mut attributes = MountAttributes::default();
    for (flag, attribute) in [
        (MsFlags::MS_RDONLY, libc::MOUNT_ATTR_RDONLY),
        (MsFlags::MS_NOSUID, libc::MOUNT_ATTR_NOSUID),
        (MsFlags::MS_NODEV, libc::MOUNT_ATTR_NODEV),
        (MsFlags::MS_NOEXEC, libc::MOUNT_ATTR_NOEXEC),
    ] {
        if flags.contains(flag) {
            attributes.set |= attribute;
        }
    }

    let access_time = if flags.contains(MsFlags::MS_NOATIME) {
        Some(libc::MOUNT_ATTR_NOATIME)
    } else if flags.contains(MsFlags::MS_STRICTATIME) {
        Some(libc::MOUNT_ATTR_STRICTATIME)
    } else {
        None
    };
    if let Some(access_time) = access_time {
        attributes.clear |= libc::MOUNT_ATTR__ATIME;
        attributes.set |= access_time;
    }

    let depth = if recursive { libc::AT_RECURSIVE } else { 0 };
    let set = set_mount_attributes(mounted, depth, &attributes);
    match set {
        Err(error) if error.raw_os_error() == Some(libc::ENOSYS) => {
            Err(io::Error::other("mount_setattr requires Linux 5.12 or newer"))
        }
        other => other.map(drop),
    }
}

/// Sets the domain name of the current UTS namespace.
pub(crate) fn set_domain_name(name: &str) -> io::Result<()> {
    // SAFETY: the pointer is valid for `name.len()` bytes.
    check(unsafe { libc::setdomainname(name.as_ptr().cast(), name.len()) }.into())?;
    Ok(())
}

/// Creates a detached copy of the mount at `path`, including its submounts if `recursive`.
pub(crate) fn clone_mount(path: &Path, recursive: bool) -> io::Result<OwnedFd> {
    open_tree(libc::AT_FDCWD, &c_path(path)?, 0, recursive)
}

/// Creates a detached bind mount of an open file or directory.
pub(crate) fn clone_opened(opened: BorrowedFd<'_>, recursive: bool) -> io::Result<OwnedFd> {
    open_tree(opened.as_raw_fd(), c"", libc::AT_EMPTY_PATH, recursive)
}

fn open_tree(dir: RawFd, path: &CStr, flags: libc::c_int, recursive: bool) -> io::Result<OwnedFd> {
    const OPEN_TREE_CLONE: libc::c_int = 1;
    let depth = if recursive { libc::AT_RECURSIVE } else { 0 };
    let flags = OPEN_TREE_CLONE | libc::O_CLOEXEC | flags | depth;
    // SAFETY: the path is a C string; the new descriptor has no owner.
    let fd = check(unsafe { libc::syscall(libc::SYS_open_tree, dir, path.as_ptr(), flags) })?;
    // SAFETY: see above.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
}

/// Overwrites the command line shown by `ps`, so that the container cannot see host paths in the
/// shim's arguments.
pub(crate) fn set_command_line(title: &str) {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let Some((_, fields)) = stat.rsplit_once(')') else { return };
    // `arg_start` and `arg_end` are fields 48 and 49 of proc_pid_stat(5). `fields` starts at field
    // 3.
    let mut fields = fields.split_whitespace().skip(45).map(str::parse::<usize>);
    let (Some(Ok(start)), Some(Ok(end))) = (fields.next(), fields.next()) else { return };
    if start == 0 || end <= start {
        return;
    }
    // SAFETY: this range holds the process's own arguments, which nothing reads anymore.
    let memory = unsafe { std::slice::from_raw_parts_mut(start as *mut u8, end - start) };
    memory.fill(0);
    let length = title.len().min(memory.len() - 1);
    memory[..length].copy_from_slice(&title.as_bytes()[..length]);
}
