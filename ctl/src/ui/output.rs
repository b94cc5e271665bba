//! The only place that prints. Names, commands and reasons come from containers and images, whose owners
//! are not who reads them: what would steer a terminal, or pass for another line, is shown as what it is.
//! What a command writes itself (`logs`, `exec`, `cp -`) and JSON are as they are.

#![allow(clippy::print_stderr)]

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::{Mutex, PoisonError};

use prost::{Message, Name};
use serde_json::Value;
use shoal_docker::text::harmless_json;
use shoal_proto::api::json;
use shoal_proto::spec::volume;

/// One line on standard output.
pub(crate) fn line(text: impl Display) -> anyhow::Result<()> {
    Ok(writeln!(io::stdout(), "{}", harmless(text))?)
}

/// A line whose form its reader has asked for: harmless on a terminal, and as it is for programs.
pub(crate) fn raw_line(text: impl Display) -> anyhow::Result<()> {
    let text = text.to_string();
    match io::stdout().is_terminal() {
        true => text.split('\n').try_for_each(lines_or_empty),
        false => Ok(writeln!(io::stdout(), "{text}")?),
    }
}

fn lines_or_empty(text: &str) -> anyhow::Result<()> {
    if text.is_empty() { line("") } else { lines(text) }
}

/// Lines on standard output; they may have tabs.
pub(crate) fn lines(text: &str) -> anyhow::Result<()> {
    for line in text.lines() {
        let parts: Vec<String> = line.split('\t').map(harmless).collect();
        writeln!(io::stdout(), "{}", parts.join("\t"))?;
    }
    Ok(())
}

/// A text for people on one line, with control characters as Rust writes them: `\u{1b}`, `\n`.
pub(crate) fn harmless(text: impl Display) -> String {
    let mut shown = String::new();
    for letter in text.to_string().chars() {
        // The last ones turn the direction of what follows (Unicode, annex 9).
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

/// A line that a program has written for a terminal, as that would leave it: without colours, and with what was
/// written last over its beginning.
pub(crate) fn plain(line: &str) -> String {
    let line = console::strip_ansi_codes(line);
    let last = line.trim_end_matches('\r').rsplit('\r').next().unwrap_or_default();
    harmless(last.replace('\t', "    "))
}

/// One line on standard error: what is not the result.
pub(crate) fn note(text: impl Display) {
    eprintln!("{}", harmless(text));
}

/// News for programs, one line of standard error each.
pub(crate) fn record(value: &Value) {
    match io::stderr().is_terminal() {
        true => note(value),
        false => eprintln!("{}", harmless_json(&value.to_string())),
    }
}

/// What a line tells by its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    Done,
    Warning,
    Failed,
    Faint,
}

/// A line of a picture.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Painted {
    pub(crate) tone: Tone,
    /// No longer than the terminal is wide.
    pub(crate) text: String,
}

/// A picture on standard error that is drawn anew in its place.
#[derive(Debug, Default)]
pub(crate) struct Frame {
    /// So many it has.
    lines: usize,
}

impl Frame {
    pub(crate) fn draw(&mut self, lines: &[Painted]) {
        // ECMA-48: cursor up, then each line with all that stood behind it erased, then what was below.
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
            text += &format!("{colour}{}\x1b[0m\x1b[K\n", harmless(&line.text));
        }
        eprint!("{text}\x1b[J");
        self.lines = lines.len();
    }
}

/// Columns and lines of the terminal that standard error is.
pub(crate) fn size() -> (usize, usize) {
    let size = rustix::termios::tcgetwinsize(io::stderr()).ok();
    let size = size.filter(|size| size.ws_col > 0 && size.ws_row > 0);
    size.map_or((80, 24), |size| (size.ws_col.into(), size.ws_row.into()))
}

/// The beginning of a line on standard error, which whoever is there ends.
pub(crate) fn ask(text: impl Display) -> anyhow::Result<()> {
    eprint!("{}", harmless(text));
    Ok(io::stderr().flush()?)
}

/// An array of messages.
pub(crate) fn json<'a, M: Message + Name + 'a>(
    messages: impl IntoIterator<Item = &'a M>,
) -> anyhow::Result<()> {
    document(&messages.into_iter().map(api).collect())
}

/// A message with the names of the API, as people may see it.
pub(crate) fn api<M: Message + Name>(message: &M) -> Value {
    let mut value = json::value(message);
    volume::hide_secrets(&mut value);
    value
}

/// One JSON text, for people too.
pub(crate) fn document(value: &Value) -> anyhow::Result<()> {
    json_text(&serde_json::to_string_pretty(value)?)
}

/// The same of its text.
pub(crate) fn json_text(text: &str) -> anyhow::Result<()> {
    Ok(writeln!(io::stdout(), "{}", harmless_json(text))?)
}

/// Begins the next picture of the same thing: on a terminal in the place of the one before,
/// elsewhere below it.
pub(crate) fn page(is_first: bool) -> anyhow::Result<()> {
    let mut out = io::stdout();
    match (out.is_terminal(), is_first) {
        // ECMA-48: erase the page, and go to its beginning.
        (true, _) => Ok(write!(out, "\x1b[2J\x1b[H")?),
        (false, true) => Ok(()),
        (false, false) => line(""),
    }
}

/// Columns as wide as their widest cell, three spaces apart, and ten at the least, as Docker prints them.
pub(crate) fn table(head: &[&str], rows: &[Vec<String>]) -> anyhow::Result<()> {
    lines(render(head, rows).trim_end())
}

/// The same of lines whose cells tabs part.
pub(crate) fn columns(lines: &[String]) -> anyhow::Result<()> {
    let rows: Vec<Vec<String>> =
        lines.iter().map(|line| line.split('\t').map(str::to_owned).collect()).collect();
    self::lines(render(&[], &rows).trim_end_matches('\n'))
}

fn render(head: &[&str], rows: &[Vec<String>]) -> String {
    let head = head.iter().map(|&cell| cell.to_owned()).collect();
    let rows = rows.iter().map(|row| row.iter().map(harmless).collect());
    let rows: Vec<Vec<String>> = std::iter::once(head).chain(rows).collect();
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let widths = cells.map(|cell| cell.chars().count());
        let widest = widths.filter(|width| *width <= WIDEST).max().unwrap_or(0);
        (widest + GAP).max(NARROWEST)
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

/// Spaces behind the widest cell of a column.
const GAP: usize = 3;
/// With them.
const NARROWEST: usize = 10;
/// A wider cell moves its own row alone: an image chooses both a cell's width and the number of rows.
const WIDEST: usize = 1000;

/// The beginning of an id that is enough for people.
pub(crate) fn short(id: &str, whole: bool) -> String {
    if whole { id.to_owned() } else { id.chars().take(12).collect() }
}

/// So many characters of a text at the most.
pub(crate) fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width - 1).chain(['…']).collect()
}

/// With a capital letter at its beginning.
pub(crate) fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars
        .next()
        .map(|first| first.to_ascii_uppercase().to_string() + chars.as_str())
        .unwrap_or_default()
}

pub(crate) fn on_terminal() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// One line of a text: what it is about, and the last line, as that is what a program ends with. A health check may
/// write many.
pub(crate) fn brief(text: &str, width: usize) -> String {
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    match (lines.next(), lines.next_back()) {
        (Some(first), Some(last)) => {
            let what = first.split_once(": ").map(|(what, _)| format!("{what}: "));
            cut(&format!("{}… {last}", what.unwrap_or_default()), width)
        }
        (first, _) => cut(first.unwrap_or_default(), width),
    }
}

/// What the server has said is not there, as far as it was complained of.
static MISSING: Mutex<Vec<tonic::Status>> = Mutex::new(Vec::new());

/// Returns the "not found" errors printed since the last call, for name suggestions.
pub(crate) fn take_missing() -> Vec<tonic::Status> {
    std::mem::take(&mut MISSING.lock().unwrap_or_else(PoisonError::into_inner))
}

/// The server's own words when it was the server that refused.
pub(crate) fn complain(error: &anyhow::Error) {
    match error.downcast_ref::<tonic::Status>() {
        Some(status) if !status.message().is_empty() => {
            note(format_args!("error: {}", status.message()));
            if status.code() == tonic::Code::NotFound {
                let mut missing = MISSING.lock().unwrap_or_else(PoisonError::into_inner);
                missing.push(status.clone());
            }
        }
        Some(status) => note(format_args!("error: {}", status.code())),
        // Only what is told here has several lines.
        None => format!("error: {error:#}").lines().for_each(note),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_no_control_character_and_means_the_same() {
        assert_eq!(harmless_json("[\n\"\u{9b}31m ä\"]"), "[\n\"\\u009b31m ä\"]");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows =
            [vec!["a".to_owned(), "long cell".to_owned()], vec!["bcd".to_owned(), String::new()]];
        assert_eq!(render(&["ID", "NAME"], &rows), "ID        NAME\na         long cell\nbcd\n");
    }

    #[test]
    fn what_a_container_calls_itself_neither_steers_a_terminal_nor_makes_a_line() {
        let rows =
            [vec!["\x1b]0;title\x07\x1b[2J".to_owned(), "a\nroot 1\u{9b}\u{202e}".to_owned()]];
        let text = render(&["CMD", "NAME"], &rows);
        assert_eq!(text.lines().count(), 2, "{text}");
        assert!(!text.chars().any(|letter| letter.is_control() && letter != '\n'), "{text:?}");
        assert!(text.contains(r"\u{1b}]0;title\u{7}\u{1b}[2J   a\nroot 1\u{9b}\u{202e}"), "{text}");
        assert_eq!(harmless("täglich 日本 …"), "täglich 日本 …");
    }

    #[test]
    fn a_cell_may_be_as_long_as_it_likes() {
        let long = "x".repeat(70_000);
        let text = render(&["A", "B"], &[vec![long.clone(), "y".to_owned()]]);
        assert_eq!(text, format!("A         B\n{long}   y\n"));
    }

    #[test]
    fn a_text_that_is_cut_shows_it() {
        assert_eq!((cut("abc", 3), cut("abcd", 3)), ("abc".to_owned(), "ab…".to_owned()));
    }
}
