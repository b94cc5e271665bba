//! Bytes both ways between two sockets, without copying them here: splice(2) moves them from one to
//! the other by a pipe. A direction has a pipe while bytes come; one that is quiet holds none.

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

/// What a pipe holds unless told otherwise (pipe(7)).
const PIPE: usize = 65_536;
/// How long a pipe waits for more: questions and answers in turn need not make one each.
const KEPT: Duration = Duration::from_secs(1);
/// What is copied at once where no pipe is to be had.
const BUFFER: usize = 16_384;
/// How long the rest of a connection may be quiet once one side has ended: as long as the kernel remembers
/// one that the rules lead (nf_conntrack_tcp_timeout_fin_wait). The other side may never end.
pub(super) const HALF_CLOSED: Duration = Duration::from_secs(120);

/// Returns when both sides have ended what they send and each was told that the other has.
///
/// # Errors
/// One has broken off, or one has ended and nothing has come from the other for as long as `patience`. The
/// other direction is given up as well; but what `other` has sent before it went is passed on.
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
            // The other has gone, and its last answer may be on its way. To close a socket with something unread resets it.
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

/// What has become of a connection.
#[derive(Default)]
struct News {
    /// Times that something was passed on.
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
    // Aborted: its container has ended.
    if passed.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::ConnectionAborted) {
        until_sent(to.as_ref()).await?;
    }
    passed?;
    match to.shutdown().await {
        // It is over already, and what it has sent may still have to be passed on.
        Err(error) if error.kind() == ErrorKind::NotConnected => Ok(()),
        done => done,
    }
}

/// Ends with the source.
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
            // Out of file descriptors: it goes on by what this connection has.
            None => copy(source, to, news).await?,
        };
        if state == Source::Ended {
            return Ok(());
        }
    }
}

/// Returns when nothing waits in the socket, or it is broken. A closed one drops what waits as soon as more comes for it.
async fn until_sent(socket: &TcpStream) -> io::Result<()> {
    // So it is writable only then (the kernel's ip-sysctl, `tcp_notsent_lowat`).
    SockRef::from(socket).set_tcp_notsent_lowat(1)?;
    let ready = || poll(&mut [PollFd::new(socket, PollFlags::OUT)], Some(&Timespec::default()));
    let ask = || match retry_on_intr(ready)? {
        0 => Err(ErrorKind::WouldBlock.into()),
        _ => Ok(()),
    };
    socket.async_io(Interest::WRITABLE, ask).await
}

/// What is known of a side that sends, after what came of it was passed on.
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

    /// Ends with the source, or when nothing has come for a while. The pipe is filled only when it is
    /// empty and emptied only when it is not: what would block is always the socket.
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

    /// 0 when the source has ended.
    fn fill(&self, from: &TcpStream) -> io::Result<usize> {
        match splice(from, &self.inlet, PIPE) {
            Ok(0) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            filled => return filled,
        }
        // Splicing stops before a byte of urgent data as if nothing else had come; reading goes past
        // it (tcp(7)). An empty pipe takes this much.
        let mut past = [0; 512];
        let length = unistd::read(from, &mut past)?;
        Ok(unistd::write(&self.inlet, &past[..length])?)
    }
}

/// It may raise SIGPIPE, which programs in Rust ignore from their start.
fn splice(from: impl AsFd, to: impl AsFd, length: usize) -> io::Result<usize> {
    let flags = SpliceFFlags::SPLICE_F_MOVE | SpliceFFlags::SPLICE_F_NONBLOCK;
    Ok(fcntl::splice(from, None, to, None, length, flags)?)
}

/// Passes on what is there, up to a bufferful.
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
