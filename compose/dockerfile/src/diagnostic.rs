//! Source locations and diagnostics. Errors are printed as `Dockerfile:7:5: …` followed by the
//! source line, in the same format as Compose file errors.

use std::fmt;
use std::sync::Arc;

pub(crate) use shoal_proto::text::diagnostic::MAX_DIAGNOSTICS;
pub use shoal_proto::text::diagnostic::{Diagnostic, Errors};

/// Maximum number of characters of untrusted input to quote in a diagnostic.
const MAX_EXCERPT_CHARS: usize = 160;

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
        let further = text.match_indices('\n').map(|(offset, _)| offset + 1);
        let lines = std::iter::once(0).chain(further).collect();
        Arc::new(Self { name: name.to_owned(), text: text.to_owned(), lines })
    }
}

/// A position in a source file.
#[derive(Clone)]
pub struct SourceLocation {
    source: Arc<Source>,
    offset: usize,
}

impl SourceLocation {
    pub(crate) fn new(source: &Arc<Source>, offset: usize) -> Self {
        Self { source: Arc::clone(source), offset }
    }

    /// Returns the 1-based line number.
    #[must_use]
    pub fn line(&self) -> usize {
        self.source.lines.partition_point(|start| *start <= self.offset)
    }

    /// Returns the 1-based column, counted in characters.
    #[must_use]
    pub fn column(&self) -> usize {
        let before = self.source.text.get(self.source.lines[self.line() - 1]..self.offset);
        before.map_or(1, |before| before.chars().count() + 1)
    }

    /// Returns the source text between this location and `end`.
    pub(crate) fn text_until(&self, end: &Self) -> &str {
        &self.source.text[self.offset..end.offset]
    }

    /// Creates a diagnostic at this location.
    #[must_use]
    pub fn error(&self, message: impl Into<String>) -> Diagnostic {
        let (line, column) = (self.line(), self.column());
        let text = self.source.text[self.source.lines[line - 1]..].lines().next();
        let text = text.filter(|_| column <= MAX_EXCERPT_CHARS).unwrap_or_default();
        Diagnostic {
            file: self.source.name.clone(),
            line,
            column,
            message: message.into(),
            source_line: truncated(text),
        }
    }
}

impl fmt::Debug for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line(), self.column())
    }
}

/// Truncates `text` to [`MAX_EXCERPT_CHARS`] characters, adding an ellipsis if it was longer.
pub(crate) fn truncated(text: &str) -> String {
    let mut characters = text.chars();
    let mut shown: String = characters.by_ref().take(MAX_EXCERPT_CHARS).collect();
    if characters.next().is_some() {
        shown.push('…');
    }
    shown
}
