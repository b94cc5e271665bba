//! Raw mode and size of the local terminal.

use std::io::{self, IsTerminal};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use shoal_proto::v1::TerminalSize;

/// Guard that keeps the terminal in raw mode until dropped, so that every key reaches the
/// container.
pub(in crate::command) struct RawMode {
    before: Termios,
}

impl RawMode {
    pub(in crate::command) fn enter() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self { before })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // Ignore errors: the terminal may have been closed.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// Returns the terminal size, or `None` if stdout is not a terminal.
pub(super) fn size() -> Option<TerminalSize> {
    let size = tcgetwinsize(io::stdout()).ok()?;
    Some(TerminalSize { columns: size.ws_col.into(), rows: size.ws_row.into() })
}

pub(super) fn is_terminal() -> bool {
    io::stdin().is_terminal()
}
