//! Errors and warnings with a source location, displayed as `app.yml:7:5: …` followed by the source
//! line.

use std::fmt;

/// Maximum number of diagnostics to report.
pub const MAX_DIAGNOSTICS: usize = 100;

/// One error or warning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnostic {
    /// File name as given by the user.
    pub file: String,
    /// Line number, starting at 1.
    pub line: usize,
    /// Column in characters, starting at 1.
    pub column: usize,
    /// Description of the problem.
    pub message: String,
    /// The offending source line. Empty if it is too long to display.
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

/// Something that a file refers to, and that its user could supply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MissingInput {
    /// A variable without which the file is invalid.
    RequiredVariable {
        /// The variable name.
        name: String,
        /// The file's explanation, which may be empty.
        hint: String,
    },
    /// The name of a variable that defaults to an empty string.
    UnsetVariable(String),
    /// The absolute path of a file that does not exist.
    File(String),
}

/// A list of errors, ordered by source location.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Errors {
    list: Vec<Diagnostic>,
    missing: Vec<MissingInput>,
}

impl Errors {
    /// Returns the errors in source order. Never empty if `self` was returned as an error.
    #[must_use]
    pub fn as_slice(&self) -> &[Diagnostic] {
        &self.list
    }

    /// Returns the inputs that were found to be missing, whether or not they caused an error.
    #[must_use]
    pub fn missing(&self) -> &[MissingInput] {
        &self.missing
    }

    /// Adds inputs that were found to be missing.
    #[must_use]
    pub fn with_missing(mut self, inputs: impl IntoIterator<Item = MissingInput>) -> Self {
        self.missing.extend(inputs);
        self
    }

    /// Adds an error, unless the list is full.
    pub fn push(&mut self, error: Diagnostic) {
        if !self.is_full() {
            self.list.push(error);
        }
    }

    /// Returns whether the list has reached [`MAX_DIAGNOSTICS`], so that further errors are
    /// dropped.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.list.len() >= MAX_DIAGNOSTICS
    }

    /// Returns `value` if no errors were recorded.
    ///
    /// # Errors
    ///
    /// Returns the recorded errors sorted by line and column. They must all belong to one file.
    pub fn into_result<T>(mut self, value: T) -> Result<T, Self> {
        self.list.sort_by_key(|error| (error.line, error.column));
        if self.list.is_empty() { Ok(value) } else { Err(self) }
    }
}

impl From<Diagnostic> for Errors {
    fn from(error: Diagnostic) -> Self {
        vec![error].into()
    }
}

/// The diagnostics must already be sorted.
impl From<Vec<Diagnostic>> for Errors {
    fn from(errors: Vec<Diagnostic>) -> Self {
        Self { list: errors, missing: Vec::new() }
    }
}

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, error) in self.list.iter().enumerate() {
            if number > 0 {
                writeln!(f)?;
            }
            error.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for Errors {}
