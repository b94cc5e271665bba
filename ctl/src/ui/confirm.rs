//! Asks before much goes at once.

use crate::ui::output;

/// Whether whoever is there says yes.
///
/// # Errors
/// The answer can't be read.
pub(crate) fn confirm(what: &str) -> anyhow::Result<bool> {
    output::note(format!("This removes {what}. Go on? [y/N]"));
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
