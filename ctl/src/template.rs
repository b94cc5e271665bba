//! Go `text/template` implementation for Docker's `--format` option. Performs no I/O.
//!
//! It follows <https://pkg.go.dev/text/template> and adds Docker's functions. `call`, `html` and
//! `js` are not supported.

mod function;
mod lex;
mod parse;
mod printf;
mod run;

use std::fmt;

use shoal_docker::{Nothing, Value};

pub(crate) use printf::quoted;

/// A parsed template, such as `{{.Name}} is {{.State | upper}}`.
#[derive(Debug, Clone)]
pub(crate) struct Template {
    source: String,
    tree: parse::Tree,
}

/// A parse or execution error with its position in the template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Error {
    /// Byte offset in the source.
    offset: usize,
    message: String,
}

impl Error {
    fn new(offset: usize, message: impl Into<String>) -> Self {
        Self { offset, message: message.into() }
    }

    fn show(&self, source: &str) -> String {
        let before = source.get(..self.offset).unwrap_or(source);
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().len() + 1;
        format!("template: {line}:{column}: {}", self.message)
    }
}

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    ///
    /// Returns a syntax error with its line and column.
    pub(crate) fn parse(source: &str) -> Result<Self, String> {
        let tree = lex::tokenize(source).and_then(|pieces| parse::tree(source, pieces));
        let tree = tree.map_err(|error| error.show(source))?;
        Ok(Self { source: source.to_owned(), tree })
    }

    /// Renders the template for `value`.
    ///
    /// # Errors
    ///
    /// Returns an error if a field does not exist or a function gets invalid arguments.
    pub(crate) fn render(&self, value: &Value) -> Result<String, String> {
        run::run(&self.tree, value, false).map_err(|error| error.show(&self.source))
    }

    /// Renders a table's header row. As in Docker, string-transforming functions leave headers
    /// unchanged.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Self::render`].
    pub(crate) fn render_header(&self, headers: &Value) -> Result<String, String> {
        run::run(&self.tree, headers, true).map_err(|error| error.show(&self.source))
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
