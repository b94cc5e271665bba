//! Bidirectional TCP forwarding. Small messages are copied, which takes fewer system calls. Bulk data
//! is moved with splice(2), and each direction holds a pipe only while such data is flowing.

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

use super::published_ports::{PortPermit, PortQuota};

/// Default pipe capacity in bytes (pipe(7)).
const PIPE_CAPACITY: usize = 65_536;
/// How long an idle pipe is kept, so that request-response traffic does not create one per message.
const PIPE_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Buffer size in bytes for copying. A source that fills the buffer is spliced.
const COPY_BUFFER_SIZE: usize = 16_384;
/// Idle timeout for a half-closed connection, whose other side may never close. Matches
/// nf_conntrack_tcp_timeout_fin_wait, which applies to DNAT connections.
pub(super) const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Forwards data in both directions until both sides have sent EOF and each EOF has been
/// propagated.
///
/// # Errors
///
/// Returns an error if either side fails, or if a half-closed connection is idle for
/// `idle_timeout`. Both directions are then abandoned, but data that `backend` sent before closing
/// is still delivered.
pub(super) async fn forward_bidirectional(
    client: &mut TcpStream,
    backend: &mut TcpStream,
    files: &PortQuota,
    idle_timeout: Duration,
) -> io::Result<()> {
    let (mut from_client, to_client) = client.split();
    let (from_backend, to_backend) = backend.split();
    let activity = Activity::default();

    let both = async {
        let mut downstream =
            pin!(forward_and_shutdown(from_backend.as_ref(), to_client, files, &activity));
        let sent = {
            let mut upstream =
                pin!(forward_and_shutdown(from_client.as_ref(), to_backend, files, &activity));
            tokio::select! {
                sent = &mut upstream => sent,
                received = &mut downstream => return if received.is_ok() { upstream.await } else { received },
            }
        };

        match sent.as_ref().map_err(io::Error::kind) {
            Ok(()) => downstream.await,
            // The backend closed, but its last response may be in flight. Drain the client, because
            // closing a socket with unread data sends a reset.
            Err(ErrorKind::ConnectionAborted | ErrorKind::BrokenPipe) => {
                let mut sink = tokio::io::sink();
                tokio::select! {
                    received = downstream => received.and(sent),
                    Err(error) = tokio::io::copy(&mut from_client, &mut sink) => Err(error),
                }
            }
            Err(_) => sent,
        }
    };

    tokio::select! {
        biased;
        done = both => done,
        () = activity.timed_out(idle_timeout) => Err(ErrorKind::TimedOut.into()),
    }
}

/// Activity of a connection, for the half-close timeout.
#[derive(Default)]
struct Activity {
    /// Number of completed transfers.
    transfers: AtomicU64,
    half_closed: Notify,
}

impl Activity {
    /// Completes once the connection is half-closed and has been idle for `idle_timeout`.
    async fn timed_out(&self, idle_timeout: Duration) {
        self.half_closed.notified().await;
        loop {
            let before = self.transfers.load(Relaxed);
            tokio::time::sleep(idle_timeout).await;
            if self.transfers.load(Relaxed) == before {
                return;
            }
        }
    }
}

async fn forward_and_shutdown(
    source: &TcpStream,
    mut to: WriteHalf<'_>,
    files: &PortQuota,
    activity: &Activity,
) -> io::Result<()> {
    let forwarded = forward(source, &mut to, files, activity).await;
    activity.half_closed.notify_one();
    // An aborted connection means that the container exited.
    let has_source_ended =
        forwarded.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::ConnectionAborted);
    if has_source_ended {
        wait_until_sent(to.as_ref()).await?;
    }
    forwarded?;
    match to.shutdown().await {
        // The peer has already closed, but its data may still need forwarding.
        Err(error) if error.kind() == ErrorKind::NotConnected => Ok(()),
        done => done,
    }
}

/// Forwards data until the source reaches EOF.
async fn forward(
    source: &TcpStream,
    to: &mut WriteHalf<'_>,
    files: &PortQuota,
    activity: &Activity,
) -> io::Result<()> {
    loop {
        source.readable().await?;
        let mut state = copy(source, to, activity).await?;
        // Without file descriptors for a pipe, keep copying.
        if state == SourceState::Busy
            && let Some(pipe) = Pipe::new(files)
        {
            state = pipe.transfer(source, to.as_ref(), activity).await?;
        }
        if state == SourceState::Eof {
            return Ok(());
        }
    }
}

/// Waits until the socket has no unsent data or has failed. A closed socket discards unsent data
/// when more input arrives.
async fn wait_until_sent(socket: &TcpStream) -> io::Result<()> {
    // With this setting, the socket is writable only when all data is sent (`tcp_notsent_lowat` in
    // the kernel's ip-sysctl).
    SockRef::from(socket).set_tcp_notsent_lowat(1)?;
    let ready = || poll(&mut [PollFd::new(socket, PollFlags::OUT)], Some(&Timespec::default()));
    let check = || match retry_on_intr(ready)? {
        0 => Err(ErrorKind::WouldBlock.into()),
        _ => Ok(()),
    };
    socket.async_io(Interest::WRITABLE, check).await
}

/// State of the source after some of its data has been forwarded.
#[derive(Debug, PartialEq, Eq)]
enum SourceState {
    Idle,
    /// More data is probably waiting.
    Busy,
    Eof,
}

struct Pipe {
    inlet: OwnedFd,
    outlet: OwnedFd,
    _files: PortPermit,
}

impl Pipe {
    fn new(files: &PortQuota) -> Option<Self> {
        let files = files.take(2)?;
        let (outlet, inlet) = unistd::pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK).ok()?;
        Some(Self { inlet, outlet, _files: files })
    }

    /// Splices until the source reaches EOF or goes idle. The pipe is filled only when empty and
    /// drained only when not, so only the sockets can block.
    async fn transfer(
        &self,
        from: &TcpStream,
        to: &TcpStream,
        activity: &Activity,
    ) -> io::Result<SourceState> {
        loop {
            let fill = from.async_io(Interest::READABLE, || self.fill(from));
            let Ok(filled) = timeout(PIPE_IDLE_TIMEOUT, fill).await else {
                return Ok(SourceState::Idle);
            };
            let mut remaining = filled?;
            if remaining == 0 {
                return Ok(SourceState::Eof);
            }

            while remaining > 0 {
                let drain = move || splice(&self.outlet, to, remaining);
                let written = to.async_io(Interest::WRITABLE, drain).await?;
                if written == 0 {
                    return Err(ErrorKind::WriteZero.into());
                }
                remaining -= written;
                activity.transfers.fetch_add(1, Relaxed);
            }
        }
    }

    /// Moves data from the socket into the pipe. Returns 0 at EOF.
    fn fill(&self, from: &TcpStream) -> io::Result<usize> {
        match splice(from, &self.inlet, PIPE_CAPACITY) {
            Ok(0) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            filled => return filled,
        }
        // splice(2) stops at TCP urgent data as if no more were available, while read(2) skips it
        // (tcp(7)). The buffer always fits in an empty pipe.
        let mut buffer = [0; 512];
        let length = unistd::read(from, &mut buffer)?;
        Ok(unistd::write(&self.inlet, &buffer[..length])?)
    }
}

/// Calls splice(2) without blocking. May raise SIGPIPE, which Rust programs ignore by default.
fn splice(from: impl AsFd, to: impl AsFd, length: usize) -> io::Result<usize> {
    let flags = SpliceFFlags::SPLICE_F_MOVE | SpliceFFlags::SPLICE_F_NONBLOCK;
    Ok(fcntl::splice(from, None, to, None, length, flags)?)
}

/// Copies at most one buffer of available data.
async fn copy(
    from: &TcpStream,
    to: &mut WriteHalf<'_>,
    activity: &Activity,
) -> io::Result<SourceState> {
    let mut buffer = Vec::with_capacity(COPY_BUFFER_SIZE);
    match from.try_read_buf(&mut buffer) {
        Ok(0) => return Ok(SourceState::Eof),
        Ok(length) => {
            to.write_all(&buffer).await?;
            activity.transfers.fetch_add(1, Relaxed);
            if length >= COPY_BUFFER_SIZE {
                return Ok(SourceState::Busy);
            }
        }
        Err(error) if error.kind() == ErrorKind::WouldBlock => {}
        Err(error) => return Err(error),
    }
    Ok(SourceState::Idle)
}

#[cfg(test)]
mod tests;
