//! Splits a Dockerfile into logical lines by joining continuations and removing comments
//! (BuildKit's `parser.Parse`).

use std::sync::Arc;

use crate::diagnostic::{Source, SourceLocation};
use crate::memory_budget::MemoryBudget;

/// A logical line: the text of one instruction, with a mapping back to source offsets.
#[derive(Debug)]
pub(crate) struct Line {
    /// The joined text without line terminators.
    pub(crate) text: String,
    /// The comment lines above the instruction.
    pub(crate) comments: Vec<String>,
    /// The location of the first empty continuation line.
    pub(crate) empty_continuation: Option<SourceLocation>,
    source: Arc<Source>,
    /// The start of each physical line as `(offset in text, offset in file)`.
    parts: Vec<(usize, usize)>,
}

impl Line {
    /// Returns the source location of byte `at` of the logical line.
    pub(crate) fn location(&self, at: usize) -> SourceLocation {
        let part = self.parts.partition_point(|(start, _)| *start <= at).saturating_sub(1);
        let (start, in_file) = self.parts[part];
        SourceLocation::new(&self.source, in_file + (at - start))
    }

    fn push(&mut self, part: &str, in_file: usize) {
        self.parts.push((self.text.len(), in_file));
        self.text.push_str(part);
    }
}

/// A reader of logical lines.
#[derive(Debug)]
pub(crate) struct Lines {
    source: Arc<Source>,
    at: usize,
    /// The escape character, which also marks a line continuation.
    pub(crate) escape: char,
    /// The budget that the parsed instructions are charged to.
    pub(crate) memory: MemoryBudget,
}

impl Lines {
    /// Creates a reader that starts at byte offset `at`.
    pub(crate) fn new(source: &Arc<Source>, at: usize, escape: char, memory: MemoryBudget) -> Self {
        Self { source: Arc::clone(source), at, escape, memory }
    }

    /// Returns the location of the next line.
    pub(crate) fn location(&self) -> SourceLocation {
        SourceLocation::new(&self.source, self.at)
    }

    /// Reads the next logical line, or returns `None` at the end of the file.
    pub(crate) fn next(&mut self) -> Option<Line> {
        let source = Arc::clone(&self.source);
        let mut comments = Vec::new();
        loop {
            let start = self.next_physical()?;
            let whole = source.text[start..self.at].trim_end_matches(['\r', '\n']);
            let text = whole.trim_start();
            if let Some(comment) = text.strip_prefix('#') {
                match comment.trim() {
                    "" => comments.clear(),
                    comment => comments.push(comment.to_owned()),
                }
                continue;
            }

            let (part, continues) = self.strip_continuation(text);
            if part.is_empty() && !continues {
                continue;
            }

            let mut line = Line {
                text: String::new(),
                comments,
                empty_continuation: None,
                source: Arc::clone(&source),
                parts: Vec::new(),
            };
            line.push(part, start + whole.len() - text.len());
            if continues {
                self.read_continuations(&mut line);
            }
            return Some(line);
        }
    }

    fn read_continuations(&mut self, line: &mut Line) {
        let source = Arc::clone(&self.source);
        while let Some(start) = self.next_physical() {
            let text = source.text[start..self.at].trim_end_matches(['\r', '\n']);
            match text.trim_start() {
                "" if line.empty_continuation.is_none() => {
                    line.empty_continuation = Some(SourceLocation::new(&source, start))
                }
                "" => {}
                comment if comment.starts_with('#') => {}
                _ => {
                    let (part, continues) = self.strip_continuation(text);
                    line.push(part, start);
                    if !continues {
                        return;
                    }
                }
            }
        }
    }

    /// Reads a heredoc body up to the delimiter line `name`. Returns `None` if the delimiter is
    /// missing.
    pub(crate) fn heredoc(&mut self, name: &str, strip_tabs: bool) -> Option<String> {
        let source = Arc::clone(&self.source);
        let begin = self.at;
        while let Some(start) = self.next_physical() {
            let text = source.text[start..self.at].trim_end_matches(['\r', '\n']);
            let text = if strip_tabs { text.trim_start_matches('\t') } else { text };
            if text == name {
                return Some(source.text[begin..start].to_owned());
            }
        }
        None
    }

    /// Consumes one physical line and returns its start offset.
    fn next_physical(&mut self) -> Option<usize> {
        let start = self.at;
        let rest = &self.source.text[start..];
        if rest.is_empty() {
            return None;
        }
        self.at += rest.find('\n').map_or(rest.len(), |end| end + 1);
        Some(start)
    }

    /// Strips a trailing continuation character and reports whether there was one. A doubled escape
    /// character is not a continuation.
    fn strip_continuation<'a>(&self, line: &'a str) -> (&'a str, bool) {
        let part = line.trim_end_matches([' ', '\t']).strip_suffix(self.escape);
        match part.filter(|part| !part.ends_with(self.escape)) {
            Some(part) => (part, true),
            None => (line, false),
        }
    }
}
