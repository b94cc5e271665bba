//! Finds out whether an application accepts connections on a port that is listening.
//!
//! A pre-fork server such as gunicorn opens its port before its workers load the application, which
//! can take minutes or fail. A probe therefore connects from the task's network namespace, and
//! closes its sending side at once. That gets the connection past `TCP_DEFER_ACCEPT`, and a server
//! that accepts it reads the end of the stream instead of blocking. The server then closes its own
//! side, so the wait needs no polling.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use crate::container::loopback;

/// Time in which a server that is ready usually ends a probe.
const USUAL_DURATION: Duration = Duration::from_millis(30);
/// Time for which the accept queues must be empty before a silent connection counts as accepted. It
/// covers a connection that is not queued yet, and a reset that has not been seen yet.
const SILENCE_LIMIT: Duration = Duration::from_millis(500);
/// Time for reading the rest of a response, so that its sender gets no `SIGPIPE`.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(20);

/// A listening TCP socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Listener {
    pub(super) address: SocketAddr,
    /// Whether connections wait to be accepted.
    pub(super) has_queue: bool,
    pub(super) inode: u64,
}

/// The probes of one task, by port.
#[derive(Default)]
pub(super) struct AcceptProbes(BTreeMap<u16, Probe>);

impl AcceptProbes {
    /// Returns whether the process `pid` has accepted a connection on `port`, and starts a probe if
    /// one is needed. `listeners` are the port's sockets that are not on a loopback address. They
    /// must have been read after [`Self::until_any_ends`] was last polled.
    pub(super) fn has_accepted(&mut self, pid: u32, port: u16, listeners: &[Listener]) -> bool {
        if let Some(probe) = self.0.get_mut(&port) {
            match probe.judge(listeners, Instant::now()) {
                Verdict::Accepted => {
                    probe.connection = Connection::Accepted;
                    return true;
                }
                Verdict::Waiting => return false,
                Verdict::ListenerClosed => {}
            }
            self.0.remove(&port);
        }

        // The proxies connect over IPv4.
        if let Some(target) = listeners.iter().min_by_key(|listener| listener.address.is_ipv6()) {
            let connection = Connection::Pending(run(pid, target.address).boxed());
            self.0.insert(port, Probe::new(connection, listeners));
        }
        false
    }

    /// Drives the probes until one of them ends. It is cancel-safe.
    pub(super) async fn until_any_ends(&mut self) {
        poll_fn(|context| {
            let mut result = Poll::Pending;
            for probe in self.0.values_mut() {
                if let Connection::Pending(future) = &mut probe.connection
                    && let Poll::Ready(ended) = future.poll_unpin(context)
                {
                    probe.connection = ended;
                    result = Poll::Ready(());
                }
            }
            result
        })
        .await;
    }

    /// Returns whether a probe has only just started, and will probably end in a moment.
    pub(super) fn is_result_imminent(&self) -> bool {
        self.0.values().any(|probe| {
            matches!(probe.connection, Connection::Pending(_))
                && probe.started_at.elapsed() < USUAL_DURATION
        })
    }

    /// Closes and forgets the probes of all other ports.
    pub(super) fn retain(&mut self, ports: &BTreeSet<u16>) {
        self.0.retain(|port, _| ports.contains(port));
    }

    /// Closes and forgets all probes.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

struct Probe {
    connection: Connection,
    started_at: Instant,
    /// The inodes of the port's listeners when the probe started.
    inodes: Vec<u64>,
    /// Since when no connection has been waiting to be accepted.
    unqueued_since: Option<Instant>,
}

enum Connection {
    Pending(BoxFuture<'static, Connection>),
    /// The server has responded, or has closed the connection in an orderly way.
    Accepted,
    /// The connection was refused or reset.
    Broken,
    /// The agent cannot probe the port, which must not block the task.
    Impossible,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Accepted,
    Waiting,
    ListenerClosed,
}

impl Probe {
    fn new(connection: Connection, listeners: &[Listener]) -> Self {
        let inodes = listeners.iter().map(|listener| listener.inode).collect();
        Self { connection, started_at: Instant::now(), inodes, unqueued_since: None }
    }

    fn judge(&mut self, listeners: &[Listener], now: Instant) -> Verdict {
        let is_listening = |inode: &u64| listeners.iter().any(|listener| listener.inode == *inode);
        let has_queue = listeners.iter().any(|listener| listener.has_queue);

        match self.connection {
            Connection::Accepted | Connection::Impossible => Verdict::Accepted,
            // No listener has closed, so the application or its firewall has ended the connection.
            Connection::Broken if self.inodes.iter().all(is_listening) => Verdict::Accepted,
            Connection::Broken => Verdict::ListenerClosed,
            Connection::Pending(_) if has_queue => {
                self.unqueued_since = None;
                Verdict::Waiting
            }
            Connection::Pending(_) => {
                let since = *self.unqueued_since.get_or_insert(now);
                if now - since < SILENCE_LIMIT { Verdict::Waiting } else { Verdict::Accepted }
            }
        }
    }
}

async fn run(pid: u32, address: SocketAddr) -> Connection {
    let Err(error) = connect_and_wait(pid, address).await else { return Connection::Accepted };
    match error.kind() {
        ErrorKind::ConnectionRefused
        | ErrorKind::ConnectionReset
        | ErrorKind::NotConnected
        | ErrorKind::BrokenPipe => Connection::Broken,
        _ => {
            tracing::debug!(%address, %error, "cannot probe a routed port");
            Connection::Impossible
        }
    }
}

/// Makes an empty connection to a listener, and waits until the server responds or closes it.
async fn connect_and_wait(pid: u32, address: SocketAddr) -> io::Result<()> {
    let netns = File::open(format!("/proc/{pid}/ns/net"))?;
    let mut stream = match address.ip().is_unspecified() {
        true => loopback::connect(netns, address.port()).await?,
        false => loopback::connect_to(netns, address).await?,
    };
    stream.shutdown().await?;

    let has_responded = stream.read(&mut [0]).await? > 0;
    if has_responded {
        let _ = timeout(DRAIN_TIMEOUT, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_open_once_the_application_has_accepted_the_probe() {
        use Verdict::{Accepted, ListenerClosed, Waiting};

        let address = SocketAddr::from(([0, 0, 0, 0], 80));
        let idle = |inode| Listener { address, has_queue: false, inode };
        let queued = |inode| Listener { has_queue: true, ..idle(inode) };
        let silent = || Connection::Pending(std::future::pending().boxed());

        for (case, connection, listeners, expected) in [
            ("ordinary server", Connection::Accepted, vec![idle(1)], [Accepted, Accepted]),
            ("nc between connections", Connection::Accepted, vec![], [Accepted, Accepted]),
            ("slow import", silent(), vec![queued(1)], [Waiting, Waiting]),
            ("shared port", silent(), vec![idle(2), queued(1)], [Waiting, Waiting]),
            ("connection kept open", silent(), vec![idle(1)], [Waiting, Accepted]),
            ("failed import", Connection::Broken, vec![], [ListenerClosed, ListenerClosed]),
            ("server loops", Connection::Broken, vec![idle(2)], [ListenerClosed, ListenerClosed]),
            ("server resets", Connection::Broken, vec![idle(1)], [Accepted, Accepted]),
            ("no access", Connection::Impossible, vec![queued(1)], [Accepted, Accepted]),
        ] {
            let mut probe = Probe::new(connection, &[idle(1)]);
            let times = [probe.started_at, probe.started_at + SILENCE_LIMIT];
            assert_eq!(times.map(|now| probe.judge(&listeners, now)), expected, "{case}");
        }
    }
}
