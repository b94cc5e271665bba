//! The `syslog` driver's formats: RFC 3164, RFC 5424, and by default that of syslog(3).

use std::io::{self, Write};
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use shoal_proto::spec::log::{LogConfigError, Scheme, syslog_facility};

use super::LogSource;
use super::collector::{Batch, Format, Line};

/// Maximum length of a tag in characters, which keeps every message within a datagram.
const MAX_TAG_LEN: usize = 512;

pub(super) struct Syslog {
    facility: usize,
    /// The `strftime` format of the version and the timestamp.
    time_format: &'static str,
    zone: TimeZone,
    /// The text between the timestamp and the message.
    origin: String,
    /// Whether each message is preceded by its length (RFC 5425, section 4.3).
    is_counted: bool,
    /// The previous header, with its time and severity. Lines that were written together share it.
    header: (Duration, usize, String),
}

impl Syslog {
    pub(super) fn new(source: &LogSource, scheme: Scheme) -> Result<Self, LogConfigError> {
        let facility = source.options.get("syslog-facility").map_or("daemon", String::as_str);
        let tag: String = source.tag.chars().take(MAX_TAG_LEN).collect();
        // A newline would forge a message, and a space would shift the header's fields.
        let tag = tag.replace(char::is_whitespace, "_");

        let host = &source.node;
        let pid = std::process::id();
        let format = source.option("syslog-format");
        let (time_format, origin) = match format {
            "rfc5424" => ("1 %FT%T%:z", format!("{host} {tag} {pid} {tag} -")),
            "rfc5424micro" => ("1 %FT%T%.6f%:z", format!("{host} {tag} {pid} {tag} -")),
            "rfc3164" => ("%b %e %T", format!("{host} {tag}[{pid}]:")),
            _ => ("%b %e %T", format!("{tag}[{pid}]:")),
        };
        let zone = std::fs::read("/etc/localtime").unwrap_or_default();
        Ok(Self {
            facility: syslog_facility(facility)?,
            time_format,
            zone: TimeZone::tzif("local", &zone).unwrap_or(TimeZone::UTC),
            origin,
            is_counted: scheme == Scheme::Tls && format.starts_with("rfc5424"),
            header: Default::default(),
        })
    }
}

impl Format for Syslog {
    fn encode(&mut self, line: &Line<'_>, batch: &mut Batch) -> io::Result<()> {
        if line.text.is_empty() {
            return Ok(());
        }
        let (time, severity, header) = &mut self.header;
        if (*time, *severity) != (line.time, line.severity()) {
            (*time, *severity) = (line.time, line.severity());
            let stamp = Timestamp::UNIX_EPOCH.checked_add(line.time).unwrap_or_default();
            let stamp = stamp.to_zoned(self.zone.clone());
            let priority = self.facility * 8 + *severity;
            *header = format!("<{priority}>{} {} ", stamp.strftime(self.time_format), self.origin);
        }
        if self.is_counted {
            write!(batch.bytes, "{} ", header.len() + line.text.len() + 1)?;
        }
        writeln!(batch.bytes, "{header}{}", line.text)?;
        batch.end_message();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(format: &str, scheme: Scheme) -> String {
        let options = [("syslog-format".to_owned(), format.to_owned())].into();
        let (node, tag) = ("n1".to_owned(), "a\nb".to_owned());
        let source = LogSource { options, node, tag, ..LogSource::default() };
        let mut syslog = Syslog { zone: TimeZone::UTC, ..Syslog::new(&source, scheme).unwrap() };
        let mut batch = Batch::default();
        let line = Line { time: Duration::from_millis(1500), is_stderr: true, text: "hi" };
        syslog.encode(&line, &mut batch).unwrap();
        String::from_utf8(batch.bytes).unwrap()
    }

    #[test]
    fn formats_and_frames_messages() {
        let pid = std::process::id();
        assert_eq!(encode("", Scheme::Tls), format!("<27>Jan  1 00:00:01 a_b[{pid}]: hi\n"));
        let message = format!("<27>1 1970-01-01T00:00:01.500000+00:00 n1 a_b {pid} a_b - hi\n");
        assert_eq!(encode("rfc5424micro", Scheme::Tcp), message);
        assert_eq!(encode("rfc5424micro", Scheme::Tls), format!("{} {message}", message.len()));
    }
}
