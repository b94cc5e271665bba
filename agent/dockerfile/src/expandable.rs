//! Texts whose variables are replaced when their instruction's turn comes.

use std::collections::BTreeSet;
use std::fmt;

use crate::diagnostic::{Diagnostic, Place};
use crate::expansion_limit::Effort;
use crate::shell::{self, Style};
use crate::variable_scope::Scope;

/// A text that may hold variables, quotes and escapes.
#[derive(Clone)]
pub struct Text {
    raw: String,
    place: Place,
    escape: char,
}

impl Text {
    pub(crate) fn new(raw: impl Into<String>, place: Place, escape: char) -> Self {
        Self { raw: raw.into(), place, escape }
    }

    /// As written.
    #[must_use]
    pub fn raw(&self) -> &str {
        &self.raw
    }

    /// Where it begins.
    #[must_use]
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// What it says with the values of its variables.
    ///
    /// # Errors
    /// A quote or `${` without an end, a value that `${NAME?why}` asks for, or more than a megabyte, or than all
    /// stages may have together.
    pub fn expand(&self, scope: &Scope) -> Result<String, Diagnostic> {
        let word = scope.word(&self.raw, Style::new(self.escape));
        word.map_err(|reason| self.place.error(reason.to_string()))
    }

    /// The same, split into words; quoted spaces split nothing.
    ///
    /// # Errors
    /// As those of [`Text::expand`].
    pub fn words(&self, scope: &Scope) -> Result<Vec<String>, Diagnostic> {
        let words = scope.words(&self.raw, Style::new(self.escape));
        words.map_err(|reason| self.place.error(reason.to_string()))
    }

    /// Names of the variables in it.
    pub(crate) fn variables(&self) -> BTreeSet<String> {
        variables(&self.raw, Style::new(self.escape))
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.raw)
    }
}

/// Names of the variables in a text. What has a value can't fail, so all are found.
pub(crate) fn variables(text: &str, style: Style) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let found = shell::word(text, style, &Effort::default(), &mut |name| {
        names.insert(name.to_owned());
        Some("x".to_owned())
    });
    // What is wrong with it is said when it is expanded.
    drop(found);
    names
}
