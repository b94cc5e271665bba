//! Formats log lines, and writes them with one system call per batch.
//!
//! On a terminal, a line keeps its colors but can neither move the cursor nor send commands.
//! Redirected output has the bytes that the container wrote.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

use serde::Serialize;
use shoal_docker::text::sanitize_json;
use shoal_proto::Timestamp;
use shoal_proto::api::log_batch::LogLine;
use shoal_proto::v1::{LogSource, LogStream};

use super::requests::{self, Formatted};
use crate::ui::{output, time};

/// Minimum length of a log entry that continues in the next entry. Lines are split at 1 MiB, or up
/// to 3 bytes earlier at a UTF-8 boundary.
const SPLIT_LINE_LEN: usize = (1 << 20) - 3;

/// How lines are shown.
#[derive(Debug, Default)]
pub(in crate::command) struct Layout {
    pub(in crate::command) is_json: bool,
    pub(in crate::command) has_timestamps: bool,
    /// The `--details` prefix by service name. A container's own log has an empty service name.
    pub(in crate::command) details: BTreeMap<String, String>,
}

/// The prefix that identifies the task of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskLabel {
    Hidden,
    Name,
    Id,
}

/// A line in the format `json`.
#[derive(Serialize)]
struct JsonLine<'a> {
    time: String,
    #[serde(flatten)]
    origin: Origin<'a>,
    node_id: &'a str,
    stream: &'static str,
    line: &'a str,
    partial: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<&'a String>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Origin<'a> {
    Task { service: &'a str, slot: u64, task_id: &'a str },
    Container { container_id: &'a str },
}

/// Buffers formatted lines until [`Self::flush`].
pub(in crate::command) struct Printer {
    layout: Layout,
    /// Whether stdout and stderr are terminals.
    is_terminal: [bool; 2],
    buffer: Vec<u8>,
    /// The stream that `buffer` is for.
    stream: LogStream,
    /// The label of the last task, and the ID of that task.
    label: (Vec<u8>, String),
    /// The stream whose last printed line has no newline yet, and whether its next entry continues
    /// that line.
    open: Option<(LogStream, bool)>,
    /// By service name, the unreported number of dropped requests and the time of the last count.
    dropped: BTreeMap<String, (u64, Timestamp)>,
}

impl Printer {
    pub(in crate::command) fn new(layout: Layout) -> Self {
        Self {
            layout,
            is_terminal: [io::stdout().is_terminal(), io::stderr().is_terminal()],
            buffer: Vec::new(),
            stream: LogStream::Stdout,
            label: Default::default(),
            open: None,
            dropped: BTreeMap::new(),
        }
    }

    /// Prints a line of a container. With `can_join`, it rejoins lines that span several entries.
    /// An unterminated line gets a newline only if unrelated output follows it.
    pub(in crate::command) fn container_line(
        &mut self,
        line: LogLine<'_>,
        can_join: bool,
    ) -> io::Result<()> {
        if self.layout.is_json {
            return self.json(line, Origin::Container { container_id: &line.source.task_id });
        }

        let stream = line.source.stream();
        let open = self.open.take();
        if open != Some((stream, true)) {
            if open.is_some() {
                self.buffer.push(b'\n');
            }
            self.switch_to(stream)?;
            self.push_prefix(line);
        }

        self.push_text(line.text);
        if line.source.partial {
            self.open = Some((stream, can_join && line.text.len() >= SPLIT_LINE_LEN));
        } else {
            self.buffer.push(b'\n');
        }
        Ok(())
    }

    /// Prints a line of a task.
    pub(super) fn task_line(
        &mut self,
        line: LogLine<'_>,
        label: TaskLabel,
        has_color: bool,
    ) -> io::Result<()> {
        let source = line.source;
        if self.layout.is_json {
            let LogSource { service_name, slot, task_id, .. } = source;
            return self.json(line, Origin::Task { service: service_name, slot: *slot, task_id });
        }

        self.switch_to(source.stream())?;
        if label != TaskLabel::Hidden && self.label.1 != source.task_id {
            self.label = (task_label(source, label, has_color).into(), source.task_id.clone());
        }
        // Prefix every line, so that a node cannot forge another task's output with embedded
        // newlines. Checking for them is much faster than splitting.
        let has_newline = line.text.contains(&b'\n');
        let limit = if has_newline { usize::MAX } else { 1 };
        for text in line.text.splitn(limit, |byte| *byte == b'\n') {
            self.buffer.extend_from_slice(&self.label.0);
            self.push_prefix(line);
            self.push_text(text);
            self.buffer.push(b'\n');
        }
        Ok(())
    }

    /// Prints a line of a request log.
    pub(super) fn request_line(
        &mut self,
        line: LogLine<'_>,
        label: TaskLabel,
        has_color: bool,
    ) -> io::Result<()> {
        let formatted = if self.layout.is_json {
            requests::json(line)?
        } else {
            requests::text(line, label, has_color)
        };
        match formatted {
            Formatted::Output(text) => writeln!(self.buffer, "{text}"),
            Formatted::Note(text) => self.note(&text),
            Formatted::Dropped(count) => {
                let total = self.dropped.entry(line.source.service_name.clone()).or_default();
                *total = (total.0.saturating_add(count), line.timestamp());
                Ok(())
            }
        }
    }

    /// Returns a note for each service about the requests dropped since the last call. A flood
    /// leaves a count every ten seconds, which would bury the selected requests.
    pub(super) fn take_drop_notes(&mut self) -> Vec<String> {
        let describe = |(service, (count, at)): (String, (u64, Timestamp))| {
            let at = time::rfc3339_fixed(&at);
            format!("{service}: {count} more requests were not logged, the last before {at}")
        };
        std::mem::take(&mut self.dropped).into_iter().map(describe).collect()
    }

    /// Writes the buffered lines to the stream that the container wrote them to.
    pub(in crate::command) fn flush(&mut self) -> io::Result<()> {
        match self.stream {
            LogStream::Stdout => {
                io::stdout().write_all(&self.buffer)?;
                io::stdout().flush()?;
            }
            LogStream::Stderr => io::stderr().write_all(&self.buffer)?,
        }
        self.buffer.clear();
        Ok(())
    }

    /// Prints a notice after the buffered lines.
    pub(in crate::command) fn note(&mut self, text: &str) -> io::Result<()> {
        self.flush()?;
        output::note(text);
        Ok(())
    }

    fn switch_to(&mut self, stream: LogStream) -> io::Result<()> {
        if stream != self.stream {
            self.flush()?;
            self.stream = stream;
        }
        Ok(())
    }

    fn push_prefix(&mut self, line: LogLine<'_>) {
        if self.layout.has_timestamps {
            self.buffer.extend_from_slice(time::rfc3339_fixed(&line.timestamp()).as_bytes());
            self.buffer.push(b' ');
        }
        if let Some(details) = self.layout.details.get(&line.source.service_name) {
            self.buffer.extend_from_slice(details.as_bytes());
            self.buffer.push(b' ');
        }
    }

    fn push_text(&mut self, text: &[u8]) {
        if self.is_terminal[self.stream as usize] {
            self.buffer.extend_from_slice(for_terminal(text).as_bytes());
        } else {
            self.buffer.extend_from_slice(text);
        }
    }

    /// Prints a line of either stream to stdout, as a JSON object.
    fn json(&mut self, line: LogLine<'_>, origin: Origin<'_>) -> io::Result<()> {
        let source = line.source;
        let object = serde_json::to_string(&JsonLine {
            time: time::rfc3339_fixed(&line.timestamp()),
            origin,
            node_id: &source.node_id,
            stream: if source.stream() == LogStream::Stderr { "stderr" } else { "stdout" },
            line: &String::from_utf8_lossy(line.text),
            partial: source.partial,
            details: self.layout.details.get(&source.service_name),
        })?;
        writeln!(self.buffer, "{}", sanitize_json(&object))
    }
}

pub(super) fn task_label(source: &LogSource, label: TaskLabel, has_color: bool) -> String {
    let name = match label {
        TaskLabel::Id => output::sanitize(&source.task_id),
        _ => output::sanitize(source.log_name()),
    };
    if has_color {
        // Pick one of six colors by slot.
        format!("\x1b[{}m{name} |\x1b[0m ", 31 + source.slot % 6)
    } else {
        format!("{name} | ")
    }
}

/// Escapes the control characters of a line, except for tabs and colors (SGR, ECMA-48 section
/// 8.3.117). The colors end with the line.
fn for_terminal(line: &[u8]) -> String {
    // The lines of a container with a terminal end in a carriage return.
    let line = String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line));
    let escape = |text: &str| Vec::from_iter(text.split('\t').map(output::sanitize)).join("\t");

    let mut parts = line.split('\x1b');
    let mut shown = escape(parts.next().unwrap_or_default());
    let mut is_colored = false;
    for part in parts {
        let is_parameter = |letter: char| letter.is_ascii_digit() || matches!(letter, ';' | ':');
        let parameters = part.strip_prefix('[');
        let is_color =
            parameters.is_some_and(|rest| rest.trim_start_matches(is_parameter).starts_with('m'));
        is_colored |= is_color;
        shown += if is_color { "\x1b" } else { "\\u{1b}" };
        shown += &escape(part);
    }
    if is_colored {
        shown += "\x1b[0m";
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printer(layout: Layout) -> Printer {
        Printer { is_terminal: [false; 2], ..Printer::new(layout) }
    }

    fn source() -> LogSource {
        LogSource {
            task_id: "t".to_owned(),
            service_name: "web".to_owned(),
            slot: 2,
            node_id: "n".to_owned(),
            ..LogSource::default()
        }
    }

    #[test]
    fn terminal_gets_colors_and_no_other_commands() {
        for (line, shown) in [
            ("a\tb\r", "a\tb"),
            ("\x1b[1;31mred", "\x1b[1;31mred\x1b[0m"),
            ("\x1b[2Jclear", "\\u{1b}[2Jclear"),
            ("\x1b]52;c;eA==\x07", "\\u{1b}]52;c;eA==\\u{7}"),
            ("a\rweb.1 | forged", "a\\rweb.1 | forged"),
        ] {
            assert_eq!(for_terminal(line.as_bytes()), shown);
        }
    }

    #[test]
    fn every_line_of_a_task_has_its_label() {
        let mut printer = printer(Layout::default());
        let line = LogLine { source: &source(), time: 0, text: b"a\nb" };
        printer.task_line(line, TaskLabel::Name, false).unwrap();
        assert_eq!(printer.buffer, b"web.2 | a\nweb.2 | b\n");
    }

    #[test]
    fn counts_of_dropped_requests_are_added_up() {
        let mut printer = printer(Layout::default());
        for time in [1, 2] {
            let line = LogLine { source: &source(), time, text: br#"{"dropped":5}"# };
            printer.request_line(line, TaskLabel::Name, false).unwrap();
        }
        assert_eq!(
            printer.take_drop_notes(),
            [
                "web: 10 more requests were not logged, the last before 1970-01-01T00:00:00.000000002Z"
            ]
        );
        assert!(printer.take_drop_notes().is_empty());
    }

    #[test]
    fn json_has_one_object_per_line_of_either_stream() {
        let mut printer = printer(Layout { is_json: true, ..Layout::default() });
        let source = LogSource { stream: LogStream::Stderr.into(), ..source() };
        let line = LogLine { source: &source, time: 1_500_000_000, text: b"\"a\"\x1b\xff" };
        printer.task_line(line, TaskLabel::Name, true).unwrap();

        let expected = serde_json::json!({
            "time": "1970-01-01T00:00:01.500000000Z",
            "service": "web",
            "slot": 2,
            "task_id": "t",
            "node_id": "n",
            "stream": "stderr",
            "line": "\"a\"\u{1b}\u{fffd}",
            "partial": false,
        });
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&printer.buffer).unwrap(), expected);
    }
}
