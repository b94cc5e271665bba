//! Serves requests on the shim's control socket.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant, SystemTime};

use nix::poll::{PollFd, PollFlags};

use super::attached_client::Client;
use super::exec_status::{self, is_readable, read_until};
use super::lease_watchdog::LeaseWatchdog;
use super::stdio_relay::Token;
use super::{Shim, exec, nanos};
use crate::mirror_fence::MirrorFence;
use crate::shim_protocol::{self, Request};
use crate::sys::{self, Forked};

/// Timeout for writing a response, which fits in the socket buffer, and for init to exit after
/// reporting a failure.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of connections waiting for the exit. Further wait requests are rejected.
const MAX_WAITING: usize = 1000;
/// Maximum number of connections with incomplete requests. At the limit, no new connections are
/// accepted.
const MAX_PARTIAL_REQUESTS: usize = 100;

/// A connection whose request is incomplete. It never blocks the shim and has no timeout, because
/// the agent may not be scheduled for seconds on a busy host.
pub(super) struct PartialRequest {
    connection: UnixStream,
    received: Vec<u8>,
}

impl PartialRequest {
    /// Reads the available bytes and returns whether the request is complete.
    fn read(&mut self) -> io::Result<bool> {
        let mut buffer = [0; 4096];
        loop {
            match self.connection.read(&mut buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.received.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if shim_protocol::parse_request(&self.received)?.is_some() {
                return Ok(true);
            }
        }
    }
}

impl Shim<'_> {
    pub(super) fn register<'a>(&'a self, fds: &mut Vec<PollFd<'a>>, tokens: &mut Vec<Token>) {
        if self.partial_requests.len() < MAX_PARTIAL_REQUESTS {
            fds.push(PollFd::new(self.listener.as_fd(), PollFlags::POLLIN));
            tokens.push(Token::Listener);
        }
        for (index, partial) in self.partial_requests.iter().enumerate() {
            fds.push(PollFd::new(partial.connection.as_fd(), PollFlags::POLLIN));
            tokens.push(Token::Request(index));
        }
    }

    pub(super) fn accept(&mut self) {
        let Ok((connection, _)) = self.listener.accept() else { return };
        if connection.set_nonblocking(true).is_ok() {
            self.advance_request(PartialRequest { connection, received: Vec::new() });
        }
    }

    /// Continues reading the partial requests whose connections are ready.
    pub(super) fn read_requests(&mut self, ready: &[(Token, PollFlags)]) {
        // Iterate in reverse so that removals do not shift the remaining indexes.
        for (token, _) in ready.iter().rev() {
            if let Token::Request(index) = token {
                let partial = self.partial_requests.remove(*index);
                self.advance_request(partial);
            }
        }
    }

    fn advance_request(&mut self, mut partial: PartialRequest) {
        match partial.read() {
            Ok(true) => {}
            Ok(false) => return self.partial_requests.push(partial),
            // The client disconnected or sent a malformed request.
            Err(_) => return,
        }
        let PartialRequest { connection, received } = partial;
        if let Ok(Some((request, payload))) = shim_protocol::parse_request(&received)
            && connection.set_nonblocking(false).is_ok()
            && connection.set_write_timeout(Some(REPLY_TIMEOUT)).is_ok()
        {
            self.handle_request(connection, request, payload);
        }
    }

    fn handle_request(&mut self, mut connection: UnixStream, request: Request, payload: &[u8]) {
        let response = match request {
            Request::State => Ok(self.state()),
            Request::Start => self.start(),
            Request::Signal => self.signal(payload),
            Request::Lease => self.set_lease(payload),
            Request::WatchMirrors => self.watch_mirrors(payload),
            Request::Wait if self.waiting.len() < MAX_WAITING => {
                return self.waiting.push(connection);
            }
            Request::Wait => Err((
                shim_protocol::FAILED,
                "too many clients are waiting for the container".to_owned(),
            )),
            Request::HeldSocket => return self.send_held_socket(connection),
            Request::Exec => return self.exec(connection, payload),
            Request::Attach => return self.attach(connection, payload),
        };
        // Ignore errors: the client may have disconnected.
        let _ = match response {
            Ok(text) => shim_protocol::reply(&mut connection, shim_protocol::OK, text.as_bytes()),
            Err((kind, text)) => shim_protocol::reply(&mut connection, kind, text.as_bytes()),
        };
    }

    /// Formats the state as `PID STARTED`, where `STARTED` is 0 before the start.
    fn state(&self) -> String {
        format!("{} {}", self.init.pid(), self.started.map_or(0, nanos))
    }

    /// Starts the command and waits for its exec. Returns the PID, or an error code and a message.
    fn start(&mut self) -> Result<String, (u8, String)> {
        if self.started.is_some() {
            return Err((shim_protocol::FAILED, "the container is already running".to_owned()));
        }
        let init_exited = |error: std::io::Error| {
            (shim_protocol::FAILED, format!("the container's init process has exited: {error}"))
        };
        self.send_start().map_err(init_exited)?;
        self.start_pipe = None;
        let report = read_until(&self.outcome, Instant::now() + exec_status::EXEC_TIMEOUT);
        self.follow_init().map_err(init_exited)?;
        let Some(report) = report else {
            let _ = self.init.signal(libc::SIGKILL);
            let message = "timed out starting the container: processes in its shared PID namespace may \
                 have stopped it";
            return Err((shim_protocol::FAILED, message.to_owned()));
        };
        if let Some(failed) = exec_status::failure(&report) {
            // Init exits on its own unless the report was forged.
            if !is_readable(&self.init, Instant::now() + REPLY_TIMEOUT) {
                let _ = self.init.signal(libc::SIGKILL);
            }
            return Err((failed.code, failed.message));
        }
        self.started = Some(SystemTime::now());
        Ok(self.init.pid().to_string())
    }

    fn signal(&self, payload: &[u8]) -> Result<String, (u8, String)> {
        let number = payload.first().copied().unwrap_or(0);
        if let Some(mut kill) = self.kill.as_ref().filter(|_| i32::from(number) == libc::SIGKILL) {
            // Kill the whole cgroup, because init could delay its own exit, and the others', by
            // blocking on another process.
            let _ = kill.write_all(b"1");
        }
        // Use the raw number, so that real-time signals work too.
        self.init.signal(number.into()).map(|()| String::new()).map_err(|error| {
            (shim_protocol::FAILED, format!("cannot send signal {number}: {error}"))
        })
    }

    fn set_lease(&mut self, payload: &[u8]) -> Result<String, (u8, String)> {
        let Some(millis) = payload.first_chunk::<8>() else {
            return Err((shim_protocol::FAILED, "invalid lease request: missing time".to_owned()));
        };
        let is_renewed =
            self.watchdog.as_mut().is_some_and(|watchdog| watchdog.set(millis).is_ok());
        // Start a watchdog for the first lease, or if the previous watchdog was killed.
        if !is_renewed {
            let failed = |error| {
                (shim_protocol::FAILED, format!("cannot start the lease watchdog: {error}"))
            };
            let watchdog = LeaseWatchdog::start(self.settings, None).map_err(failed)?;
            self.watchdog.insert(watchdog).set(millis).map_err(failed)?;
        }
        Ok(String::new())
    }

    fn watch_mirrors(&mut self, payload: &[u8]) -> Result<String, (u8, String)> {
        let fence = MirrorFence::decode(payload, &self.settings.dir);
        let Some(fence) = fence.filter(|_| self.mirror_watchdog.is_none()) else {
            return Err((shim_protocol::FAILED, "invalid request to watch mirrors".to_owned()));
        };
        self.start_mirror_watchdog(fence).map(|()| String::new()).map_err(|error| {
            (shim_protocol::FAILED, format!("cannot start the mirror watchdog: {error}"))
        })
    }

    pub(super) fn start_mirror_watchdog(&mut self, fence: MirrorFence) -> std::io::Result<()> {
        let watchdog = LeaseWatchdog::start(self.settings, Some(fence.clone()))?;
        self.mirror_watchdog = Some((watchdog, fence));
        Ok(())
    }

    fn send_held_socket(&self, mut connection: UnixStream) {
        // Ignore errors: the client may have disconnected.
        let _ = match &self.held_socket {
            Some(socket) => {
                shim_protocol::reply(&mut connection, shim_protocol::OK, &[]).and_then(|()| {
                    sys::send_descriptor(&connection, shim_protocol::OK, socket.as_fd())
                })
            }
            None => shim_protocol::reply(&mut connection, shim_protocol::FAILED, b"no held socket"),
        };
    }

    /// Attaches a client. `payload` has one byte for each flag: stdin, lossless and owner.
    fn attach(&mut self, mut connection: UnixStream, payload: &[u8]) {
        let brings_input = payload.first() == Some(&1);
        if shim_protocol::reply(&mut connection, shim_protocol::OK, &[]).is_err() {
            return;
        }
        if let Ok(mut client) = Client::new(connection, brings_input) {
            client.is_lossless = payload.get(1) == Some(&1);
            client.is_owner = payload.get(2) == Some(&1);
            self.relay.attach(client);
        }
    }

    fn exec(&mut self, mut connection: UnixStream, payload: &[u8]) {
        if self.started.is_none() {
            // Before the start, init is still in some of the host's namespaces.
            let _ = shim_protocol::reply(
                &mut connection,
                shim_protocol::FAILED,
                b"the container has not started yet",
            );
            return;
        }
        match sys::fork() {
            Ok(Forked::Child) => {
                // Close the shim's other descriptors, or anyone waiting for EOF on them would have
                // to wait for this exec. Clear the write timeout, because an exec waits for its
                // client indefinitely.
                if sys::close_others(&[connection.as_fd(), self.init.as_fd()]).is_err()
                    || connection.set_write_timeout(None).is_err()
                {
                    sys::exit_now(1);
                }
                exec::run(self.settings, &self.init, connection, payload)
            }
            Ok(Forked::Parent(_)) => {}
            Err(error) => {
                let text = format!("cannot fork the exec process: {error}");
                let _ =
                    shim_protocol::reply(&mut connection, shim_protocol::FAILED, text.as_bytes());
                let _ = connection.flush();
            }
        }
    }
}
