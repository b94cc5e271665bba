//! The agent's side of a container process's standard streams.

use std::io;
use std::os::unix::net::UnixStream as StdStream;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use crate::exit::ExitStatus;
use crate::shim_protocol::{self, stream};

/// An event received from a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsoleEvent {
    /// Data from standard output, or all output if the process has a terminal.
    Stdout(Vec<u8>),
    /// Data from standard error.
    Stderr(Vec<u8>),
    /// The process exited. This is the last event.
    Exited(ExitStatus),
}

/// A message sent to a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsoleInput {
    /// Data for standard input.
    Data(Vec<u8>),
    /// Closes standard input, if it is configured to close with the attached client.
    Close,
    /// Resizes the terminal.
    Resize {
        /// The width in characters.
        columns: u16,
        /// The height in lines.
        rows: u16,
    },
    /// Lets an exec keep running without its client. Disconnecting without this message causes a
    /// hangup.
    Detach,
}

/// Receives a process's output and exit status.
pub struct ConsoleReader(OwnedReadHalf);

/// Sends input to a process.
pub struct ConsoleWriter(OwnedWriteHalf);

pub(crate) fn split(connection: StdStream) -> io::Result<(ConsoleReader, ConsoleWriter)> {
    connection.set_read_timeout(None)?;
    connection.set_nonblocking(true)?;
    let (read, write) = tokio::net::UnixStream::from_std(connection)?.into_split();
    Ok((ConsoleReader(read), ConsoleWriter(write)))
}

impl ConsoleReader {
    /// Returns the next event, or `None` at the end of the connection. If no exit was received, the
    /// shim was killed or dropped this reader for being too slow.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks during an event or the event is malformed.
    pub async fn next(&mut self) -> io::Result<Option<ConsoleEvent>> {
        let mut head = [0; 5];
        match self.0.read_exact(&mut head).await {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            Err(error) => return Err(error),
        }
        let mut payload = vec![0; shim_protocol::payload_length(head)?];
        self.0.read_exact(&mut payload).await?;
        match head[0] {
            stream::STDOUT => Ok(Some(ConsoleEvent::Stdout(payload))),
            stream::STDERR => Ok(Some(ConsoleEvent::Stderr(payload))),
            stream::EXIT => {
                let exit = ExitStatus::decode(&String::from_utf8_lossy(&payload));
                let exit = exit.ok_or(io::ErrorKind::InvalidData)?;
                Ok(Some(ConsoleEvent::Exited(exit)))
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

impl ConsoleWriter {
    /// Sends `input`, waiting if the socket buffer is full.
    ///
    /// # Errors
    ///
    /// Fails if the connection is closed.
    pub async fn send(&mut self, input: &ConsoleInput) -> io::Result<()> {
        match input {
            ConsoleInput::Data(bytes) => {
                for chunk in bytes.chunks(64 << 10) {
                    self.0.write_all(&shim_protocol::frame(stream::INPUT, chunk)).await?;
                }
                Ok(())
            }
            ConsoleInput::Close => {
                self.0.write_all(&shim_protocol::frame(stream::CLOSE_INPUT, &[])).await
            }
            ConsoleInput::Resize { columns, rows } => {
                let [a, b] = columns.to_le_bytes();
                let [c, d] = rows.to_le_bytes();
                self.0.write_all(&shim_protocol::frame(stream::RESIZE, &[a, b, c, d])).await
            }
            ConsoleInput::Detach => {
                self.0.write_all(&shim_protocol::frame(stream::DETACH, &[])).await
            }
        }
    }
}
