//! Speeds up the receive path of wireguard-go
//! (docs/internals/networking.md#cost-of-the-packet-path). The kernel's WireGuard needs neither
//! setting: it has no socket buffer, and delivers packets in batches.

use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{fs, io};

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::net::{ipproto, sockopt};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use super::userspace;

/// Time for which a TCP segment waits to be merged with the next. Segments that end a write (PSH)
/// and bare acknowledgements never wait.
const GRO_FLUSH_TIMEOUT: Duration = Duration::from_micros(100);
/// Minimum size of the UDP receive buffers in bytes.
const MIN_RECEIVE_BUFFER: usize = 2 << 20;

/// Lets the interface `overlay` merge the TCP segments that wireguard-go delivers one at a time, so
/// that they are routed, filtered and acknowledged together.
pub(super) fn merge_segments(overlay: &str) -> io::Result<()> {
    // /sys may be read-only, or show the interfaces of another network namespace.
    let context = fsopen("sysfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let sysfs = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let path = format!("class/net/{overlay}/gro_flush_timeout");
    let file = openat(&sysfs, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    rustix::io::write(&file, GRO_FLUSH_TIMEOUT.as_nanos().to_string().as_bytes())?;
    Ok(())
}

/// Enlarges the UDP receive buffers of the process that provides `device`. Older releases of
/// wireguard-go keep the default size, which one TCP connection overflows. Returns whether the
/// process has opened its sockets yet.
pub(super) fn enlarge_buffers(device: &str) -> io::Result<bool> {
    let control = UnixStream::connect(userspace::socket(device))?;
    let pid = getsockopt(&control, PeerCredentials)?.pid();
    let process = pidfd_open(Pid::from_raw(pid).ok_or(Errno::SRCH)?, PidfdFlags::empty())?;
    let entries = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let mut has_sockets = false;
    for number in entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok()) {
        let file = match pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) {
            Err(Errno::BADF) => continue,
            other => other?,
        };
        if sockopt::socket_protocol(&file) == Ok(Some(ipproto::UDP)) {
            has_sockets = true;
            if sockopt::socket_recv_buffer_size(&file)? < MIN_RECEIVE_BUFFER {
                sockopt::set_socket_recv_buffer_size_force(&file, MIN_RECEIVE_BUFFER)?;
            }
        }
    }
    Ok(has_sockets)
}
