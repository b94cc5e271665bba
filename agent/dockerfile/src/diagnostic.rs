//! Source locations and diagnostics. Errors are printed as `Dockerfile:7:5: …` followed by the
//! source line, in the same format as Compose file errors.

use std::fmt;
use std::sync::Arc;

pub(crate) use shoal_proto::text::diagnostic::MOST_SHOWN;
pub use shoal_proto::text::diagnostic::{Diagnostic, Errors};

/// Maximum number of characters of untrusted input to quote in a diagnostic.
const LONGEST: usize = 160;

/// A source file with a line index.
#[derive(Debug)]
pub(crate) struct Source {
    name: String,
    pub(crate) text: String,
    /// Byte offset of the start of each line.
    lines: Vec<usize>,
}

impl Source {
    pub(crate) fn new(name: &str, text: &str) -> Arc<Self> {
        let further = text.match_indices('\n').map(|(at, _)| at + 1);
        let lines = std::iter::once(0).chain(further).collect();
        Arc::new(Self { name: name.to_owned(), text: text.to_owned(), lines })
    }
}

/// A position in a source file.
#[derive(Clone)]
pub struct Place {
    source: Arc<Source>,
    at: usize,
}

impl Place {
    pub(crate) fn new(source: &Arc<Source>, at: usize) -> Self {
        Self { source: Arc::clone(source), at }
    }

    /// Returns the 1-based line number.
    #[must_use]
    pub fn line(&self) -> usize {
        self.source.lines.partition_point(|start| *start <= self.at)
    }

    /// Returns the 1-based column, counted in characters.
    #[must_use]
    pub fn column(&self) -> usize {
        let before = self.source.text.get(self.source.lines[self.line() - 1]..self.at);
        before.map_or(1, |before| before.chars().count() + 1)
    }

    /// Returns the source text between this location and `end`.
    pub(crate) fn text_until(&self, end: &Self) -> &str {
        &self.source.text[self.at..end.at]
    }

    /// Creates a diagnostic at this location.
    #[must_use]
    pub fn error(&self, message: impl Into<String>) -> Diagnostic {
        let (line, column) = (self.line(), self.column());
        let text = self.source.text[self.source.lines[line - 1]..].lines().next();
        let text = text.filter(|_| column <= LONGEST).unwrap_or_default();
        Diagnostic {
            file: self.source.name.clone(),
            line,
            column,
            message: message.into(),
            source_line: shortened(text),
        }
    }
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line(), self.column())
    }
}

/// Truncates `text` to [`LONGEST`] characters, adding an ellipsis if it was longer.
pub(crate) fn shortened(text: &str) -> String {
    let mut characters = text.chars();
    let mut shown: String = characters.by_ref().take(LONGEST).collect();
    if characters.next().is_some() {
        shown.push('…');
    }
    shown
}
