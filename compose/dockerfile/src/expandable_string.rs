//! Strings whose variables are expanded when their instruction is evaluated.

use std::collections::BTreeSet;
use std::fmt;

use crate::diagnostic::{Diagnostic, SourceLocation};
use crate::expansion_limit::ExpansionBudget;
use crate::shell::{self, LexOptions};
use crate::variable_scope::Scope;

/// An unexpanded string that may contain variables, quotes and escapes.
#[derive(Clone)]
pub struct Expandable {
    raw: String,
    location: SourceLocation,
    escape: char,
}

impl Expandable {
    pub(crate) fn new(raw: impl Into<String>, location: SourceLocation, escape: char) -> Self {
        Self { raw: raw.into(), location, escape }
    }

    /// Returns the unexpanded source text.
    #[must_use]
    pub fn raw(&self) -> &str {
        &self.raw
    }

    /// Returns the location where the string starts.
    #[must_use]
    pub fn location(&self) -> &SourceLocation {
        &self.location
    }

    /// Expands variables and removes quotes and escapes.
    ///
    /// # Errors
    ///
    /// Fails if a quote or `${` is unterminated, a `${NAME?message}` variable is unset, or the
    /// result exceeds 1 MiB or the limit shared by all stages.
    pub fn expand(&self, scope: &Scope) -> Result<String, Diagnostic> {
        let word = scope.word(&self.raw, LexOptions::new(self.escape));
        word.map_err(|reason| self.location.error(reason.to_string()))
    }

    /// Expands the string and splits it on unquoted whitespace.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Expandable::expand`].
    pub fn words(&self, scope: &Scope) -> Result<Vec<String>, Diagnostic> {
        let words = scope.words(&self.raw, LexOptions::new(self.escape));
        words.map_err(|reason| self.location.error(reason.to_string()))
    }

    /// Returns the names of the referenced variables.
    pub(crate) fn variables(&self) -> BTreeSet<String> {
        variables(&self.raw, LexOptions::new(self.escape))
    }
}

impl fmt::Debug for Expandable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.raw)
    }
}

/// Returns the names of the variables referenced in `text`. Each gets a dummy value so that
/// `${NAME?}` cannot abort the scan.
pub(crate) fn variables(text: &str, style: LexOptions) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let result = shell::word(text, style, &ExpansionBudget::default(), &mut |name| {
        names.insert(name.to_owned());
        Some("x".to_owned())
    });
    // Syntax errors are reported later, during the real expansion.
    drop(result);
    names
}
