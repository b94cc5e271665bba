//! Protocol between the agent and a shim, over a Unix socket in the container's directory.
//!
//! Each connection carries one request and one response. A frame consists of a kind byte, a
//! four-byte length and the payload. After the response to an attach or an attached exec, the
//! connection carries [`stream`] frames.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr, sockopt};
use nix::sys::time::TimeVal;

const SOCKET: &str = "shim.sock";
/// Timeout for connecting to a hung shim whose listen(2) backlog is full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum payload size in bytes, large enough for an exec's arguments and environment.
const MAX_PAYLOAD: u32 = 1 << 20;

/// Response kind for success. Kinds 126 and 127 are exec failures.
pub(crate) const OK: u8 = 0;
/// Response kind for failure. The payload is the error message.
pub(crate) const FAILED: u8 = 1;

/// Marker byte sent with the process's file descriptor after the response to an attached or
/// detached exec. The PID alone could be reused before the client reads it.
pub(crate) const PROCESS: u8 = b'P';

/// Marker byte sent with a new network namespace, ahead of the response to a shim's settings.
pub(crate) const NETWORK: u8 = b'N';

/// Frame kinds used on an attached connection.
pub(crate) mod stream {
    /// Stdout of the process, or all output if it has a TTY.
    pub(crate) const STDOUT: u8 = b'1';
    /// Stderr of the process.
    pub(crate) const STDERR: u8 = b'2';
    /// The process has exited. The payload is its exit record.
    pub(crate) const EXIT: u8 = b'X';
    /// Data for the process's stdin.
    pub(crate) const INPUT: u8 = b'0';
    /// Closes stdin.
    pub(crate) const CLOSE_INPUT: u8 = b'C';
    /// Resizes the TTY. The payload is columns and rows, two bytes each.
    pub(crate) const RESIZE: u8 = b'Z';
    /// Detaches the client from an exec process, which keeps running.
    pub(crate) const DETACH: u8 = b'D';
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    State,
    Start,
    Signal,
    Wait,
    Exec,
    /// Sets the container's lease. The payload is the expiry time in milliseconds since boot.
    Lease,
    /// Attaches to stdio. The payload has one byte, 0 or 1, for each of: attach stdin, never drop
    /// output, kill the container on disconnect.
    Attach,
    /// Requests the held socket, whose descriptor follows the response.
    HeldSocket,
    /// Starts the watchdog of mirrored volumes. The payload is an encoded `MirrorFence`.
    WatchMirrors,
}

impl Request {
    pub(crate) fn byte(self) -> u8 {
        match self {
            Self::State => b'?',
            Self::Start => b'S',
            Self::Signal => b'K',
            Self::Wait => b'W',
            Self::Exec => b'E',
            Self::Attach => b'A',
            Self::Lease => b'L',
            Self::HeldSocket => b'H',
            Self::WatchMirrors => b'M',
        }
    }

    fn parse(byte: u8) -> io::Result<Self> {
        let all = [
            Self::State,
            Self::Start,
            Self::Signal,
            Self::Wait,
            Self::Exec,
            Self::Attach,
            Self::Lease,
            Self::HeldSocket,
            Self::WatchMirrors,
        ];
        all.into_iter()
            .find(|request| request.byte() == byte)
            .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
    }
}

/// Opens `dir` and returns a socket path through /proc/self/fd, which always fits the 107-byte
/// limit.
pub(crate) fn short_path(dir: &Path) -> io::Result<(File, PathBuf)> {
    let handle = File::open(dir)?;
    let path = PathBuf::from(format!("/proc/self/fd/{}/{SOCKET}", handle.as_raw_fd()));
    Ok((handle, path))
}

pub(crate) fn listen(dir: &Path) -> io::Result<UnixListener> {
    let (_handle, path) = short_path(dir)?;
    UnixListener::bind(path)
}

pub(crate) fn connect(dir: &Path) -> io::Result<UnixStream> {
    let (_handle, path) = short_path(dir)?;
    let socket =
        socket::socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    // The send timeout also applies to connect (socket(7), "SO_SNDTIMEO").
    let timeout = TimeVal::new(CONNECT_TIMEOUT.as_secs() as _, 0);
    socket::setsockopt(&socket, sockopt::SendTimeout, &timeout)?;
    socket::connect(socket.as_raw_fd(), &UnixAddr::new(&path)?)?;
    let stream = UnixStream::from(socket);
    stream.set_write_timeout(None)?;
    Ok(stream)
}

pub(crate) fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(5 + payload.len());
    frame.push(kind);
    frame.extend((payload.len() as u32).to_le_bytes());
    frame.extend(payload);
    frame
}

pub(crate) fn reply(stream: &mut UnixStream, kind: u8, payload: &[u8]) -> io::Result<()> {
    stream.write_all(&frame(kind, payload))
}

/// Parses a request from the bytes received so far. Returns `None` if it is incomplete.
pub(crate) fn parse_request(received: &[u8]) -> io::Result<Option<(Request, &[u8])>> {
    let Some((head, payload)) = received.split_first_chunk::<5>() else { return Ok(None) };
    let request = Request::parse(head[0])?;
    Ok(payload.get(..payload_length(*head)?).map(|payload| (request, payload)))
}

pub(crate) fn read_frame(stream: &mut impl Read) -> io::Result<(u8, Vec<u8>)> {
    let mut head = [0; 5];
    stream.read_exact(&mut head)?;
    let length = payload_length(head)?;
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload)?;
    Ok((head[0], payload))
}

pub(crate) fn payload_length(head: [u8; 5]) -> io::Result<usize> {
    let [_, length @ ..] = head;
    match u32::from_le_bytes(length) {
        length if length <= MAX_PAYLOAD => Ok(length as usize),
        _ => Err(io::Error::from(io::ErrorKind::InvalidData)),
    }
}
