//! Prompts for confirmation before bulk removals.

use crate::ui::output;

/// Prompts before removing `what` and returns whether the user agreed.
///
/// # Errors
///
/// Returns an error if stdin cannot be read.
pub(crate) fn confirm(what: &str) -> anyhow::Result<bool> {
    output::note(format!("This removes {what}. Continue? [y/N]"));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
