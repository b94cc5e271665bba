//! Writes container output to the log file and the journal.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::SystemTime;

use super::lines::Lines;
use super::time;
use super::writer::{Stream, Writer};

const JOURNAL: &str = "/run/systemd/journal/socket";

/// The destinations selected by a container's log driver (`docker run --log-driver`).
pub(crate) struct Sink {
    /// The file that `logs` reads, or `None` with the `none` driver.
    file: Option<Writer>,
    journal: Option<Journal>,
    /// The line splitters for stdout and stderr.
    lines: [Lines; 2],
}

impl Sink {
    /// Opens the sink. `journal` holds the `NAME=value` lines added to each journal entry. If it is
    /// empty, the journal is not used.
    pub(crate) fn open(
        file: &Path,
        max_size: u64,
        max_files: u32,
        journal: &str,
    ) -> io::Result<Self> {
        let writer = match file.as_os_str().is_empty() {
            true => None,
            false => Some(Writer::open(file, max_size, max_files)?),
        };
        let journal = match journal {
            "" => None,
            fields => Some(Journal::open(fields)?),
        };
        Ok(Self { file: writer, journal, lines: Default::default() })
    }

    pub(crate) fn write(&mut self, stream: Stream, bytes: &[u8]) {
        let Self { file, journal, lines } = self;
        lines[stream as usize].add(bytes, line_writer(file, journal, stream));
    }

    /// Writes the unterminated last line of a stream.
    pub(crate) fn flush_partial(&mut self, stream: Stream) {
        let Self { file, journal, lines } = self;
        lines[stream as usize].flush(line_writer(file, journal, stream));
    }

    /// Returns whether the caller should stop reading output. See [`Writer::is_blocked`].
    pub(crate) fn is_blocked(&self) -> bool {
        self.file.as_ref().is_some_and(Writer::is_blocked)
    }

    pub(crate) fn try_unblock(&mut self) {
        if let Some(file) = &mut self.file {
            file.try_unblock();
        }
    }
}

fn line_writer<'a>(
    file: &'a mut Option<Writer>,
    journal: &'a mut Option<Journal>,
    stream: Stream,
) -> impl FnMut(&[u8]) + 'a {
    let now = time::format(SystemTime::now());
    move |line| {
        if let Some(file) = file {
            file.append(stream, line, &now);
        }
        if let Some(journal) = journal {
            journal.send(stream, line);
        }
    }
}

/// A journald client that sends one datagram per entry. Fields are `NAME=value` lines, or
/// length-prefixed if they may contain newlines (systemd, "Native Journal Protocol").
struct Journal {
    socket: UnixDatagram,
    fields: Vec<u8>,
}

/// Maximum message size in bytes. Longer lines are split, because datagrams are limited to about
/// 200 KiB.
const MAX_ENTRY: usize = 128 << 10;

impl Journal {
    fn open(fields: &str) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(JOURNAL)?;
        socket.set_nonblocking(true)?;
        let mut bytes = fields.trim_end().as_bytes().to_vec();
        bytes.push(b'\n');
        Ok(Self { socket, fields: bytes })
    }

    fn send(&mut self, stream: Stream, line: &[u8]) {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        line.chunks(MAX_ENTRY).for_each(|chunk| self.send_entry(stream, chunk));
    }

    fn send_entry(&mut self, stream: Stream, line: &[u8]) {
        // The syslog priorities `err` and `info`.
        let priority = if stream == Stream::Stderr { 3 } else { 6 };
        let mut entry = self.fields.clone();
        entry.extend_from_slice(format!("PRIORITY={priority}\nMESSAGE\n").as_bytes());
        entry.extend_from_slice(&(line.len() as u64).to_le_bytes());
        entry.extend_from_slice(line);
        entry.push(b'\n');
        // A full or stopped journal must not block the container. The entry is still in the log
        // file.
        let _ = self.socket.send(&entry);
    }
}
