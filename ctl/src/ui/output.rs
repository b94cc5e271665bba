//! Terminal output for all commands.
//!
//! Names, commands and error messages can come from untrusted containers and images, so control
//! characters are escaped to prevent terminal injection and forged lines. Raw streams (`logs`,
//! `exec`, `cp -`) and the meaning of JSON are unchanged.

#![allow(clippy::print_stderr)]

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;

use prost::{Message, Name};
use serde_json::Value;
use shoal_docker::text::sanitize_json;
use shoal_lock::Mutex;
use shoal_proto::StatusExt as _;
use shoal_proto::api::json;
use shoal_proto::api::unknown_fields;
use shoal_proto::spec::volume;
use shoal_rpc::auth::METHOD_DETAIL;

/// Prints a sanitized line to stdout.
pub(crate) fn line(text: impl Display) -> anyhow::Result<()> {
    Ok(writeln!(io::stdout(), "{}", sanitize(text))?)
}

/// Prints a sanitized line to stdout. On a terminal, it has the color with the given SGR code.
pub(crate) fn colored_line(color: u8, text: impl Display) -> anyhow::Result<()> {
    match io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none() {
        true => Ok(writeln!(io::stdout(), "\x1b[{color}m{}\x1b[0m", sanitize(text))?),
        false => line(text),
    }
}

/// Prints `--format` output to stdout, sanitizing it only if stdout is a terminal.
pub(crate) fn raw_line(text: impl Display) -> anyhow::Result<()> {
    let text = text.to_string();
    match io::stdout().is_terminal() {
        true => text.split('\n').try_for_each(lines_or_empty),
        false => Ok(writeln!(io::stdout(), "{text}")?),
    }
}

/// Prints like [`lines`], which would print nothing for an empty string instead of a blank line.
fn lines_or_empty(text: &str) -> anyhow::Result<()> {
    if text.is_empty() { line("") } else { lines(text) }
}

/// Prints sanitized text to stdout, preserving newlines and tabs.
pub(crate) fn lines(text: &str) -> anyhow::Result<()> {
    for line in text.lines() {
        let parts: Vec<String> = line.split('\t').map(sanitize).collect();
        writeln!(io::stdout(), "{}", parts.join("\t"))?;
    }
    Ok(())
}

/// Escapes control characters in Rust syntax (`\u{1b}`, `\n`), producing one line that is safe to
/// display.
pub(crate) fn sanitize(text: impl Display) -> String {
    let text = text.to_string();
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return text;
    }

    let mut shown = String::new();
    for letter in text.chars() {
        // Also escape bidirectional control characters (Unicode Standard Annex #9).
        match letter {
            letter if letter.is_control() => shown.extend(letter.escape_default()),
            '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                shown.extend(letter.escape_default());
            }
            letter => shown.push(letter),
        }
    }
    shown
}

/// Converts a line of terminal output to plain text. Strips ANSI codes and keeps only the text
/// after the last carriage return.
pub(crate) fn plain(line: &str) -> String {
    let line = console::strip_ansi_codes(line);
    let last = line.trim_end_matches('\r').rsplit('\r').next().unwrap_or_default();
    sanitize(last.replace('\t', "    "))
}

/// Prints a sanitized status or warning line to stderr.
pub(crate) fn note(text: impl Display) {
    // A closed terminal must not abort a command that is cleaning up.
    let _ = writeln!(io::stderr(), "{}", sanitize(text));
}

/// Prints a JSON event as one line on stderr.
pub(crate) fn record(value: &Value) {
    match io::stderr().is_terminal() {
        true => note(value),
        false => eprintln!("{}", sanitize_json(&value.to_string())),
    }
}

/// The color of a progress line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Done,
    Warning,
    Failed,
    Faint,
}

/// A colored line in a [`Frame`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StyledLine {
    pub(crate) tone: Tone,
    /// Text of the line, which must fit the terminal's width.
    pub(crate) text: String,
}

/// A block of lines on stderr that is redrawn in place.
#[derive(Debug, Default)]
pub(crate) struct Frame {
    /// Number of lines drawn last time.
    lines: usize,
}

impl Frame {
    pub(crate) fn draw(&mut self, lines: &[StyledLine]) {
        // ECMA-48: move the cursor up, rewrite each line and erase its remainder, then erase
        // everything below.
        let mut text = match self.lines {
            0 => String::new(),
            lines => format!("\x1b[{lines}A\r"),
        };
        for line in lines {
            let colour = match line.tone {
                Tone::Plain => "",
                Tone::Done => "\x1b[34m",
                Tone::Warning => "\x1b[33m",
                Tone::Failed => "\x1b[31m",
                Tone::Faint => "\x1b[2m",
            };
            text += &format!("{colour}{}\x1b[0m\x1b[K\n", sanitize(&line.text));
        }
        eprint!("{text}\x1b[J");
        self.lines = lines.len();
    }
}

/// Returns the columns and rows of the terminal on stderr, or 80x24 if unknown.
pub(crate) fn terminal_size() -> (usize, usize) {
    let size = rustix::termios::tcgetwinsize(io::stderr()).ok();
    let size = size.filter(|size| size.ws_col > 0 && size.ws_row > 0);
    size.map_or((80, 24), |size| (size.ws_col.into(), size.ws_row.into()))
}

/// Prints a prompt to stderr without a newline.
pub(crate) fn prompt(text: impl Display) -> anyhow::Result<()> {
    eprint!("{}", sanitize(text));
    Ok(io::stderr().flush()?)
}

/// Prints protobuf messages as a JSON array.
pub(crate) fn json<'a, M: Message + Name + 'a>(
    messages: impl IntoIterator<Item = &'a M>,
) -> anyhow::Result<()> {
    document(&messages.into_iter().map(api).collect())
}

/// Converts a protobuf message to JSON, redacting secrets in volume options.
pub(crate) fn api<M: Message + Name>(message: &M) -> Value {
    let mut value = json::value(message);
    volume::hide_secrets(&mut value);
    value
}

/// Pretty-prints a JSON value to stdout.
pub(crate) fn document(value: &Value) -> anyhow::Result<()> {
    json_text(&serde_json::to_string_pretty(value)?)
}

/// Prints serialized JSON to stdout with control characters escaped.
pub(crate) fn json_text(text: &str) -> anyhow::Result<()> {
    Ok(writeln!(io::stdout(), "{}", sanitize_json(text))?)
}

/// Starts a new screen of watch output: clears a terminal, or otherwise prints a separating blank
/// line.
pub(crate) fn new_screen(is_first: bool) -> anyhow::Result<()> {
    let mut out = io::stdout();
    match (out.is_terminal(), is_first) {
        // ECMA-48: clear the screen and move the cursor home.
        (true, _) => Ok(write!(out, "\x1b[2J\x1b[H")?),
        (false, true) => Ok(()),
        (false, false) => line(""),
    }
}

/// Prints a table as Docker does, with columns three spaces apart and at least ten characters wide.
/// If stdout is a terminal, the table is fitted to its width.
pub(crate) fn table(head: &[&str], rows: &[Vec<String>]) -> anyhow::Result<()> {
    table_with_optional(head, rows, &[])
}

/// Prints like [`table`]. A narrow terminal first omits the columns with the `optional` headers.
pub(super) fn table_with_optional(
    head: &[&str],
    rows: &[Vec<String>],
    optional: &[&str],
) -> anyhow::Result<()> {
    let text = match rustix::termios::tcgetwinsize(io::stdout()).map_or(0, |size| size.ws_col) {
        0 => render(head, rows),
        width => super::fit::fit(head, rows, optional, width.into()),
    };
    lines(text.trim_end())
}

/// Prints like [`line()`]. On a terminal, the text after the first `indent` columns is wrapped.
pub(crate) fn hanging_line(text: impl Display, indent: usize) -> anyhow::Result<()> {
    match rustix::termios::tcgetwinsize(io::stdout()).map_or(0, |size| size.ws_col) {
        0 => line(text),
        width => lines(&super::fit::hang(&sanitize(text), indent, width.into())),
    }
}

/// Prints tab-separated lines as an aligned table.
pub(crate) fn columns(lines: &[String]) -> anyhow::Result<()> {
    let rows: Vec<Vec<String>> =
        lines.iter().map(|line| line.split('\t').map(str::to_owned).collect()).collect();
    self::lines(render(&[], &rows).trim_end_matches('\n'))
}

/// Sanitizes the rows and aligns them in columns. An empty `head` omits the header row.
pub(super) fn render(head: &[&str], rows: &[Vec<String>]) -> String {
    let head = head.iter().map(|&cell| cell.to_owned()).collect();
    let rows = rows.iter().map(|row| row.iter().map(sanitize).collect());
    let rows: Vec<Vec<String>> = std::iter::once(head).chain(rows).collect();

    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let widths = cells.map(|cell| cell.chars().count());
        let widest = widths.filter(|width| *width <= MAX_COLUMN_WIDTH).max().unwrap_or(0);
        (widest + GAP).max(MIN_COLUMN_WIDTH)
    };
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();

    let mut text = String::new();
    for row in rows.iter().filter(|row| !row.is_empty()) {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(cell);
            let gap = width.saturating_sub(cell.chars().count()).max(GAP);
            line.extend(std::iter::repeat_n(' ', gap));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Number of spaces after a column's widest cell.
pub(super) const GAP: usize = 3;
/// Minimum column width, including the gap.
pub(super) const MIN_COLUMN_WIDTH: usize = 10;
/// Cells wider than this do not widen their column. An image controls both cell width and row
/// count, so padding could be quadratic.
const MAX_COLUMN_WIDTH: usize = 1000;

/// Truncates an ID to 12 characters unless `no_trunc` is set.
pub(crate) fn short(id: &str, no_trunc: bool) -> String {
    if no_trunc { id.to_owned() } else { id.chars().take(12).collect() }
}

/// Shortens the digest of an image reference, as in `web:1@d5f92cf6d4f4`.
pub(crate) fn short_image(name: &str) -> String {
    match name.split_once("@sha256:") {
        Some((tag, digest)) => format!("{tag}@{}", short(digest, false)),
        None => name.to_owned(),
    }
}

/// Truncates `text` to `width` characters, ending with an ellipsis if shortened.
pub(crate) fn truncate(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width - 1).chain(['…']).collect()
}

/// Converts the first character to uppercase.
pub(crate) fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars
        .next()
        .map(|first| first.to_ascii_uppercase().to_string() + chars.as_str())
        .unwrap_or_default()
}

/// Returns whether progress may be drawn: stderr is a terminal and `NO_COLOR` is unset.
pub(crate) fn on_terminal() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// Condenses multi-line text, such as health check output, to its `prefix:` and last line, which
/// usually holds the error.
pub(crate) fn summarize(text: &str, width: usize) -> String {
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    match (lines.next(), lines.next_back()) {
        (Some(first), Some(last)) => {
            let what = first.split_once(": ").map(|(what, _)| format!("{what}: "));
            truncate(&format!("{}… {last}", what.unwrap_or_default()), width)
        }
        (first, _) => truncate(first.unwrap_or_default(), width),
    }
}

/// The errors printed so far for which there may be a hint.
static PRINTED_ERRORS: Mutex<Vec<tonic::Status>> = Mutex::new(Vec::new());

/// Returns the errors printed since the last call for which there may be a hint.
pub(crate) fn take_errors() -> Vec<tonic::Status> {
    std::mem::take(&mut PRINTED_ERRORS.lock())
}

/// Prints an error to stderr. For a gRPC status, prints the server's message.
pub(crate) fn print_error(error: &anyhow::Error) {
    use tonic::Code::{InvalidArgument, NotFound, Unimplemented};
    match error.downcast_ref::<tonic::Status>() {
        Some(status) if !status.message().is_empty() => {
            match status.code() {
                Unimplemented => {
                    note(format_args!("error: {}", unknown_fields::with_name(status.message())))
                }
                _ => note(format_args!("error: {}", with_command(status))),
            }
            if matches!(status.code(), InvalidArgument | NotFound | Unimplemented) {
                PRINTED_ERRORS.lock().push(status.clone());
            }
        }
        Some(status) => note(format_args!("error: {}", status.code())),
        // Only client-side errors may span several lines.
        None => format!("error: {error:#}").lines().for_each(note),
    }
}

/// Returns the name of the running command, such as `stack rm`. Only denials need it.
pub(crate) static COMMAND_NAME: OnceLock<fn() -> String> = OnceLock::new();

/// Returns the message of `status`. If it refuses a method, it names the command instead.
fn with_command(status: &tonic::Status) -> String {
    let message = status.message();
    let Some((method, command)) = status.detail(METHOD_DETAIL).zip(COMMAND_NAME.get()) else {
        return message.to_owned();
    };
    message.replacen(&format!(" {method} "), &format!(" \"ctl {}\" ", command()), 1)
}

/// Prints the warnings of a response to stderr.
pub(crate) fn warnings(warnings: &[String]) {
    warnings
        .iter()
        .for_each(|warning| note(format_args!("warning: {}", warning.replace('\n', " "))));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_escapes_c1_controls() {
        assert_eq!(sanitize_json("[\n\"\u{9b}31m ä\"]"), "[\n\"\\u009b31m ä\"]");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows =
            [vec!["a".to_owned(), "long cell".to_owned()], vec!["bcd".to_owned(), String::new()]];
        assert_eq!(render(&["ID", "NAME"], &rows), "ID        NAME\na         long cell\nbcd\n");
    }

    #[test]
    fn table_escapes_control_characters() {
        let rows =
            [vec!["\x1b]0;title\x07\x1b[2J".to_owned(), "a\nroot 1\u{9b}\u{202e}".to_owned()]];
        let text = render(&["CMD", "NAME"], &rows);
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(!text.chars().any(|letter| letter.is_control() && letter != '\n'), "{text:?}");
        assert!(text.contains(r"\u{1b}]0;title\u{7}\u{1b}[2J   a\nroot 1\u{9b}\u{202e}"), "{text}");
        assert_eq!(sanitize("täglich 日本 …"), "täglich 日本 …");
    }

    #[test]
    fn oversized_cell_does_not_widen_column() {
        let long = "x".repeat(70_000);
        let text = render(&["A", "B"], &[vec![long.clone(), "y".to_owned()]]);
        assert_eq!(text, format!("A         B\n{long}   y\n"));
    }

    #[test]
    fn truncation_adds_ellipsis() {
        assert_eq!((truncate("abc", 3), truncate("abcd", 3)), ("abc".to_owned(), "ab…".to_owned()));
    }
}
