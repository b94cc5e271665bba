//! Relays a process's standard streams to its log and to attached clients. Neither the log nor a
//! passive client can block the process for long (see `attached_client`).

use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout};

use super::attached_client::{Client, Message};
use super::exec_children::Children;
use crate::exit::ExitStatus;
use crate::log::sink::Sink;
use crate::log::writer::Stream;
use crate::shim_protocol::stream;
use crate::sys::{self, Process};

/// Maximum bytes of buffered input. Beyond this, clients are no longer read (backpressure).
const INPUT_LIMIT: usize = 256 << 10;
/// Maximum bytes drained from the pipes after the process exits. Other processes that share the
/// pipes could write forever.
const DRAIN_LIMIT: usize = 4 << 20;
/// Poll interval in milliseconds while the log is full and held by a reader.
const LOG_POLL_INTERVAL_MS: u8 = 10;
/// Timeout for delivering the final output to clients.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// The shim's ends of a process's standard streams.
pub(super) struct Streams {
    /// Stdout and stderr. A terminal uses only the first.
    pub(super) output: [Option<OwnedFd>; 2],
    pub(super) input: Option<OwnedFd>,
    pub(super) is_terminal: bool,
    /// The PTY slave, kept open so that the master does not see a hangup whenever the process
    /// closes it. Init systems do that between writes to /dev/console.
    pub(super) peer: Option<OwnedFd>,
}

pub(super) struct Relay {
    streams: Streams,
    /// Input from clients that has not been written to the process yet.
    pending: Vec<u8>,
    /// Whether to close stdin once `pending` has been written.
    close_input: bool,
    /// Whether stdin closes when the first client that supplies input closes it or disconnects.
    pub(super) input_once: bool,
    /// The process, if it is tied to its client as an exec is. It blocks on a slow client and is
    /// hung up when the client disconnects.
    pub(super) follows_client: Option<Process>,
    /// Set if that process's children must be hung up before it.
    pub(super) children: Option<Children>,
    /// Whether a client that owns the container has disconnected.
    pub(super) has_lost_owner: bool,
    clients: Vec<Client>,
    sink: Option<Sink>,
}

/// Identifies a descriptor in the poll set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Token {
    Listener,
    Signals,
    Output(usize),
    Input,
    Client(usize),
    Request(usize),
}

impl Relay {
    pub(super) fn new(streams: Streams, sink: Option<Sink>) -> nix::Result<Self> {
        for fd in streams.output.iter().chain([&streams.input]).flatten() {
            fcntl(fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        Ok(Self {
            streams,
            pending: Vec::new(),
            close_input: false,
            input_once: false,
            follows_client: None,
            children: None,
            has_lost_owner: false,
            clients: Vec::new(),
            sink,
        })
    }

    pub(super) fn attach(&mut self, client: Client) {
        self.clients.push(client);
    }

    /// Sets the PTY master of the terminal that the process has opened.
    pub(super) fn set_terminal(&mut self, terminal: OwnedFd) -> nix::Result<()> {
        fcntl(&terminal, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let input = terminal.try_clone().map_err(|_| Errno::EMFILE)?;
        let peer = sys::open_terminal_peer(terminal.as_fd());
        self.streams.peer =
            Some(peer.map_err(|error| Errno::try_from(error).unwrap_or(Errno::EIO))?);
        self.streams.input = Some(input);
        self.streams.output[0] = Some(terminal);
        Ok(())
    }

    /// Resizes the terminal, if there is one.
    pub(super) fn resize(&self, columns: u16, rows: u16) {
        if self.streams.is_terminal
            && let Some(terminal) = &self.streams.output[0]
        {
            // Ignore errors: the terminal may have been closed.
            let _ = sys::set_window_size(terminal.as_fd(), columns, rows);
        }
    }

    /// Adds the relay's descriptors to the poll set and returns the poll timeout.
    pub(super) fn register<'a>(
        &'a self,
        fds: &mut Vec<PollFd<'a>>,
        tokens: &mut Vec<Token>,
    ) -> PollTimeout {
        let mut add = |fd, flags, token| {
            fds.push(PollFd::new(fd, flags));
            tokens.push(token);
        };

        let log_is_full = self.sink.as_ref().is_some_and(Sink::is_blocked);
        let held_back = log_is_full || self.clients.iter().any(Client::is_full);
        for (index, output) in self.streams.output.iter().enumerate() {
            if let Some(output) = output
                && !held_back
            {
                add(output.as_fd(), PollFlags::POLLIN, Token::Output(index));
            }
        }

        if let Some(input) = &self.streams.input
            && !self.pending.is_empty()
        {
            add(input.as_fd(), PollFlags::POLLOUT, Token::Input);
        }

        for (index, client) in self.clients.iter().enumerate() {
            let mut flags = PollFlags::empty();
            if self.pending.len() < INPUT_LIMIT {
                flags |= PollFlags::POLLIN;
            }
            if client.has_output() {
                flags |= PollFlags::POLLOUT;
            }
            add(client.fd(), flags, Token::Client(index));
        }

        if log_is_full {
            return PollTimeout::from(LOG_POLL_INTERVAL_MS);
        }
        self.stall_timeout()
    }

    /// Returns the time until the first slow client must be disconnected.
    fn stall_timeout(&self) -> PollTimeout {
        if self.follows_client.is_some() {
            return PollTimeout::NONE;
        }

        let now = Instant::now();
        let waiting =
            self.clients.iter().filter(|client| client.has_output() && !client.is_lossless);
        waiting.map(|client| client.time_until_stalled(now)).min().map_or(
            PollTimeout::NONE,
            |timeout| {
                PollTimeout::try_from(timeout + Duration::from_millis(1))
                    .unwrap_or(PollTimeout::MAX)
            },
        )
    }

    /// Handles the descriptors that `poll` reported as ready.
    pub(super) fn handle(&mut self, ready: &[(Token, PollFlags)]) {
        if let Some(sink) = &mut self.sink {
            sink.try_unblock();
        }

        for (token, flags) in ready {
            match *token {
                Token::Output(index) => {
                    self.relay_output(index);
                }
                Token::Input => self.write_input(),
                Token::Client(index) => {
                    if flags.contains(PollFlags::POLLOUT) {
                        self.clients[index].flush();
                    }
                    if flags.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR)
                    {
                        let messages = self.clients[index].read();
                        messages.into_iter().for_each(|message| self.handle_message(message));
                    }
                }
                Token::Listener | Token::Signals | Token::Request(_) => {}
            }
        }

        let now = Instant::now();
        let mut input_ended = false;
        let mut has_client_left = false;
        self.clients.retain_mut(|client| {
            if self.follows_client.is_none() {
                client.disconnect_if_stalled(now);
            }
            has_client_left |= client.is_gone();
            self.has_lost_owner |= client.is_gone() && client.is_owner;
            input_ended |= client.is_gone() && client.has_stdin;
            !client.is_gone()
        });

        if input_ended && self.input_once {
            self.close_input = true;
        }
        if has_client_left && let Some(process) = self.follows_client.take() {
            self.hang_up(&process);
        }
        self.write_input();
    }

    /// Hangs up the process as if its terminal had closed.
    fn hang_up(&mut self, process: &Process) {
        if self.streams.is_terminal {
            // The kernel sends the signals when the last master descriptor is closed.
            self.streams.input = None;
            self.streams.output = [None, None];
            return;
        }
        if let Some(children) = &self.children {
            children.hang_up(process);
        }
        for signal in [libc::SIGHUP, libc::SIGCONT] {
            // The process may have just exited. Like the kernel, also send SIGCONT in case it is
            // stopped.
            let _ = process.signal_group(signal);
        }
    }

    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Input(bytes) if self.streams.input.is_some() => self.pending.extend(bytes),
            // Stdin is closed, so discard the input.
            Message::Input(_) => {}
            Message::CloseInput => self.close_input |= self.input_once,
            Message::Resize { columns, rows } => self.resize(columns, rows),
            Message::Detach => self.follows_client = None,
        }
    }

    fn write_input(&mut self) {
        let Some(input) = &self.streams.input else {
            self.pending = Vec::new();
            return;
        };

        let mut written = 0;
        while written < self.pending.len() {
            match nix::unistd::write(input, &self.pending[written..]) {
                Ok(count) => written += count,
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => break,
                Err(_) => {
                    // The process has closed its stdin.
                    self.pending = Vec::new();
                    self.streams.input = None;
                    return;
                }
            }
        }

        self.pending.drain(..written);
        if self.pending.is_empty() {
            // Free the buffer's memory.
            self.pending = Vec::new();
            // A terminal's input cannot be closed separately.
            if self.close_input && !self.streams.is_terminal {
                self.streams.input = None;
            }
        }
    }

    /// Passes output to the log and the clients, and returns the number of bytes. Performs a single
    /// read, so that heavy output cannot starve other events.
    fn relay_output(&mut self, index: usize) -> usize {
        let stream = if index == 0 { Stream::Stdout } else { Stream::Stderr };
        let Some(output) = &self.streams.output[index] else { return 0 };

        let mut buffer = [0u8; 16 << 10];
        match nix::unistd::read(output, &mut buffer) {
            Ok(count @ 1..) => {
                let bytes = &buffer[..count];
                if let Some(sink) = &mut self.sink {
                    sink.write(stream, bytes);
                }
                let kind = if index == 0 { stream::STDOUT } else { stream::STDERR };
                self.clients.iter_mut().for_each(|client| client.send(kind, bytes));
                count
            }
            Err(Errno::EAGAIN | Errno::EINTR) => 0,
            // A PTY master returns `EIO` once the slave is fully closed.
            Ok(_) | Err(_) => {
                if let Some(sink) = &mut self.sink {
                    sink.flush_partial(stream);
                }
                self.streams.output[index] = None;
                0
            }
        }
    }

    /// Drains the output of the exited process and sends its exit status to the clients.
    pub(super) fn finish(&mut self, exit: &ExitStatus) {
        // Enlarge the client buffers so that a slow reader does not delay the exit notification.
        self.clients.iter_mut().for_each(|client| client.grow_send_buffer(DRAIN_LIMIT));
        let mut drained = 0;
        for index in 0..2 {
            while drained < DRAIN_LIMIT {
                self.wait_for_capacity();
                match self.relay_output(index) {
                    0 => break,
                    count => drained += count,
                }
            }
        }

        if let Some(sink) = &mut self.sink {
            sink.flush_partial(Stream::Stdout);
            sink.flush_partial(Stream::Stderr);
        }
        let record = exit.encode();
        self.clients.iter_mut().for_each(|client| client.send(stream::EXIT, record.as_bytes()));
        self.wait_until(|client| !client.has_output());
    }

    fn wait_for_capacity(&mut self) {
        if self.clients.iter().any(Client::is_full) {
            self.wait_until(|client| !client.is_full());
        }
    }

    /// Flushes clients until each satisfies `done` or disconnects, or the flush timeout expires.
    fn wait_until(&mut self, done: impl Fn(&Client) -> bool) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        loop {
            // The client of a tied process never times out.
            let remaining = match self.follows_client {
                Some(_) => FLUSH_TIMEOUT,
                None => deadline.saturating_duration_since(Instant::now()),
            };
            let remaining_ms = remaining.as_millis();
            if remaining_ms == 0 {
                return;
            }
            self.clients.retain(|client| !client.is_gone());
            if self.clients.iter().all(&done) {
                return;
            }

            let waiting = self.clients.iter().filter(|client| !done(client));
            let mut fds: Vec<PollFd<'_>> =
                waiting.map(|client| PollFd::new(client.fd(), PollFlags::POLLOUT)).collect();
            let timeout = PollTimeout::try_from(remaining_ms.min(1000)).unwrap_or(PollTimeout::MAX);
            // On `EINTR`, the loop checks again.
            let _ = nix::poll::poll(&mut fds, timeout);
            drop(fds);
            self.clients.iter_mut().for_each(Client::flush);
        }
    }
}
