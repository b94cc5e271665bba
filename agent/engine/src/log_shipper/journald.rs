//! The `journald` driver: one datagram per entry (systemd, "Native Journal Protocol"), with the field
//! names of Docker's driver.

use std::collections::BTreeMap;
use std::io::{self, Write};

use jiff::Timestamp;
use shoal_proto::spec::log::{Address, Scheme, TagContext};

use super::LogSource;
use super::collector::{Batch, Format, Line};

pub(crate) const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";
/// Maximum size of an entry in bytes. A datagram must fit into the socket's default send buffer.
const MAX_ENTRY_BYTES: usize = 200 << 10;
/// Length of the ID in `CONTAINER_ID`.
const SHORT_ID_LEN: usize = 12;

pub(super) fn address() -> Address {
    Address { scheme: Scheme::Unix, host: JOURNAL_SOCKET.to_owned(), port: 0 }
}

/// Returns the fields of a container's entries. `extra` cannot replace those that identify it.
pub(super) fn fields(
    container: &TagContext,
    tag: &str,
    extra: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let standard = [
        ("CONTAINER_ID", container.id.get(..SHORT_ID_LEN).unwrap_or(&container.id)),
        ("CONTAINER_ID_FULL", &container.id),
        ("CONTAINER_NAME", &container.name),
        ("CONTAINER_TAG", tag),
        ("SYSLOG_IDENTIFIER", tag),
        ("IMAGE_NAME", &container.image),
    ];
    let extra = extra.into_iter().map(|(name, value)| (field_name(&name), value));
    let mut fields: BTreeMap<_, _> = extra.filter(|(name, _)| !name.is_empty()).collect();
    fields.extend(standard.map(|(name, value)| (name.to_owned(), value.to_owned())));
    fields
}

/// Converts a name to uppercase letters, digits and `_`, with no leading `_`
/// (systemd.journal-fields(7)).
fn field_name(text: &str) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    text.chars().map(letter).collect::<String>().trim_start_matches('_').to_owned()
}

pub(super) struct Journal {
    /// The `NAME=value` lines that every entry has.
    fields: String,
}

impl Journal {
    pub(super) fn new(source: &LogSource) -> Self {
        // A newline would start another field.
        let line =
            |(name, value): (&String, &String)| format!("{name}={}\n", value.replace('\n', " "));
        Self { fields: source.fields.iter().map(line).collect() }
    }
}

impl Format for Journal {
    fn max_line(&self) -> usize {
        128 << 10
    }

    fn encode(&mut self, line: &Line<'_>, batch: &mut Batch) -> io::Result<()> {
        if line.text.is_empty() {
            return Ok(());
        }
        if self.fields.len() + line.text.len() > MAX_ENTRY_BYTES {
            batch.oversized += 1;
            return Ok(());
        }

        // The journal dates an entry by its arrival, which is late after an outage.
        let written = Timestamp::UNIX_EPOCH.checked_add(line.time).unwrap_or_default();
        let out = &mut batch.bytes;
        write!(out, "{}SYSLOG_TIMESTAMP={written}\nPRIORITY={}\n", self.fields, line.severity())?;
        // With its length in front, the message may contain any byte.
        out.extend(b"MESSAGE\n");
        out.extend((line.text.len() as u64).to_le_bytes());
        writeln!(out, "{}", line.text)?;
        batch.end_message();
        Ok(())
    }
}
