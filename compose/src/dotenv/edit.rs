//! Splits an env file into its entries, and rewrites some of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{parse_name, parse_value, split_line};

/// An assignment or a bare name in an env file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The variable's name. Empty for an invalid entry, which extends to the end of the file.
    pub name: &'a str,
    /// The entry's bytes in the file, without the final line break.
    pub span: Range<usize>,
    pub(super) is_bare: bool,
}

/// Returns the entries of an env file in order, without interpolating them.
#[must_use]
pub fn entries(text: &str) -> Vec<Entry<'_>> {
    let after_line = |rest: &str| split_line(rest).0.len();
    let mut found = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let start = text.len() - rest.len();
        if rest.starts_with('#') {
            rest = rest[after_line(rest)..].trim_start();
            continue;
        }

        let (name, is_bare, length) = match parse_name(rest) {
            Ok((name, None)) => (name, true, after_line(rest)),
            Ok((name, Some(value))) => match parse_value(value) {
                Some((_, after)) => (name, false, rest.len() - after.len()),
                None => ("", false, rest.len()),
            },
            Err(_) => ("", false, rest.len()),
        };
        let end = start + rest[..length].trim_end().len();
        found.push(Entry { name, span: start..end, is_bare });
        rest = rest[length..].trim_start();
    }
    found
}

/// Returns an env file in which `variables` have their values. Their assignments are replaced in
/// place, and new ones come first, so that references to them find these values.
#[must_use]
pub fn assign(text: &str, variables: &BTreeMap<String, String>) -> String {
    let entries = entries(text);
    let assigned: BTreeSet<&str> = entries.iter().map(|entry| entry.name).collect();

    let mut result = String::new();
    for (name, value) in variables {
        if !assigned.contains(name.as_str()) {
            result.extend([name.as_str(), "=", quote(value).as_str(), "\n"]);
        }
    }

    let mut copied = 0;
    for entry in &entries {
        if let Some(value) = variables.get(entry.name) {
            result.push_str(&text[copied..entry.span.start]);
            result.extend([entry.name, "=", quote(value).as_str()]);
            copied = entry.span.end;
        }
    }
    result + &text[copied..]
}

/// Returns an env file with empty lines in place of its bare names.
pub(crate) fn without_bare_names(text: &str) -> String {
    let mut result = String::new();
    let mut copied = 0;
    for entry in entries(text).into_iter().filter(|entry| entry.is_bare) {
        result.push_str(&text[copied..entry.span.start]);
        copied = entry.span.end;
    }
    result + &text[copied..]
}

/// Writes a value in the simplest form, because applications have their own parsers for env files.
pub(super) fn quote(value: &str) -> String {
    if value.chars().all(|c| c.is_ascii_alphanumeric() || "_-.,:/@+=%".contains(c)) {
        return value.to_owned();
    }
    if !value.contains(['\'', '\\', '\n', '\r']) {
        return format!("'{value}'");
    }

    let mut quoted = String::from('"');
    for c in value.chars() {
        match c {
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '"' | '\\' | '$' => quoted.extend(['\\', c]),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assigning_keeps_the_other_lines() {
        let variables = [("A", "1"), ("NEW", "a b")].map(|(a, b)| (a.to_owned(), b.to_owned()));
        let text = "# A=0\nexport A=\"two\nlines\" # note\nB=$A\nA\nC='x";
        let expected = "NEW='a b'\n# A=0\nA=1 # note\nB=$A\nA=1\nC='x";
        assert_eq!(assign(text, &variables.into()), expected);
    }

    #[test]
    fn assigned_values_are_read_back_unchanged() {
        for value in ["", "a=b", " a # b ", "pa$$word${A}", "it's $A", "a\\n\"\r\nb\\", "é"] {
            let variables = BTreeMap::from([("A".to_owned(), value.to_owned())]);
            let mut read = BTreeMap::new();
            crate::dotenv::parse(&assign("A=old\n", &variables), &mut read, &|_| None).unwrap();
            assert_eq!(read, variables);
        }
    }

    #[test]
    fn removing_bare_names_keeps_the_line_numbers() {
        assert_eq!(without_bare_names("A\nB='x\nC'\n D\r\nE="), "\nB='x\nC'\n \r\nE=");
    }
}
