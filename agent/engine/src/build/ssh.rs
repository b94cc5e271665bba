//! Forwards the client's SSH agent to build commands.
//!
//! Each command gets its own relay socket. Its messages travel to the client over the build's
//! stream, so the client can be on another machine and never names a path on this host.
//!
//! Each relay has a dedicated thread. Before Linux 6.16, a command can attach descriptors to a
//! message, and the kernel closes them in the reading thread. Closing a pipe blocks for as long as
//! the command holds its lock, and closing a lingering socket blocks until a signal arrives
//! (`SO_LINGER` in socket(7)).

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::thread::JoinHandleExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::pthread::pthread_kill;
use nix::sys::signal::Signal;
use shoal_image::build::{SshAgent, SshRequest};
use shoal_proto::v1::SshAgentData;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Maximum number of concurrent connections per relay, to protect the agent's file descriptors.
const MAX_CONNECTIONS: usize = 32;
/// Maximum number of relay sockets per command.
const MAX_SOCKETS: usize = 8;
/// Interval between signals to a relay thread that has not exited yet.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum size of a request in bytes, as in OpenSSH.
const MAX_REQUEST_BYTES: u32 = 256 << 10;

static NEXT_CONNECTION: AtomicU64 = AtomicU64::new(0);

/// A command's socket relays. Dropping this stops them.
#[derive(Default)]
pub(super) struct Relays(Vec<DropGuard>);

impl Relays {
    /// Creates a socket at `socket_path` that forwards connections to `to`.
    pub(super) fn add(
        &mut self,
        socket_path: &Path,
        to: &SshAgent,
        mode: u32,
        (user, group): (u32, u32),
    ) -> io::Result<()> {
        if self.0.len() >= MAX_SOCKETS {
            return Err(io::Error::other(format!(
                "a command can mount at most {MAX_SOCKETS} ssh sockets"
            )));
        }

        let agent = to.clone();
        let dir = File::open(socket_path.parent().unwrap_or(Path::new("/")))?;
        let listener = std::os::unix::net::UnixListener::bind(
            fd_path(&dir).join(socket_path.file_name().unwrap_or_default()),
        )?;
        chown(socket_path, Some(user), Some(group))?;
        fs::set_permissions(socket_path, Permissions::from_mode(mode))?;
        listener.set_nonblocking(true)?;
        // On older kernels, the dedicated thread limits the damage.
        let _ = shoal_runtime::refuse_descriptors(listener.as_fd());

        let cancel = CancellationToken::new();
        let released = cancel.clone();
        let thread = std::thread::Builder::new().name("ssh-relay".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
            runtime.block_on(async {
                tokio::select! {
                    () = serve(UnixListener::from_std(listener)?, agent) => {}
                    () = released.cancelled() => {}
                }
                io::Result::Ok(())
            })
        })?;

        self.0.push(cancel.clone().drop_guard());
        shoal_spawn::task(async move {
            cancel.cancelled().await;
            interrupt_until_exit(thread).await
        });
        Ok(())
    }
}

/// Sends signals to a canceled relay thread until it exits, because it may be blocked in a close.
async fn interrupt_until_exit<T>(thread: JoinHandle<T>) -> io::Result<()> {
    loop {
        tokio::time::sleep(INTERRUPT_INTERVAL).await;
        if thread.is_finished() {
            return Ok(());
        }
        // A signal interrupts system calls only if it has a handler.
        let _handled = signal(SignalKind::from_raw(Signal::SIGURG as i32))?;
        pthread_kill(thread.as_pthread_t(), Signal::SIGURG)?;
    }
}

/// Returns the /proc/self/fd path of a file, which fits the 107-byte limit for socket paths
/// (unix(7)).
fn fd_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

async fn serve(listener: UnixListener, agent: SshAgent) {
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        // Reap the finished connections, so that only open ones count toward the limit.
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let agent = agent.clone();
        let connection = NEXT_CONNECTION.fetch_add(1, Ordering::Relaxed);
        connections.spawn(async move {
            // The two endpoints report their own errors.
            while relay_request(&mut client, &agent, connection).await.is_some() {}
            drop(client);
            // An empty message tells the client that the connection has closed.
            send(&agent, connection, Vec::new()).await;
        });
    }
}

/// Relays one length-prefixed request and its response. Returns `None` if either side has closed.
async fn relay_request(client: &mut UnixStream, agent: &SshAgent, connection: u64) -> Option<()> {
    let length =
        client.read_u32().await.ok().filter(|length| (1..=MAX_REQUEST_BYTES).contains(length))?;
    let mut request = vec![0; length as usize];
    client.read_exact(&mut request).await.ok()?;
    let response = send(agent, connection, request).await?.await.ok()?.data;
    let length = u32::try_from(response.len()).ok().filter(|length| *length > 0)?;
    client.write_all(&[&length.to_be_bytes()[..], &response].concat()).await.ok()
}

/// Queues a message for the client. Returns the channel of its response, or `None` if the build has
/// ended.
async fn send(
    agent: &SshAgent,
    connection: u64,
    data: Vec<u8>,
) -> Option<oneshot::Receiver<SshAgentData>> {
    let (response, receiver) = oneshot::channel();
    let message = SshAgentData { id: agent.id.clone(), connection, data };
    agent.requests.send(SshRequest { message, response }).await.ok()?;
    Some(receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn echo_agent() -> SshAgent {
        let (requests, mut received) = tokio::sync::mpsc::channel(1);
        tokio::spawn(async move {
            while let Some(SshRequest { message, response }) = received.recv().await {
                let _ = response.send(message);
            }
        });
        SshAgent { id: "default".to_owned(), requests }
    }

    #[tokio::test]
    async fn relays_from_long_path_and_rejects_oversized_request() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("d".repeat(100));
        fs::create_dir(&deep).unwrap();
        let own = deep.join("own");
        let owner = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        let mut relays = Relays::default();
        relays.add(&own, &echo_agent(), 0o600, owner).unwrap();
        assert_eq!(fs::metadata(&own).unwrap().permissions().mode() & 0o777, 0o600);
        let directory = File::open(&deep).unwrap();
        let mut client = UnixStream::connect(fd_path(&directory).join("own")).await.unwrap();
        client.write_all(b"\0\0\0\x04keys").await.unwrap();
        client.write_u32(MAX_REQUEST_BYTES + 1).await.unwrap();
        let mut response = Vec::new();
        client.read_to_end(&mut response).await.unwrap();
        assert_eq!(response, b"\0\0\0\x04keys");
    }

    #[tokio::test]
    async fn interrupts_thread_blocked_on_lingering_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut socket = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        socket.set_nonblocking(true).unwrap();
        while io::Write::write(&mut socket, &[0; 1 << 16]).is_ok() {}
        rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::from_secs(600))).unwrap();
        let ended = interrupt_until_exit(std::thread::spawn(|| drop(socket)));
        tokio::time::timeout(Duration::from_secs(60), ended).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn rejects_passed_descriptors_when_supported() {
        use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

        let dir = tempfile::tempdir().unwrap();
        let (own, agent) = (dir.path().join("own"), dir.path().join("agent"));
        let listener = std::os::unix::net::UnixListener::bind(&agent).unwrap();
        let can_refuse = shoal_runtime::refuse_descriptors(listener.as_fd()).is_ok();
        let owner = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        let mut relays = Relays::default();
        relays.add(&own, &echo_agent(), 0o600, owner).unwrap();
        let client = std::os::unix::net::UnixStream::connect(&own).unwrap();
        let fds = [listener.as_fd()];
        let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut along = SendAncillaryBuffer::new(&mut space);
        along.push(SendAncillaryMessage::ScmRights(&fds));
        let sent = sendmsg(&client, &[io::IoSlice::new(b"x")], &mut along, SendFlags::empty());
        assert_eq!(sent.is_err(), can_refuse);
    }
}
