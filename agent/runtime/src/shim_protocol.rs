//! Between the agent and a shim, over a unix socket in the container's folder: one request a
//! connection, one answer. A kind byte, a length of four bytes, the payload. After the answer to
//! an attach, or to an exec that is to be attached to, the connection carries a [`stream`].

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr, sockopt};
use nix::sys::time::TimeVal;

const SOCKET: &str = "shim.sock";
/// For a shim that has more connections to take than wait for it (listen(2)): it hangs.
const PATIENCE: Duration = Duration::from_secs(10);
/// The longest payload: an exec's arguments and environment.
const MAX_PAYLOAD: u32 = 1 << 20;

/// The request was done. Answers of 126 and 127 are exec failures.
pub(crate) const OK: u8 = 0;
/// It was not; the payload says why.
pub(crate) const FAILED: u8 = 1;

/// After the answer to an exec that has started and is not waited for: this byte, and with it the process's
/// descriptor. Its number may mean another process by the time that somebody reads it.
pub(crate) const PROCESS: u8 = b'P';

/// Kinds of frames after an attach.
pub(crate) mod stream {
    /// From the process: standard output; a terminal's whole output.
    pub(crate) const STDOUT: u8 = b'1';
    /// From the process: standard error.
    pub(crate) const STDERR: u8 = b'2';
    /// It has ended: an exit record.
    pub(crate) const EXIT: u8 = b'X';
    /// To the process: standard input.
    pub(crate) const INPUT: u8 = b'0';
    /// The end of standard input.
    pub(crate) const CLOSE_INPUT: u8 = b'C';
    /// The terminal's columns and rows, two bytes each.
    pub(crate) const RESIZE: u8 = b'Z';
    /// To an exec: the client leaves, and it runs on.
    pub(crate) const DETACH: u8 = b'D';
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    State,
    Start,
    Signal,
    Wait,
    Exec,
    /// Payload: until when the container may run, in milliseconds since the host's start.
    Lease,
    /// Payload: 1 to bring standard input, else 0.
    Attach,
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
        ];
        all.into_iter()
            .find(|request| request.byte() == byte)
            .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
    }
}

/// A socket's path may have 107 bytes; one through an open folder is always short enough.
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
    // It is the time for a connection, too (socket(7), "SO_SNDTIMEO").
    let patience = TimeVal::new(PATIENCE.as_secs() as _, 0);
    socket::setsockopt(&socket, sockopt::SendTimeout, &patience)?;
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

/// The request that has been received so far; none when more of it is to come.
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
