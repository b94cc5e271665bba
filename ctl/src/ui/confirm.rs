//! Prompts for confirmation before removals and other operations that put data at risk.

use std::io::{self, IsTerminal};

use anyhow::{bail, ensure};

use crate::ui::output;

/// Prompts before removing `what` and returns whether the user agreed.
///
/// # Errors
///
/// Returns an error if stdin cannot be read.
pub(crate) fn confirm(what: &str) -> anyhow::Result<bool> {
    Ok(prompt(&format!("This removes {what}. Continue?"))?)
}

/// Prints a heading and an indented list to stderr. Prints nothing if the list is empty.
pub(crate) fn list(heading: &str, items: impl IntoIterator<Item = String>) {
    for (index, item) in items.into_iter().enumerate() {
        if index == 0 {
            output::note(format!("{heading}:"));
        }
        output::note(format!("  {item}"));
    }
}

/// Requires consent to `action`, such as "remove node n1", whose consequences have been printed.
///
/// # Errors
///
/// Returns an error unless `force` is set or the user agrees on a terminal.
pub(crate) fn accept(action: &str, force: bool) -> anyhow::Result<()> {
    if force {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        bail!("cannot {action} without confirmation; use --force or run the command on a terminal");
    }
    ensure!(prompt(&format!("{}?", output::capitalized(action)))?, "canceled");
    Ok(())
}

/// Asks a question whose default answer is no, and returns whether the user agreed.
pub(super) fn prompt(question: &str) -> io::Result<bool> {
    Ok(matches!(read_answer(&format!("{question} [y/N]"))?.as_str(), "y" | "yes"))
}

/// Prints `question` and returns the user's answer in lowercase.
///
/// # Errors
///
/// Returns an error if stdin cannot be read.
pub(crate) fn read_answer(question: &str) -> io::Result<String> {
    output::note(question);
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim().to_lowercase())
}
