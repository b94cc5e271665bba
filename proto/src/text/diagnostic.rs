//! What is wrong with a file that somebody wrote, and where: `app.yml:7:5: …` with the line below it.

use std::fmt;

/// Nobody reads more at once.
pub const MOST_SHOWN: usize = 100;

/// One error or warning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnostic {
    /// The file as the user gave it.
    pub file: String,
    /// From 1.
    pub line: usize,
    /// From 1, in characters.
    pub column: usize,
    /// What it is about, and why.
    pub message: String,
    /// The line of the file; empty where it is too long to be shown.
    pub source_line: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, column, message, source_line } = self;
        write!(f, "{file}:{line}:{column}: {message}")?;
        if !source_line.trim().is_empty() {
            let number = line.to_string();
            let margin = " ".repeat(number.len());
            let before = source_line.chars().take(column.saturating_sub(1));
            let indent: String = before.map(|c| if c == '\t' { '\t' } else { ' ' }).collect();
            write!(f, "\n {number} | {source_line}\n {margin} | {indent}^")?;
        }
        Ok(())
    }
}

impl std::error::Error for Diagnostic {}

/// One or more things that are wrong, in the order of their places.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Errors(Vec<Diagnostic>);

impl Errors {
    /// In the order of their places; never empty where it is returned as an error.
    #[must_use]
    pub fn as_slice(&self) -> &[Diagnostic] {
        &self.0
    }

    /// Adds one, while they are not too many.
    pub fn push(&mut self, error: Diagnostic) {
        if !self.is_full() {
            self.0.push(error);
        }
    }

    /// Whether further errors are not shown.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.0.len() >= MOST_SHOWN
    }

    /// The value, if nothing is wrong.
    ///
    /// # Errors
    /// Those that there are, all of one file.
    pub fn or<T>(mut self, value: T) -> Result<T, Self> {
        self.0.sort_by_key(|error| (error.line, error.column));
        if self.0.is_empty() { Ok(value) } else { Err(self) }
    }
}

impl From<Diagnostic> for Errors {
    fn from(error: Diagnostic) -> Self {
        Self(vec![error])
    }
}

/// They are in order already.
impl From<Vec<Diagnostic>> for Errors {
    fn from(errors: Vec<Diagnostic>) -> Self {
        Self(errors)
    }
}

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, error) in self.0.iter().enumerate() {
            if number > 0 {
                writeln!(f)?;
            }
            error.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for Errors {}
