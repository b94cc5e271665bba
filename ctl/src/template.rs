//! Templates as Go's text/template and Docker's `--format` have them. Pure: a template and a value make a text.
//!
//! It follows the semantics of <https://pkg.go.dev/text/template>, with Docker's functions beside Go's; `call` and
//! the escapes of web pages are left out.

mod function;
mod lex;
mod parse;
mod printf;
mod run;

use std::fmt;

use shoal_docker::{Nothing, Value};

pub(crate) use printf::quoted;

/// A text with actions in it: `{{.Name}} is {{.State | upper}}`.
#[derive(Debug, Clone)]
pub(crate) struct Template {
    source: String,
    tree: parse::Tree,
}

/// What is wrong with a template, or with its use, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Error {
    /// Bytes before it.
    at: usize,
    what: String,
}

impl Error {
    fn new(at: usize, what: impl Into<String>) -> Self {
        Self { at, what: what.into() }
    }

    fn show(&self, source: &str) -> String {
        let before = source.get(..self.at).unwrap_or(source);
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().len() + 1;
        format!("template: {line}:{column}: {}", self.what)
    }
}

impl Template {
    /// # Errors
    /// What is wrong with it, with line and column.
    pub(crate) fn parse(source: &str) -> Result<Self, String> {
        let tree = lex::pieces(source).and_then(|pieces| parse::tree(source, pieces));
        let tree = tree.map_err(|error| error.show(source))?;
        Ok(Self { source: source.to_owned(), tree })
    }

    /// The text that it makes of a value.
    ///
    /// # Errors
    /// The value does not have what is asked for, or a function can't do anything with it.
    pub(crate) fn render(&self, value: &Value) -> Result<String, String> {
        run::run(&self.tree, value, false).map_err(|error| error.show(&self.source))
    }

    /// The text that it makes of the heads of columns: as in Docker, functions that change texts leave them.
    ///
    /// # Errors
    /// As of [`Self::render`].
    pub(crate) fn heads(&self, heads: &Value) -> Result<String, String> {
        run::run(&self.tree, heads, true).map_err(|error| error.show(&self.source))
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod view_tests;
