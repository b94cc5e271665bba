//! Parses and evaluates `--filter KEY=VALUE` for list commands.

pub mod ancestor;
pub mod container;
mod error;
pub mod image;
pub mod network;
pub mod task;
pub mod volume;

use regex::bytes::{RegexSet, RegexSetBuilder};

pub use error::FilterError;
pub use shoal_proto::spec::label::has_label;

/// Maximum compiled size of a listing's name patterns, which bounds the time to match a name.
const MAX_PATTERN_BYTES: usize = 128 << 10;

/// A parsed `KEY=VALUE` filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// A key that the command supports.
    pub key: &'static str,
    /// The text after the first `=`, trimmed.
    pub value: String,
}

impl Filter {
    /// Parses a filter whose key must be in `known`.
    ///
    /// # Errors
    ///
    /// Returns an error if `text` is not `KEY=VALUE` or the key is unknown.
    pub fn parse(text: &str, known: &[&'static str]) -> Result<Self, FilterError> {
        let Some((key, value)) = text.split_once('=') else {
            return Err(FilterError::Syntax { text: text.to_owned(), keys: known.to_vec() });
        };
        match known.iter().find(|known| known.eq_ignore_ascii_case(key.trim())) {
            Some(key) => Ok(Self { key, value: value.trim().to_owned() }),
            None => Err(FilterError::UnknownKey { key: key.to_owned(), keys: known.to_vec() }),
        }
    }

    /// Parses a filter and validates a `name` value as a regular expression.
    ///
    /// # Errors
    ///
    /// Returns an error if [`Self::parse`] fails or the pattern is invalid.
    pub fn with_pattern(text: &str, known: &[&'static str]) -> Result<Self, FilterError> {
        let filter = Self::parse(text, known)?;
        if filter.key == "name" {
            name_patterns(std::slice::from_ref(&filter))?;
        }
        Ok(filter)
    }

    /// Returns the filter if its value is in `values`.
    ///
    /// # Errors
    /// Returns [`FilterError::InvalidValue`] otherwise.
    pub fn one_of(self, values: &[impl AsRef<str>]) -> Result<Self, FilterError> {
        let values: Vec<&str> = values.iter().map(AsRef::as_ref).collect();
        match values.contains(&self.value.as_str()) {
            true => Ok(self),
            false => Err(self.invalid(&format!("one of {}", values.join(", ")))),
        }
    }

    /// Returns the filter if its value is a boolean.
    ///
    /// # Errors
    /// Returns [`FilterError::InvalidValue`] otherwise.
    pub fn boolean(self) -> Result<Self, FilterError> {
        match parse_bool(&self.value) {
            Some(_) => Ok(self),
            None => Err(self.invalid("true or false")),
        }
    }

    fn invalid(self, expected: &str) -> FilterError {
        FilterError::InvalidValue {
            key: self.key,
            value: self.value,
            expected: expected.to_owned(),
        }
    }
}

/// Returns whether an object passes the filters. At least one filter per key must match, except
/// that every `label` and `label!` filter must match, as in Docker.
pub fn passes_filters(filters: &[Filter], matches: impl Fn(&Filter) -> bool) -> bool {
    filters.iter().enumerate().all(|(index, filter)| {
        if filter.key.starts_with("label") {
            return matches(filter);
        }
        // Evaluate each key once, at its first filter.
        let has_key = |other: &Filter| other.key == filter.key;
        let was_evaluated = filters[..index].iter().rev().any(has_key);
        was_evaluated || filters[index..].iter().any(|other| has_key(other) && matches(other))
    })
}

/// Compiles the `name=` filters for node-local objects and networks. As in Docker, they are
/// unanchored regular expressions.
fn name_patterns(filters: &[Filter]) -> Result<RegexSet, FilterError> {
    let names = filters.iter().filter(|filter| filter.key == "name").map(|filter| &filter.value);
    // Names are ASCII, and so are Docker's `\w` and `\d`.
    RegexSetBuilder::new(names)
        .unicode(false)
        .size_limit(MAX_PATTERN_BYTES)
        .build()
        .map_err(FilterError::Pattern)
}

/// Parses a boolean filter value, such as that of `dangling=`, as Docker does.
pub fn parse_bool(value: &str) -> Option<bool> {
    match value {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

/// Matches `text` against a glob pattern. `*` and `?` do not match a slash.
pub fn wildcard(pattern: &str, text: &str) -> bool {
    let text: Vec<char> = text.chars().collect();
    // `matched[n]` is whether the pattern so far matches the first n characters. Backtracking
    // would let a client's pattern take exponential time.
    let mut matched: Vec<bool> = (0..=text.len()).map(|length| length == 0).collect();
    for symbol in pattern.chars() {
        // A symbol other than `*` consumes exactly one character, so every match grows by one.
        if symbol != '*' {
            matched.rotate_right(1);
            matched[0] = false;
        }
        for (index, &next) in text.iter().enumerate() {
            match symbol {
                '*' => matched[index + 1] |= matched[index] && next != '/',
                '?' => matched[index + 1] &= next != '/',
                _ => matched[index + 1] &= next == symbol,
            }
        }
    }
    matched[text.len()]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn work_per_object_is_bounded() {
        let mut filters = vec![Filter::with_pattern("name=a{200}", &["name"]).unwrap(); 99];
        assert!(name_patterns(&filters).is_err());
        filters.push(Filter { key: "name", value: "last".to_owned() });
        let calls = std::cell::Cell::new(0);
        assert!(passes_filters(&filters, |filter| {
            calls.set(calls.get() + 1);
            filter.value == "last"
        }));
        assert_eq!(calls.get(), 100);
    }

    const KNOWN: [&str; 2] = ["name", "state"];

    #[test]
    fn unknown_key_error_lists_valid_keys() {
        assert_eq!(Filter::parse("name=a=b", &KNOWN).unwrap().value, "a=b");
        assert_eq!(Filter::parse("Name = a", &KNOWN).unwrap().value, "a");
        for wrong in ["name", "nme=a", "=a"] {
            let error = Filter::parse(wrong, &KNOWN).unwrap_err().to_string();
            assert!(error.contains("name, state"), "{error}");
        }
    }

    #[test]
    fn one_of_each_key_must_match() {
        let filter = |text: &str| Filter::parse(text, &KNOWN).unwrap();
        let filters = [filter("name=a"), filter("name=b"), filter("state=up")];
        let shown = |name: &str, state: &str| {
            passes_filters(&filters, |filter| match filter.key {
                "name" => filter.value == name,
                _ => filter.value == state,
            })
        };
        assert!(shown("a", "up") && shown("b", "up"));
        assert!(!shown("c", "up") && !shown("a", "down"));
        assert!(passes_filters(&[], |_| false));
    }

    #[test]
    fn wildcards_do_not_match_slashes() {
        for (pattern, text, expected) in [
            ("a*", "abc", true),
            ("a?c", "abc", true),
            ("*/b", "a/b", true),
            ("*", "a/b", false),
            ("ab", "abc", false),
            ("*c", "abcbc", true),
            ("************************b", "aaaaaaaaaaaaaaaaaaaaaaaa", false),
        ] {
            assert_eq!(wildcard(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn label_selector_value_is_optional() {
        let labels = BTreeMap::from([("team".to_owned(), "a".to_owned())]);
        assert!(has_label(&labels, "team") && has_label(&labels, "team=a"));
        assert!(!has_label(&labels, "team=b") && !has_label(&labels, "a"));
    }
}
