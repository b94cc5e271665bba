//! A client attached to a container or exec. Decodes its input frames and buffers output frames in
//! a bounded queue.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SndBufForce;

use crate::shim_protocol::{self, stream};

/// Maximum bytes of queued output. Beyond this, the container's output is not read until the client
/// catches up.
const MAX_QUEUE_BYTES: usize = 256 << 10;
/// A client that reads none of its pending output for this long is disconnected. This bounds how
/// long it can block the container.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Size of a frame's kind byte and length.
const HEAD_BYTES: usize = 5;

/// A message from an attached client.
pub(super) enum Message {
    Input(Vec<u8>),
    CloseInput,
    Resize { columns: u16, rows: u16 },
    Detach,
}

pub(super) struct Client {
    connection: UnixStream,
    /// Bytes of `queue` that have been sent.
    sent: usize,
    queue: Vec<u8>,
    /// Bytes of an incomplete incoming frame.
    partial: Vec<u8>,
    /// Whether the client supplies stdin.
    pub(super) has_stdin: bool,
    /// Whether the client must receive all output. It is never disconnected for being slow.
    pub(super) is_lossless: bool,
    /// Whether the container is killed when this client disconnects.
    pub(super) is_owner: bool,
    /// When the pending output last made progress, or `None` if there is no such output.
    waits_since: Option<Instant>,
    gone: bool,
}

impl Client {
    pub(super) fn new(connection: UnixStream, has_stdin: bool) -> io::Result<Self> {
        connection.set_nonblocking(true)?;
        Ok(Self {
            connection,
            sent: 0,
            queue: Vec::new(),
            partial: Vec::new(),
            has_stdin,
            is_lossless: false,
            is_owner: false,
            waits_since: None,
            gone: false,
        })
    }

    pub(super) fn fd(&self) -> BorrowedFd<'_> {
        self.connection.as_fd()
    }

    pub(super) fn is_gone(&self) -> bool {
        self.gone
    }

    pub(super) fn has_output(&self) -> bool {
        self.sent < self.queue.len()
    }

    /// Returns whether the output queue is full.
    pub(super) fn is_full(&self) -> bool {
        self.queue.len() - self.sent >= MAX_QUEUE_BYTES
    }

    /// Returns the time left before the client counts as stalled.
    pub(super) fn time_until_stalled(&self, now: Instant) -> Duration {
        let waited = self.waits_since.map_or(Duration::ZERO, |since| now - since);
        STALL_TIMEOUT.saturating_sub(waited)
    }

    pub(super) fn send(&mut self, kind: u8, payload: &[u8]) {
        if !self.gone {
            self.queue.extend(shim_protocol::frame(kind, payload));
            self.flush();
        }
    }

    /// Writes as much queued output as the socket accepts without blocking.
    pub(super) fn flush(&mut self) {
        while self.has_output() && !self.gone {
            match self.connection.write(&self.queue[self.sent..]) {
                Ok(count) => {
                    self.sent += count;
                    self.waits_since = None;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => self.gone = true,
            }
        }
        if self.has_output() {
            self.waits_since.get_or_insert_with(Instant::now);
            // Discard the sent bytes in batches, because that moves the rest of the queue.
            if self.sent > MAX_QUEUE_BYTES / 4 {
                self.queue.drain(..self.sent);
                self.sent = 0;
            }
        } else {
            // Free the empty queue to keep the shim's memory use low.
            self.queue = Vec::new();
            self.sent = 0;
            self.waits_since = None;
        }
    }

    /// Enlarges the socket's send buffer so that the client can read `bytes` more after the shim
    /// exits.
    pub(super) fn grow_send_buffer(&mut self, bytes: usize) {
        // On failure, the shim waits for the client instead.
        let _ = setsockopt(&self.connection, SndBufForce, &(2 * (MAX_QUEUE_BYTES + bytes)));
        self.flush();
    }

    /// Disconnects the client if it has been stalled for too long.
    pub(super) fn disconnect_if_stalled(&mut self, now: Instant) {
        if !self.is_lossless && self.waits_since.is_some() && self.time_until_stalled(now).is_zero()
        {
            self.gone = true;
        }
    }

    /// Reads available input and returns the complete messages.
    pub(super) fn read(&mut self) -> Vec<Message> {
        let mut buffer = [0u8; 16 << 10];
        match self.connection.read(&mut buffer) {
            Ok(0) => self.gone = true,
            Ok(count) => self.partial.extend_from_slice(&buffer[..count]),
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(_) => self.gone = true,
        }

        let mut messages = Vec::new();
        while let Some(head) = self.partial.first_chunk::<HEAD_BYTES>().copied() {
            let Ok(length) = shim_protocol::payload_length(head) else {
                self.gone = true;
                break;
            };
            if self.partial.len() < HEAD_BYTES + length {
                break;
            }
            let payload: Vec<u8> =
                self.partial.drain(..HEAD_BYTES + length).skip(HEAD_BYTES).collect();
            match (head[0], &payload[..]) {
                (stream::INPUT, _) => messages.push(Message::Input(payload)),
                (stream::CLOSE_INPUT, _) => messages.push(Message::CloseInput),
                (stream::RESIZE, [a, b, c, d]) => messages.push(Message::Resize {
                    columns: u16::from_le_bytes([*a, *b]),
                    rows: u16::from_le_bytes([*c, *d]),
                }),
                (stream::DETACH, []) => {
                    messages.push(Message::Detach);
                    self.gone = true;
                }
                _ => self.gone = true,
            }
        }

        // Free the empty buffer to keep the shim's memory use low.
        if self.partial.is_empty() {
            self.partial = Vec::new();
        }
        messages
    }
}
