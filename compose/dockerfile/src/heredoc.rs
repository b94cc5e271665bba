//! Heredocs: inline files delimited by `<<NAME` and `NAME` (Dockerfile reference,
//! "Here-Documents").

use std::collections::BTreeSet;

use crate::diagnostic::{Diagnostic, SourceLocation};
use crate::expandable_string::variables;
use crate::expansion_limit::ExpansionBudget;
use crate::shell::{self, LexOptions};
use crate::variable_scope::Scope;

/// An inline file attached to an instruction.
#[derive(Debug, Clone)]
pub struct Heredoc {
    /// The delimiter, which COPY and ADD also use as the file name.
    pub name: String,
    /// The raw body as written in the Dockerfile.
    pub(crate) lines: String,
    marker: Marker,
    location: SourceLocation,
}

/// A heredoc opener: `<<NAME`, `<<-NAME` or `<<"NAME"`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) name: String,
    /// Whether leading tabs are stripped (`<<-`).
    pub(crate) strip_tabs: bool,
    /// Whether variables are expanded. True if no part of the delimiter is quoted.
    expands: bool,
}

impl Marker {
    /// Parses `word` as a heredoc opener.
    pub(crate) fn parse(word: &str) -> Option<Self> {
        let name = word.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix("<<")?;
        let (name, strip_tabs) = match name.strip_prefix('-') {
            Some(name) => (name, true),
            None => (name, false),
        };
        let name = name.trim_start();
        if name.is_empty() || name.contains('<') {
            return None;
        }
        let style = LexOptions { keep_unset: true, ..LexOptions::new('\\') };
        let words =
            |style| shell::words(name, style, &ExpansionBudget::default(), &mut |_| None).ok();
        let [name] = <[String; 1]>::try_from(words(style)?).ok()?;
        // The delimiter is quoted if lexing removed any quote characters.
        let quotes = |text: &str| text.matches(['\'', '"']).count();
        let quoted = words(LexOptions { keep_quotes: true, ..style })?.concat();
        Some(Self { expands: quotes(&name) == quotes(&quoted), name, strip_tabs })
    }

    /// Returns the heredoc openers in `line`, in order.
    pub(crate) fn find_all(line: &str) -> Vec<Self> {
        if !line.contains("<<") {
            return Vec::new();
        }
        let style = LexOptions {
            keep_quotes: true,
            keep_escapes: true,
            keep_unset: true,
            ..LexOptions::new('\\')
        };
        // A line with an unterminated quote has no heredocs.
        let words = shell::words(line, style, &ExpansionBudget::default(), &mut |_| None)
            .unwrap_or_default();
        words.iter().filter_map(|word| Self::parse(word)).collect()
    }
}

impl Heredoc {
    pub(crate) fn new(marker: Marker, lines: String, location: SourceLocation) -> Self {
        Self { name: marker.name.clone(), lines, marker, location }
    }

    /// Returns the location where the body starts.
    pub(crate) fn location(&self) -> &SourceLocation {
        &self.location
    }

    /// Returns the body, with leading tabs stripped for `<<-`.
    #[must_use]
    pub fn content(&self) -> String {
        if !self.marker.strip_tabs {
            return self.lines.clone();
        }
        let lines = self.lines.split_inclusive('\n');
        lines.map(|line| line.trim_start_matches('\t')).collect()
    }

    /// Returns the file contents for COPY and ADD. Variables are expanded unless the delimiter is
    /// quoted.
    ///
    /// # Errors
    ///
    /// Fails if a `${` is unterminated, a `${NAME?message}` variable is unset, or the result
    /// exceeds 1 MiB or the limit shared by all stages.
    pub fn expand(&self, scope: &Scope) -> Result<String, Diagnostic> {
        let content = self.content();
        if !self.marker.expands {
            return Ok(content);
        }
        let expanded = scope.word(&content, Self::style());
        expanded.map_err(|reason| self.location.error(format!("<<{}: {reason}", self.name)))
    }

    pub(crate) fn variables(&self) -> BTreeSet<String> {
        match self.marker.expands {
            true => variables(&self.content(), Self::style()),
            false => BTreeSet::new(),
        }
    }

    /// Returns the lexer options for a heredoc body, in which quotes are literal.
    fn style() -> LexOptions {
        LexOptions { ignore_quotes: true, ..LexOptions::new('\\') }
    }
}
