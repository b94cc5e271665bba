//! Zero-copy bidirectional TCP forwarding with splice(2). Each direction holds a pipe only while
//! data is flowing.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use nix::fcntl::{self, OFlag, SpliceFFlags};
use nix::unistd;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use socket2::SockRef;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::WriteHalf;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::published_ports::{Files, PortFiles};

/// Default pipe capacity in bytes (pipe(7)).
const PIPE: usize = 65_536;
/// How long an idle pipe is kept, so that request-response traffic does not create one per message.
const KEPT: Duration = Duration::from_secs(1);
/// Buffer size in bytes for copying when no pipe is available.
const BUFFER: usize = 16_384;
/// Idle timeout for a half-closed connection, whose other side may never close. Matches
/// nf_conntrack_tcp_timeout_fin_wait, which applies to DNAT connections.
pub(super) const HALF_CLOSED: Duration = Duration::from_secs(120);

/// Forwards data in both directions until both sides have sent EOF and each EOF has been
/// propagated.
///
/// # Errors
///
/// Returns an error if either side fails, or if a half-closed connection is idle for `patience`.
/// Both directions are then abandoned, but data that `other` sent before closing is still
/// delivered.
pub(super) async fn both_ways(
    one: &mut TcpStream,
    other: &mut TcpStream,
    files: &PortFiles,
    patience: Duration,
) -> io::Result<()> {
    let (mut from_one, to_one) = one.split();
    let (from_other, to_other) = other.split();
    let news = News::default();
    let both = async {
        let mut back = pin!(one_way(from_other.as_ref(), to_one, files, &news));
        let sent = {
            let mut there = pin!(one_way(from_one.as_ref(), to_other, files, &news));
            tokio::select! {
                sent = &mut there => sent,
                received = &mut back => return if received.is_ok() { there.await } else { received },
            }
        };
        match sent.as_ref().map_err(io::Error::kind) {
            Ok(()) => back.await,
            // The backend closed, but its last response may be in flight. Drain the client, because
            // closing a socket with unread data sends a reset.
            Err(ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe) => {
                let mut nowhere = tokio::io::sink();
                tokio::select! {
                    received = back => received.and(sent),
                    Err(error) = tokio::io::copy(&mut from_one, &mut nowhere) => Err(error),
                }
            }
            Err(_) => sent,
        }
    };
    tokio::select! {
        biased;
        done = both => done,
        () = news.given_up(patience) => Err(ErrorKind::TimedOut.into()),
    }
}

/// Activity of a connection, for the half-close timeout.
#[derive(Default)]
struct News {
    /// Number of completed transfers.
    moves: AtomicU64,
    one_has_ended: Notify,
}

impl News {
    async fn given_up(&self, patience: Duration) {
        self.one_has_ended.notified().await;
        loop {
            let before = self.moves.load(Relaxed);
            tokio::time::sleep(patience).await;
            if self.moves.load(Relaxed) == before {
                return;
            }
        }
    }
}

async fn one_way(
    source: &TcpStream,
    mut to: WriteHalf<'_>,
    files: &PortFiles,
    news: &News,
) -> io::Result<()> {
    let passed = pass_on(source, &mut to, files, news).await;
    news.one_has_ended.notify_one();
    // An aborted connection means that the container exited.
    if passed.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::ConnectionAborted) {
        until_sent(to.as_ref()).await?;
    }
    passed?;
    match to.shutdown().await {
        // The peer has already closed, but its data may still need forwarding.
        Err(error) if error.kind() == ErrorKind::NotConnected => Ok(()),
        done => done,
    }
}

/// Forwards data until the source reaches EOF.
async fn pass_on(
    source: &TcpStream,
    to: &mut WriteHalf<'_>,
    files: &PortFiles,
    news: &News,
) -> io::Result<()> {
    loop {
        source.readable().await?;
        let state = match Pipe::new(files) {
            Some(pipe) => pipe.carry(source, to.as_ref(), news).await?,
            // Out of file descriptors: fall back to copying.
            None => copy(source, to, news).await?,
        };
        if state == Source::Ended {
            return Ok(());
        }
    }
}

/// Waits until the socket has no unsent data or has failed. A closed socket discards unsent data
/// when more input arrives.
async fn until_sent(socket: &TcpStream) -> io::Result<()> {
    // With this setting, the socket is writable only when all data is sent (`tcp_notsent_lowat` in
    // the kernel's ip-sysctl).
    SockRef::from(socket).set_tcp_notsent_lowat(1)?;
    let ready = || poll(&mut [PollFd::new(socket, PollFlags::OUT)], Some(&Timespec::default()));
    let ask = || match retry_on_intr(ready)? {
        0 => Err(ErrorKind::WouldBlock.into()),
        _ => Ok(()),
    };
    socket.async_io(Interest::WRITABLE, ask).await
}

/// State of the source after its available data has been forwarded.
#[derive(Debug, PartialEq, Eq)]
enum Source {
    Quiet,
    Ended,
}

struct Pipe {
    inlet: OwnedFd,
    outlet: OwnedFd,
    _files: Files,
}

impl Pipe {
    fn new(files: &PortFiles) -> Option<Self> {
        let files = files.take(2)?;
        let (outlet, inlet) = unistd::pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK).ok()?;
        Some(Self { inlet, outlet, _files: files })
    }

    /// Splices until the source reaches EOF or goes idle. The pipe is filled only when empty and
    /// drained only when not, so only the sockets can block.
    async fn carry(&self, from: &TcpStream, to: &TcpStream, news: &News) -> io::Result<Source> {
        loop {
            let fill = from.async_io(Interest::READABLE, || self.fill(from));
            let Ok(filled) = timeout(KEPT, fill).await else { return Ok(Source::Quiet) };
            let mut left = filled?;
            if left == 0 {
                return Ok(Source::Ended);
            }
            while left > 0 {
                let empty = move || splice(&self.outlet, to, left);
                let gone = to.async_io(Interest::WRITABLE, empty).await?;
                if gone == 0 {
                    return Err(ErrorKind::WriteZero.into());
                }
                left -= gone;
                news.moves.fetch_add(1, Relaxed);
            }
        }
    }

    /// Moves data from the socket into the pipe. Returns 0 at EOF.
    fn fill(&self, from: &TcpStream) -> io::Result<usize> {
        match splice(from, &self.inlet, PIPE) {
            Ok(0) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            filled => return filled,
        }
        // splice(2) stops at TCP urgent data as if no more were available, while read(2) skips it
        // (tcp(7)). The buffer always fits in an empty pipe.
        let mut past = [0; 512];
        let length = unistd::read(from, &mut past)?;
        Ok(unistd::write(&self.inlet, &past[..length])?)
    }
}

/// Calls splice(2) without blocking. May raise SIGPIPE, which Rust programs ignore by default.
fn splice(from: impl AsFd, to: impl AsFd, length: usize) -> io::Result<usize> {
    let flags = SpliceFFlags::SPLICE_F_MOVE | SpliceFFlags::SPLICE_F_NONBLOCK;
    Ok(fcntl::splice(from, None, to, None, length, flags)?)
}

/// Copies at most one buffer of available data.
async fn copy(from: &TcpStream, to: &mut WriteHalf<'_>, news: &News) -> io::Result<Source> {
    let mut buffer = vec![0; BUFFER];
    match from.try_read(&mut buffer) {
        Ok(0) => return Ok(Source::Ended),
        Ok(length) => {
            to.write_all(&buffer[..length]).await?;
            news.moves.fetch_add(1, Relaxed);
        }
        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
        Err(error) => return Err(error),
    }
    Ok(Source::Quiet)
}

#[cfg(test)]
mod tests;
