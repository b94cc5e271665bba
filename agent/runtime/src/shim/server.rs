//! What the shim answers on its socket.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant, SystemTime};

use nix::poll::{PollFd, PollFlags};

use super::client::Client;
use super::exec_status::{self, is_readable, read_until};
use super::lease_watchdog::Keeper;
use super::stdio_relay::Token;
use super::{Shim, exec, nanos};
use crate::shim_protocol::{self, Request};
use crate::sys::{self, Forked};

/// For the way of an answer, which has room in the socket; and for the end of what has said that it ends.
const PATIENCE: Duration = Duration::from_secs(1);
/// Connections that wait for the exit; more are refused.
const MAX_WAITING: usize = 1000;
/// Connections whose requests are still on their way; further ones are not accepted yet.
const MAX_ASKING: usize = 100;

/// One whose request has not come whole yet. It has all the time that it needs: on a busy host the agent may
/// not run for seconds. Nobody waits for it.
pub(super) struct Asking {
    connection: UnixStream,
    received: Vec<u8>,
}

impl Asking {
    /// Takes in what there is; whether that is all.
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
        if self.asking.len() < MAX_ASKING {
            fds.push(PollFd::new(self.listener.as_fd(), PollFlags::POLLIN));
            tokens.push(Token::Listener);
        }
        for (index, asking) in self.asking.iter().enumerate() {
            fds.push(PollFd::new(asking.connection.as_fd(), PollFlags::POLLIN));
            tokens.push(Token::Asking(index));
        }
    }

    pub(super) fn accept(&mut self) {
        let Ok((connection, _)) = self.listener.accept() else { return };
        if connection.set_nonblocking(true).is_ok() {
            self.listen_to(Asking { connection, received: Vec::new() });
        }
    }

    /// Goes on with those that have sent more.
    pub(super) fn hear(&mut self, ready: &[(Token, PollFlags)]) {
        // From the last on, so that the others keep their places.
        for (token, _) in ready.iter().rev() {
            if let Token::Asking(index) = token {
                let asking = self.asking.remove(*index);
                self.listen_to(asking);
            }
        }
    }

    fn listen_to(&mut self, mut asking: Asking) {
        match asking.read() {
            Ok(true) => {}
            Ok(false) => return self.asking.push(asking),
            // It went away, or does not know how to ask.
            Err(_) => return,
        }
        let Asking { connection, received } = asking;
        if let Ok(Some((request, payload))) = shim_protocol::parse_request(&received)
            && connection.set_nonblocking(false).is_ok()
            && connection.set_write_timeout(Some(PATIENCE)).is_ok()
        {
            self.answer(connection, request, payload);
        }
    }

    fn answer(&mut self, mut connection: UnixStream, request: Request, payload: &[u8]) {
        let answer = match request {
            Request::State => Ok(self.state()),
            Request::Start => self.start(),
            Request::Signal => self.signal(payload),
            Request::Lease => self.set_lease(payload),
            Request::Wait if self.waiting.len() < MAX_WAITING => {
                return self.waiting.push(connection);
            }
            Request::Wait => Err((shim_protocol::FAILED, "too many wait for it".to_owned())),
            Request::Exec => return self.exec(connection, payload),
            Request::Attach => return self.attach(connection, payload),
        };
        // A client that went away wants no answer.
        let _ = match answer {
            Ok(text) => shim_protocol::reply(&mut connection, shim_protocol::OK, text.as_bytes()),
            Err((kind, text)) => shim_protocol::reply(&mut connection, kind, text.as_bytes()),
        };
    }

    /// `PID STARTED`, the second 0 before the start.
    fn state(&self) -> String {
        format!("{} {}", self.init.pid(), self.started.map_or(0, nanos))
    }

    fn start(&mut self) -> Result<String, (u8, String)> {
        if self.started.is_some() {
            return Err((shim_protocol::FAILED, "it is running".to_owned()));
        }
        let gone =
            |error: std::io::Error| (shim_protocol::FAILED, format!("init is gone: {error}"));
        self.tell_init().map_err(gone)?;
        self.words = None;
        let report = read_until(&self.outcome, Instant::now() + exec_status::PATIENCE);
        self.follow_init().map_err(gone)?;
        let Some(report) = report else {
            let _ = self.init.signal(libc::SIGKILL);
            let why = "the processes that it is to be among have kept it from starting";
            return Err((shim_protocol::FAILED, why.to_owned()));
        };
        if let Some(failed) = exec_status::failure(&report) {
            // It ends by itself, unless this was said in its name.
            if !is_readable(&self.init, Instant::now() + PATIENCE) {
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
            // Init can keep its own end, and with it that of the others, waiting for one of them.
            let _ = kill.write_all(b"1");
        }
        // Real-time signals too, which have no names.
        self.init
            .signal(number.into())
            .map(|()| String::new())
            .map_err(|error| (shim_protocol::FAILED, format!("signal {number}: {error}")))
    }

    fn set_lease(&mut self, payload: &[u8]) -> Result<String, (u8, String)> {
        let Some(millis) = payload.first_chunk::<8>() else {
            return Err((shim_protocol::FAILED, "a lease without a time".to_owned()));
        };
        // Somebody may have killed the one before.
        if self.keeper.as_mut().is_none_or(|keeper| keeper.set(millis).is_err()) {
            let failed =
                |error| (shim_protocol::FAILED, format!("nobody keeps its lease: {error}"));
            let keeper = Keeper::start(self.settings).map_err(failed)?;
            self.keeper.insert(keeper).set(millis).map_err(failed)?;
        }
        Ok(String::new())
    }

    fn attach(&mut self, mut connection: UnixStream, payload: &[u8]) {
        let brings_input = payload.first() == Some(&1);
        if shim_protocol::reply(&mut connection, shim_protocol::OK, &[]).is_err() {
            return;
        }
        if let Ok(mut client) = Client::new(connection, brings_input) {
            client.is_awaited = payload.get(1) == Some(&1);
            self.relay.attach(client);
        }
    }

    fn exec(&mut self, mut connection: UnixStream, payload: &[u8]) {
        if self.started.is_none() {
            // Its init is on the host's side of some namespaces.
            let _ = shim_protocol::reply(
                &mut connection,
                shim_protocol::FAILED,
                b"it has not started yet",
            );
            return;
        }
        match sys::fork() {
            Ok(Forked::Child) => {
                // Of the shim's descriptors nothing else: whoever waits for the end of a pipe or a
                // connection would wait for the exec's.
                // It waits for its client for as long as that takes.
                if sys::close_others(&[connection.as_fd(), self.init.as_fd()]).is_err()
                    || connection.set_write_timeout(None).is_err()
                {
                    sys::exit_now(1);
                }
                exec::run(self.settings, &self.init, connection, payload)
            }
            Ok(Forked::Parent(_)) => {}
            Err(error) => {
                let text = format!("no process for the exec: {error}");
                let _ =
                    shim_protocol::reply(&mut connection, shim_protocol::FAILED, text.as_bytes());
                let _ = connection.flush();
            }
        }
    }
}
