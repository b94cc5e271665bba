//! Files that stand in a Dockerfile: `<<NAME`, their lines, `NAME` (Dockerfile reference, "Here-Documents").

use std::collections::BTreeSet;

use crate::diagnostic::{Diagnostic, Place};
use crate::expandable::variables;
use crate::expansion_limit::Effort;
use crate::shell::{self, Style};
use crate::variable_scope::Scope;

/// Lines of a Dockerfile that are a file for an instruction.
#[derive(Debug, Clone)]
pub struct Heredoc {
    /// The word that ends it, which is also the file's name where COPY and ADD put it.
    pub name: String,
    /// As they stand in the Dockerfile.
    pub(crate) lines: String,
    marker: Marker,
    place: Place,
}

/// `<<NAME`, `<<-NAME`, `<<"NAME"`
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) name: String,
    /// `<<-`: tabs at the beginning of lines are left out.
    pub(crate) tabs: bool,
    /// None of the name is quoted: variables are replaced.
    expands: bool,
}

impl Marker {
    /// Reads a word that is one.
    pub(crate) fn read(word: &str) -> Option<Self> {
        let name = word.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix("<<")?;
        let (name, tabs) = match name.strip_prefix('-') {
            Some(name) => (name, true),
            None => (name, false),
        };
        let name = name.trim_start();
        if name.is_empty() || name.contains('<') {
            return None;
        }
        let style = Style { keep_unset: true, ..Style::new('\\') };
        let words = |style| shell::words(name, style, &Effort::default(), &mut |_| None).ok();
        let [name] = <[String; 1]>::try_from(words(style)?).ok()?;
        // The quotes that are lost are not the name's own.
        let quotes = |text: &str| text.matches(['\'', '"']).count();
        let quoted = words(Style { keep_quotes: true, ..style })?.concat();
        Some(Self { expands: quotes(&name) == quotes(&quoted), name, tabs })
    }

    /// Those of an instruction's line, in their order.
    pub(crate) fn all(line: &str) -> Vec<Self> {
        if !line.contains("<<") {
            return Vec::new();
        }
        let style =
            Style { keep_quotes: true, keep_escapes: true, keep_unset: true, ..Style::new('\\') };
        // A line whose quotes have no end has no heredocs.
        let words =
            shell::words(line, style, &Effort::default(), &mut |_| None).unwrap_or_default();
        words.iter().filter_map(|word| Self::read(word)).collect()
    }
}

impl Heredoc {
    pub(crate) fn new(marker: Marker, lines: String, place: Place) -> Self {
        Self { name: marker.name.clone(), lines, marker, place }
    }

    /// Where its lines begin.
    pub(crate) fn place(&self) -> &Place {
        &self.place
    }

    /// Its lines, without the tabs that `<<-` leaves out.
    #[must_use]
    pub fn content(&self) -> String {
        if !self.marker.tabs {
            return self.lines.clone();
        }
        let lines = self.lines.split_inclusive('\n');
        lines.map(|line| line.trim_start_matches('\t')).collect()
    }

    /// The file that COPY and ADD make of it: with the values of variables, unless its name is quoted.
    ///
    /// # Errors
    /// A `${` without an end, a value that `${NAME?why}` asks for, or more than a megabyte, or than all
    /// stages may have together.
    pub fn expand(&self, scope: &Scope) -> Result<String, Diagnostic> {
        let content = self.content();
        if !self.marker.expands {
            return Ok(content);
        }
        let expanded = scope.word(&content, Self::style());
        expanded.map_err(|reason| self.place.error(format!("<<{}: {reason}", self.name)))
    }

    pub(crate) fn variables(&self) -> BTreeSet<String> {
        match self.marker.expands {
            true => variables(&self.content(), Self::style()),
            false => BTreeSet::new(),
        }
    }

    /// Quotes are the file's own.
    fn style() -> Style {
        Style { ignore_quotes: true, ..Style::new('\\') }
    }
}
