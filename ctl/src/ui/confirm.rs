//! Prompts for confirmation before removals and other operations that put data at risk.

use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;

use crate::ui::output;

/// Whether the command line has the global `--yes`.
static HAS_YES_FLAG: AtomicBool = AtomicBool::new(false);

/// Records the global `--yes` for all prompts of this process.
pub(crate) fn set_yes_flag(is_set: bool) {
    HAS_YES_FLAG.store(is_set, Ordering::Relaxed);
}

pub(crate) fn has_yes_flag() -> bool {
    HAS_YES_FLAG.load(Ordering::Relaxed)
}

/// Prompts before a prune removes `what`, and returns whether the user agreed. As in Docker, the
/// answer may come from a pipe, and "no" is not an error.
///
/// # Errors
///
/// Returns an error if stdin cannot be read, or is not a terminal and has no answer.
pub(crate) fn confirm(what: &str) -> anyhow::Result<bool> {
    if has_yes_flag() {
        return Ok(true);
    }
    let answer = read_answer(&format!("This removes {what}. Continue? [y/N]"))?;
    let is_answered = !answer.is_empty() || io::stdin().is_terminal();
    ensure!(is_answered, unconfirmed("prune", "--yes or --force"));
    Ok(is_yes(&answer))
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

/// Confirms `action`, such as "remove node n1", whose effects have been printed.
///
/// # Errors
///
/// Returns an error unless `force` or `--yes` is set, or the user agrees on a terminal.
pub(crate) fn accept(action: &str, force: bool) -> anyhow::Result<()> {
    require(action, force || has_yes_flag(), "--yes or --force")
}

/// Confirms like [`accept`], for a command whose `--force` has another meaning.
pub(crate) fn accept_without_force(action: &str) -> anyhow::Result<()> {
    require(action, has_yes_flag(), "--yes")
}

/// Confirms like [`accept`], but ignores `--yes`, because the answer grants trust or accepts a
/// consequence.
pub(crate) fn accept_risk(action: &str, force: bool) -> anyhow::Result<()> {
    require(action, force, "--force")
}

/// Asks about `action` unless one of `flags` has answered already.
fn require(action: &str, is_answered: bool, flags: &str) -> anyhow::Result<()> {
    if is_answered {
        return Ok(());
    }
    ensure!(io::stdin().is_terminal(), unconfirmed(action, flags));
    ensure!(prompt(&format!("{}?", output::capitalized(action)))?, "canceled");
    Ok(())
}

fn unconfirmed(action: &str, flags: &str) -> String {
    format!("cannot {action} without confirmation; use {flags}, or run the command on a terminal")
}

/// Asks a question whose default answer is no, and returns whether the user agreed.
pub(super) fn prompt(question: &str) -> io::Result<bool> {
    Ok(is_yes(&read_answer(&format!("{question} [y/N]"))?))
}

fn is_yes(answer: &str) -> bool {
    matches!(answer, "y" | "yes")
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
