//! Parses `.env` files (Compose Specification, "Env_file format"): `NAME=VALUE` lines with quoting
//! and interpolation. A bare name inherits its value from the environment.
//!
//! Any line may be part of a password or a key, so errors and warnings quote only valid names.

mod change;
mod edit;
mod stored;

use std::cell::Cell;
use std::collections::BTreeMap;

pub use self::change::{Format, RawLineBreak, change, remove};
pub(crate) use self::edit::without_bare_names;
pub use self::edit::{Entry, assign, entries};
pub use self::stored::{StoredVariableError, StoredVariables};
use crate::diagnostic::{Diagnostic, MissingInput, group};
pub use crate::interpolate::InterpolationError;
use crate::interpolate::substitute;
use crate::text::{LINE_BREAKS, describe_invisible, is_invisible, line_after, lines};

/// Maximum total size in bytes of a file's values. Values can reference each other and grow
/// exponentially.
const MAX_TOTAL_BYTES: usize = 4 << 20;
/// Maximum number of references to unset variables that are recorded per file.
const MAX_UNSET_REFERENCES: usize = 10_000;

/// An error in an env file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {source}")]
pub struct DotenvError {
    /// The line on which the entry begins, starting at 1.
    pub line: usize,
    /// The problem with the entry.
    pub source: EntryError,
}

impl DotenvError {
    /// Returns the variable that would resolve the error, if there is one.
    #[must_use]
    pub fn missing_input(&self) -> Option<MissingInput> {
        match &self.source {
            EntryError::Interpolation { source, .. } => source.missing_input(),
            _ => None,
        }
    }
}

/// An invalid entry in an env file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// The line is neither an assignment nor a bare name.
    #[error("expected NAME=VALUE; put quotes around a value that has several lines")]
    Name,
    /// The name in a file without quoting is empty or has a space.
    #[error(
        "expected NAME=VALUE without a space before \"=\"; this format has neither \"export\" nor \
         values with several lines"
    )]
    RawName,
    /// The name contains a character that editors do not show.
    #[error("the name contains {}", describe_invisible(*.0))]
    Invisible(char),
    /// The value of the named variable has no closing quote.
    #[error("{0:?}: unterminated quote")]
    UnterminatedQuote(String),
    /// The value cannot be interpolated.
    #[error("{name:?}: {source}")]
    Interpolation {
        /// The variable being assigned.
        name: String,
        /// The cause.
        source: InterpolationError,
    },
    /// The values up to this entry exceed the size limit for a file.
    #[error("the values expand to more than {MAX_TOTAL_BYTES} bytes")]
    TooLarge,
}

/// A warning about unset variables that expanded to empty strings. The cause may be an
/// unescaped `$` in a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsetVariable {
    /// Line on which the first affected assignment starts (1-based).
    pub line: u32,
    /// Column at which the first affected assignment starts, in characters (1-based).
    pub column: u32,
    /// Warning text. It names the assigned variables, and the unset variables that are in braces.
    pub message: String,
}

impl UnsetVariable {
    /// Converts the warning to a diagnostic without a source line.
    #[must_use]
    pub fn diagnostic(&self, file: &str) -> Diagnostic {
        Diagnostic {
            file: file.to_owned(),
            line: self.line as usize,
            column: self.column as usize,
            message: self.message.clone(),
            source_line: String::new(),
        }
    }
}

/// Parses an env file into `variables`, which may hold values from earlier files, and returns
/// one warning for all unset variables. During interpolation, `lookup` takes precedence over
/// `variables`.
///
/// # Errors
///
/// Returns an error for the first invalid line, with its line number but without the value, which
/// may be a password.
pub fn parse(
    text: &str,
    variables: &mut BTreeMap<String, String>,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<UnsetVariable>, DotenvError> {
    parse_counted(text, variables, lookup, &Cell::new(0))
}

/// Adds the size of a variable's value to `copied`, and returns the value.
fn count_copy(copied: &Cell<usize>, value: Option<String>) -> Option<String> {
    value.inspect(|value| copied.set(copied.get() + value.len()))
}

/// Parses like [`parse`], and adds the size in bytes of each variable that it reads to `copied`.
pub(crate) fn parse_counted(
    text: &str,
    variables: &mut BTreeMap<String, String>,
    lookup: &dyn Fn(&str) -> Option<String>,
    copied: &Cell<usize>,
) -> Result<Option<UnsetVariable>, DotenvError> {
    let mut rest = text;
    let mut total = 0;
    let mut unset_references = Vec::new();

    loop {
        rest = rest.trim_start();
        let before = &text[..text.len() - rest.len()];
        if let Some(comment) = rest.strip_prefix('#') {
            rest = split_line(comment).1;
            continue;
        }
        if rest.is_empty() {
            return Ok(unset_warning(&unset_references));
        }

        let line_error = |source| DotenvError { line: line_after(before), source };
        if copied.get() > MAX_TOTAL_BYTES {
            return Err(line_error(EntryError::TooLarge));
        }

        let (name, value) = parse_name(rest).map_err(line_error)?;
        let Some(value) = value else {
            // A bare name takes its value from `lookup`, and is skipped if it has none.
            variables
                .extend(count_copy(copied, lookup(name)).map(|value| (name.to_owned(), value)));
            rest = split_line(rest).1;
            continue;
        };

        let interpolation_error =
            |source| line_error(EntryError::Interpolation { name: name.to_owned(), source });
        let (value, after) = parse_value(value)
            .ok_or_else(|| line_error(EntryError::UnterminatedQuote(name.to_owned())))?;
        rest = after;
        let value = match value {
            ParsedValue::Literal(value) => value,
            ParsedValue::Template(value) => {
                let known = |name: &str| {
                    count_copy(copied, lookup(name).or_else(|| variables.get(name).cloned()))
                };
                let mut unset = Vec::new();
                let replaced =
                    substitute(&value, &known, &mut unset).map_err(interpolation_error)?;
                unset.sort();
                unset.dedup();
                unset.truncate(MAX_UNSET_REFERENCES - unset_references.len());

                // The text after a `$` without a brace is often the rest of a password.
                let has_only_braces = value.split('$').skip(1).all(|rest| rest.starts_with('{'));
                for unset in unset {
                    let unset = has_only_braces.then_some(unset);
                    unset_references.push(UnsetReference { before, name, unset });
                }
                replaced
            }
        };

        total += value.len();
        if total > MAX_TOTAL_BYTES {
            return Err(line_error(EntryError::TooLarge));
        }
        // Docker Compose skips assignments with an empty name.
        if !name.is_empty() {
            variables.insert(name.to_owned(), value);
        }
    }
}

/// Splits `text` at its first line break.
fn split_line(text: &str) -> (&str, &str) {
    text.split_once(LINE_BREAKS).unwrap_or((text, ""))
}

/// A reference to an unset variable.
struct UnsetReference<'a> {
    /// The text before the assignment.
    before: &'a str,
    /// The assigned variable.
    name: &'a str,
    /// The unset variable, if its name may be shown.
    unset: Option<String>,
}

/// Builds one warning for all `references`.
fn unset_warning(references: &[UnsetReference<'_>]) -> Option<UnsetVariable> {
    let before = references.first()?.before;
    let assigned = group::list(references.iter().map(|reference| reference.name));
    let unset: Option<Vec<&str>> =
        references.iter().map(|reference| reference.unset.as_deref()).collect();
    let problem = match unset {
        Some(names) => group::unset_variables(&names),
        None => "a $ starts a variable that is not set; defaulting to an empty string".to_owned(),
    };

    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let same_line = before.rsplit(LINE_BREAKS).next().unwrap_or_default();
    Some(UnsetVariable {
        line: number(line_after(before)),
        column: number(same_line.chars().count() + 1),
        message: format!("{assigned}: {problem} (use $$ for a literal dollar sign)"),
    })
}

/// A line of a file that has no quoting or interpolation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawEntry<'a> {
    /// The line's number, starting at 1.
    pub line: usize,
    /// The variable's name.
    pub name: &'a str,
    /// The value, or `None` for a bare name.
    pub value: Option<&'a str>,
}

/// Returns the entries of a file in the format of `docker run --env-file`, which Compose calls `raw`.
/// An entry is an error if its name is empty or contains whitespace.
pub fn raw_entries(text: &str) -> impl Iterator<Item = Result<RawEntry<'_>, DotenvError>> {
    let trimmed = lines(text).map(|line| line.trim_end_matches(LINE_BREAKS).trim_start());
    let entries = trimmed.zip(1..).filter(|(text, _)| !text.is_empty() && !text.starts_with('#'));
    entries.map(|(text, line)| {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (text, None),
        };

        check_visible(name).map_err(|source| DotenvError { line, source })?;
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(DotenvError { line, source: EntryError::RawName });
        }
        Ok(RawEntry { line, name, value })
    })
}

fn check_visible(name: &str) -> Result<(), EntryError> {
    let invisible = name.chars().find(|character| is_invisible(*character));
    invisible.map_or(Ok(()), |character| Err(EntryError::Invisible(character)))
}

/// Parses an env file with `format: raw`, taking values verbatim. A bare name gets its value from
/// `lookup`.
///
/// # Errors
///
/// Returns an error for the first variable name that is empty or contains whitespace.
pub(crate) fn parse_raw(
    text: &str,
    variables: &mut BTreeMap<String, String>,
    lookup: &dyn Fn(&str) -> Option<String>,
    copied: &Cell<usize>,
) -> Result<(), DotenvError> {
    for entry in raw_entries(text) {
        let RawEntry { line, name, value } = entry?;
        let value = value.map(str::to_owned).or_else(|| count_copy(copied, lookup(name)));
        if copied.get() > MAX_TOTAL_BYTES {
            return Err(DotenvError { line, source: EntryError::TooLarge });
        }
        variables.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(())
}

/// Splits `text` into a variable name and the text after `=` or `:` (`None` for a bare name).
fn parse_name(text: &str) -> Result<(&str, Option<&str>), EntryError> {
    let text = match text.strip_prefix("export") {
        Some(after) if after.starts_with([' ', '\t']) => after.trim_start_matches([' ', '\t']),
        _ => text,
    };
    let end = text.find(['=', ':', '\n', '\r']).unwrap_or(text.len());
    let name = text[..end].trim();
    let allowed = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '-' | '[' | ']');
    check_visible(name)?;
    if !name.chars().all(allowed) {
        return Err(EntryError::Name);
    }
    let value = text[end..].strip_prefix(['=', ':']);
    let spaces = |c: char| c.is_whitespace() && !LINE_BREAKS.contains(&c);
    Ok((name, value.map(|value| value.trim_start_matches(spaces))))
}

/// A value before interpolation. Single-quoted values are literal.
enum ParsedValue {
    Literal(String),
    Template(String),
}

/// Parses the value at the start of `text` and returns it with the remaining input. Quoted values
/// may span lines.
/// Returns `None` if a quote is not closed.
fn parse_value(text: &str) -> Option<(ParsedValue, &str)> {
    let mut chars = text.chars();
    let Some(quote @ ('"' | '\'')) = chars.next() else {
        let (line, after) = split_line(text);
        let value = line.split_once(" #").map_or(line, |(value, _)| value);
        return Some((ParsedValue::Template(value.trim_end().to_owned()), after));
    };

    let mut inner = String::new();
    loop {
        match chars.next()? {
            '\\' => match (quote, chars.next()?) {
                (_, c) if c == quote => inner.push(c),
                ('"', 'a') => inner.push('\u{7}'),
                ('"', 'b') => inner.push('\u{8}'),
                ('"', 'f') => inner.push('\u{c}'),
                ('"', 'n') => inner.push('\n'),
                ('"', 'r') => inner.push('\r'),
                ('"', 't') => inner.push('\t'),
                ('"', 'v') => inner.push('\u{b}'),
                ('"', '\\') => inner.push('\\'),
                // Interpolation turns `$$` into a literal dollar sign.
                ('"', '$') => inner.push_str("$$"),
                (_, c) => inner.extend(['\\', c]),
            },
            c if c == quote => break,
            // The value must not depend on the line breaks with which the file was saved.
            '\r' if chars.as_str().starts_with('\n') => {}
            '\r' => inner.push('\n'),
            c => inner.push(c),
        }
    }

    let parsed =
        if quote == '"' { ParsedValue::Template(inner) } else { ParsedValue::Literal(inner) };
    Some((parsed, chars.as_str()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    fn parse(text: &str) -> Result<BTreeMap<String, String>, String> {
        let mut variables = BTreeMap::new();
        let lookup = |name: &str| (name == "OUTSIDE").then(|| "out".to_owned());
        super::parse(text, &mut variables, &lookup)
            .map(|_| variables)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn unset_warning_has_location_but_not_value() {
        let text =
            "# é\nA='a$b'\nB=\"x\n$A\"\n  PASSWORD=secret$word1$word1$OUTSIDE\nC=$$d${E:-e}$2";
        let mut read = BTreeMap::new();
        let lookup = |name: &str| (name == "OUTSIDE").then(|| "out".to_owned());
        let unset = super::parse(text, &mut read, &lookup).unwrap();
        assert_eq!((read["PASSWORD"].as_str(), read["C"].as_str()), ("secretout", "$de$2"));
        let shown: Vec<String> =
            unset.iter().map(|warning| warning.diagnostic(".env").to_string()).collect();
        assert_eq!(shown.len(), 1, "{shown:?}");
        let expected = ".env:5:3: PASSWORD: a $ starts a variable that is not set";
        assert!(shown[0].starts_with(expected) && !shown[0].contains("word1"), "{shown:?}");
        let many = "A=${B}\nC=${D}\n".repeat(50_000);
        let message = super::parse(&many, &mut BTreeMap::new(), &lookup).unwrap().unwrap().message;
        assert!(message.starts_with("A, C: the variables B, D are not set"), "{message}");
    }

    #[test]
    fn raw_values_are_verbatim() {
        let lookup = |name: &str| (name == "OUTSIDE").then(|| "out".to_owned());
        let read = |text: &str| {
            let mut read = BTreeMap::new();
            super::parse_raw(text, &mut read, &lookup, &Default::default()).map(|()| read)
        };
        let all = read("A=a # $b \r  # note\n B='c'\r\nOUTSIDE\nNOWHERE\nD=\n").unwrap();
        let values: Vec<&str> = all.values().map(String::as_str).collect();
        assert_eq!(values, ["a # $b ", "'c'", "", "out"]);
        for (text, line) in [("A=1\n=2", "line 2"), ("A B=1", "line 1")] {
            assert!(read(text).unwrap_err().to_string().starts_with(line), "{text}");
        }
    }

    #[test]
    fn parses_quoted_and_unquoted_values() {
        let text = "# top\nA=1\nexport B = two # note\nC='a # b'\nD=\"x\\ny\"\nE=\nF: yaml\n";
        let read = parse(text).unwrap();
        let values: Vec<&str> = read.values().map(String::as_str).collect();
        assert_eq!(values, ["1", "two", "a # b", "x\ny", "", "yaml"]);
        assert!(parse("no assignment").is_err());
    }

    #[test]
    fn line_breaks_do_not_change_values_or_line_numbers() {
        let text = "# note\nA=1\nEMPTY=\nOUTSIDE\nKEY='x\ny' # note\nB=\"$A\n\"\n";
        let clean = parse(text).unwrap();
        assert_eq!(clean.len(), 5);
        for line_break in ["\r\n", "\r"] {
            assert_eq!(parse(&text.replace('\n', line_break)).unwrap(), clean);
            let error = parse(&format!("{text}a b").replace('\n', line_break)).unwrap_err();
            assert!(error.starts_with("line 9: "), "{error}");
        }
    }

    #[test]
    fn errors_name_the_cause_but_no_part_of_a_value() {
        for (text, cause) in [
            (
                "KEY=-----BEGIN KEY-----\nhush+/hush\n-----END KEY-----",
                "line 2: expected NAME=VALUE; put quotes",
            ),
            ("KEY='it's hush'", "line 1: expected NAME=VALUE"),
            ("KEY=hush${hush", "no closing }"),
            ("KEY=${hush!}", "invalid interpolation"),
            ("KEY=${1hush}", "invalid variable name"),
            ("KEY=\"hush", "unterminated quote"),
            ("KEY\u{200b}=hush", "U+200B"),
            ("K\0E\0Y\0=\0hush", "save the file as UTF-8"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hush"), "{text}: {error}");
        }
    }

    #[test]
    fn interpolates_unless_single_quoted() {
        let text = "A=1\nB=${A}2\nC=\"$B $OUTSIDE\"\nD='$A'\nE=\"\\$A\"\nOUTSIDE\nNOWHERE\n";
        let read = parse(text).unwrap();
        let values: Vec<&str> = read.values().map(String::as_str).collect();
        assert_eq!(values, ["1", "12", "12 out", "$A", "$A", "out"]);
    }

    #[test]
    fn a_backslash_escapes_one_character_and_only_once() {
        for (value, expected) in [
            (r#""a \" b" # note"#, r#"a " b"#),
            (r#""a\\nb""#, r"a\nb"),
            (r#""a\\\nb""#, "a\\\nb"),
            (r#""\t\r\$\x""#, "\t\r$\\x"),
            (r#""ends with \\""#, r"ends with \"),
            (r"'it\'s \n \\'", r"it's \n \\"),
            (r#"a\"b\n"#, r#"a\"b\n"#),
            ("\"two\nlines\"", "two\nlines"),
        ] {
            let read = parse(&format!("A={value}\n")).unwrap();
            assert_eq!(read.get("A").map(String::as_str), Some(expected), "{value}");
        }
        for value in [r#""a"#, r#""a \""#, "'a", r"'a\'", "\""] {
            assert!(parse(&format!("A={value}\n")).is_err(), "{value}");
        }
    }

    #[test]
    fn limits_exponential_expansion() {
        let doubled = (1..40).map(|n| format!("A{n}=$A{0}$A{0}\n", n - 1));
        let text = format!("A0=0123456789\n{}", doubled.collect::<String>());
        assert!(parse(&text).unwrap_err().contains("more than"));
    }
}
