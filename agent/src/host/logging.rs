//! The agent's own log. What it tells of comes from images, containers, logins and other nodes: none of them gets to
//! write a line of it, or to the terminal of who reads it.

use std::fmt::{self, Write};
use std::io::{self, IsTerminal};

use tracing::field::Field;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::fmt::format::{Writer, debug_fn};

/// Has it go to standard error from now on. `filter` is that of `--log`.
pub(crate) fn begin(filter: &str) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(filter)
        .map_err(|error| anyhow::anyhow!("--log {filter:?} is no log filter: {error}"))?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        // It would say there too that it can't write, and panic.
        .log_internal_errors(false)
        .with_ansi(io::stderr().is_terminal())
        .fmt_fields(debug_fn(write_field).delimited(" "))
        .init();
    Ok(())
}

fn write_field(line: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    match field.name() {
        "message" => write!(Escaped(line), "{value:?}"),
        name => write!(Escaped(line), "{name}={value:?}"),
    }
}

/// Writes control characters as `\n` and `\u{1b}`.
struct Escaped<W>(W);

impl<W: Write> Write for Escaped<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| match character.is_control() {
            true => write!(self.0, "{}", character.escape_default()),
            false => self.0.write_char(character),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_writes_lines_or_to_the_terminal() {
        let mut line = Escaped(String::new());
        line.write_str("ü\n\u{1b}]0;\u{7}").unwrap();
        assert_eq!(line.0, r"ü\n\u{1b}]0;\u{7}");
    }
}
