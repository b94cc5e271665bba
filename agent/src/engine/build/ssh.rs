//! Forwards the client's SSH agent to build commands.
//!
//! Each command gets its own relay socket. The client's socket cannot be bind-mounted: it may be in
//! another mount namespace, and ssh-agent accepts only its own user and root.
//!
//! Each relay has a dedicated thread. Before Linux 6.16, a command can attach descriptors to a
//! message, and the kernel closes them in the reading thread. Closing a pipe blocks for as long as
//! the command holds its lock, and closing a lingering socket blocks until a signal arrives
//! (`SO_LINGER` in socket(7)).

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::os::unix::thread::JoinHandleExt;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::fcntl::OFlag;
use nix::sys::pthread::pthread_kill;
use nix::sys::signal::Signal;
use rustix::fs::{OFlags, ResolveFlags};
use shoal_image::build::HostSocket;
use tokio::io::copy_bidirectional;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Maximum number of concurrent connections per relay, to protect the agent's file descriptors.
const MAX_CONNECTIONS: usize = 32;
/// Maximum number of relay sockets per command.
const MAX_SOCKETS: usize = 8;
/// Interval between signals to a relay thread that has not exited yet.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

/// A command's socket relays. Dropping this stops them.
#[derive(Default)]
pub(super) struct Relays(Vec<DropGuard>);

impl Relays {
    /// Creates a socket at `socket_path` that forwards connections to `to`.
    pub(super) fn add(
        &mut self,
        socket_path: &Path,
        to: &HostSocket,
        mode: u32,
        (user, group): (u32, u32),
    ) -> io::Result<()> {
        if self.0.len() >= MAX_SOCKETS {
            return Err(io::Error::other(format!(
                "a command can mount at most {MAX_SOCKETS} ssh sockets"
            )));
        }
        let agent = open_path_no_symlinks(&to.path)?;
        let found = agent.metadata()?;
        if !found.file_type().is_socket() || (found.dev(), found.ino()) != to.identity {
            return Err(io::Error::other("the socket passed to the build was removed or replaced"));
        }
        let dir = open_path(socket_path.parent().unwrap_or(Path::new("/")))?;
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
        tokio::spawn(async move {
            cancel.cancelled().await;
            interrupt_until_exit(thread).await
        });
        Ok(())
    }
}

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

/// Opens a path with `O_PATH`, which also works for sockets.
fn open_path(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(OFlag::O_PATH.bits()).open(path)
}

/// Opens a path under `/` or `/proc/PID/root` with `O_PATH`, without following symlinks. A
/// container with write access to the directory could have replaced the socket with a symlink to
/// the Shoal agent's socket.
fn open_path_no_symlinks(path: &Path) -> io::Result<File> {
    let parts = if path.starts_with("/proc") { 4 } else { 1 };
    let (root, rest): (PathBuf, PathBuf) =
        (path.iter().take(parts).collect(), path.iter().skip(parts).collect());
    let how = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
    Ok(shoal_files::resolve(open_path(&root)?, &rest, OFlags::PATH, how)?.into())
}

/// Returns the /proc/self/fd path of a file, which fits the 107-byte limit for socket paths
/// (unix(7)).
fn fd_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

async fn serve(listener: UnixListener, agent: File) {
    let address = fd_path(&agent);
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let address = address.clone();
        connections.spawn(async move {
            // The two endpoints report their own errors.
            if let Ok(mut agent) = UnixStream::connect(address).await {
                let _ = copy_bidirectional(&mut client, &mut agent).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn host_socket(path: &Path) -> HostSocket {
        let found = fs::metadata(path).unwrap();
        HostSocket { path: path.to_owned(), identity: (found.dev(), found.ino()) }
    }

    #[tokio::test]
    async fn relays_from_long_path_and_rejects_wrong_socket() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("d".repeat(100));
        fs::create_dir(&deep).unwrap();
        let (own, agent) = (deep.join("own"), dir.path().join("agent"));
        let listener = UnixListener::bind(&agent).unwrap();
        tokio::spawn(async move {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut words = [0; 4];
            client.read_exact(&mut words).await.unwrap();
            client.write_all(&words).await.unwrap();
        });
        let owner = (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw());
        let mut relays = Relays::default();
        relays.add(&own, &host_socket(&agent), 0o600, owner).unwrap();
        assert_eq!(fs::metadata(&own).unwrap().permissions().mode() & 0o777, 0o600);
        let directory = open_path(&deep).unwrap();
        let mut client = UnixStream::connect(fd_path(&directory).join("own")).await.unwrap();
        client.write_all(b"keys").await.unwrap();
        let mut response = String::new();
        client.read_to_string(&mut response).await.unwrap();
        assert_eq!(response, "keys");
        std::os::unix::fs::symlink(&agent, deep.join("link")).unwrap();
        assert!(
            relays
                .add(&deep.join("other"), &host_socket(&deep.join("link")), 0o600, owner)
                .is_err()
        );
        assert!(relays.add(&deep.join("file"), &host_socket(dir.path()), 0o600, owner).is_err());
        let another = HostSocket { path: own, ..host_socket(&agent) };
        assert!(relays.add(&deep.join("swapped"), &another, 0o600, owner).is_err());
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
        relays.add(&own, &host_socket(&agent), 0o600, owner).unwrap();
        let client = std::os::unix::net::UnixStream::connect(&own).unwrap();
        let fds = [listener.as_fd()];
        let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut along = SendAncillaryBuffer::new(&mut space);
        along.push(SendAncillaryMessage::ScmRights(&fds));
        let sent = sendmsg(&client, &[io::IoSlice::new(b"x")], &mut along, SendFlags::empty());
        assert_eq!(sent.is_err(), can_refuse);
    }
}
