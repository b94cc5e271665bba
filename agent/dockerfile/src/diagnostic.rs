//! What is wrong with a Dockerfile, and where: `Dockerfile:7:5: …` with the line below it, as errors of compose
//! files show it.

use std::fmt;
use std::sync::Arc;

pub(crate) use shoal_proto::text::diagnostic::MOST_SHOWN;
pub use shoal_proto::text::diagnostic::{Diagnostic, Errors};

/// Characters that are shown of a line or of a word, which may be anybody's.
const LONGEST: usize = 160;

/// A file that places are in.
#[derive(Debug)]
pub(crate) struct Source {
    name: String,
    pub(crate) text: String,
    /// Where each line begins.
    lines: Vec<usize>,
}

impl Source {
    pub(crate) fn new(name: &str, text: &str) -> Arc<Self> {
        let further = text.match_indices('\n').map(|(at, _)| at + 1);
        let lines = std::iter::once(0).chain(further).collect();
        Arc::new(Self { name: name.to_owned(), text: text.to_owned(), lines })
    }
}

/// Where something stands in a file.
#[derive(Clone)]
pub struct Place {
    source: Arc<Source>,
    at: usize,
}

impl Place {
    pub(crate) fn new(source: &Arc<Source>, at: usize) -> Self {
        Self { source: Arc::clone(source), at }
    }

    /// From 1.
    #[must_use]
    pub fn line(&self) -> usize {
        self.source.lines.partition_point(|start| *start <= self.at)
    }

    /// From 1, in characters.
    #[must_use]
    pub fn column(&self) -> usize {
        let before = self.source.text.get(self.source.lines[self.line() - 1]..self.at);
        before.map_or(1, |before| before.chars().count() + 1)
    }

    /// The file from here to a later place in it.
    pub(crate) fn text_until(&self, end: &Self) -> &str {
        &self.source.text[self.at..end.at]
    }

    /// Says what is wrong here.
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

/// The beginning of a text.
pub(crate) fn shortened(text: &str) -> String {
    let mut characters = text.chars();
    let mut shown: String = characters.by_ref().take(LONGEST).collect();
    if characters.next().is_some() {
        shown.push('…');
    }
    shown
}
