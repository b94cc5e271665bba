//! The regular expression of a log search, which takes linear time and bounded memory.
//!
//! Logs are stored as JSON. To skip records without decoding them, a search first looks for text
//! that every match contains and that JSON leaves unescaped.

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::literal::Extractor;
use regex_syntax::hir::{Hir, HirKind};

/// Maximum length of a pattern in bytes.
const MAX_PATTERN_BYTES: usize = 1024;
/// Maximum size in bytes of a compiled pattern, and of its cache of DFA states.
const MAX_COMPILED_BYTES: usize = 256 << 10;
/// Number of leading parts of a pattern, such as literals and classes, in which to look for text.
const MAX_EXAMINED_PARTS: usize = 32;

/// Error returned for a pattern that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern is not a regular expression, for the given reason.
    #[error("invalid search pattern: {0}; to match a special character, put \\ before it")]
    Syntax(String),
    /// The pattern exceeds the length limit.
    #[error("the search pattern is longer than {MAX_PATTERN_BYTES} bytes")]
    TooLong,
    /// The compiled pattern exceeds the size limit.
    #[error("the search pattern is too complex; use smaller repetition counts")]
    TooComplex,
}

/// A compiled search pattern.
#[derive(Debug, Clone)]
pub struct LogPattern {
    line: Regex,
    /// Matches within the JSON encoding of every matching line.
    encoded: Option<Regex>,
}

impl LogPattern {
    /// Compiles a pattern with ASCII classes, as `grep -E` has in the C locale.
    ///
    /// # Errors
    ///
    /// Fails if the pattern is malformed or too large.
    pub fn new(pattern: &str) -> Result<Self, PatternError> {
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(PatternError::TooLong);
        }
        let parsed = ParserBuilder::new().unicode(false).utf8(false).build().parse(pattern);
        let parsed = parsed.map_err(|error| match &error {
            // The error's own text draws the pattern on several lines.
            regex_syntax::Error::Parse(error) => PatternError::Syntax(error.kind().to_string()),
            regex_syntax::Error::Translate(error) => PatternError::Syntax(error.kind().to_string()),
            _ => PatternError::Syntax(error.to_string()),
        })?;

        let line = compile(pattern).map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => PatternError::TooComplex,
            error => PatternError::Syntax(error.to_string()),
        })?;
        let encoded = required_texts(&parsed).and_then(|texts| compile(&any_of(&texts)).ok());
        Ok(Self { line, encoded })
    }

    /// Returns whether `line` contains a match, with or without a final carriage return. Every line
    /// of a container with a terminal ends in one, which `$` would otherwise have to skip.
    #[must_use]
    pub fn is_match(&self, line: &[u8]) -> bool {
        line.strip_suffix(b"\r").is_some_and(|text| self.line.is_match(text))
            || self.line.is_match(line)
    }

    /// Returns an offset in the first of the JSON `records` whose line may contain a match.
    #[must_use]
    pub fn find_in_json(&self, records: &[u8]) -> Option<usize> {
        match &self.encoded {
            Some(encoded) => encoded.find(records).map(|found| found.start()),
            None => Some(0),
        }
    }
}

fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern)
        .unicode(false)
        .size_limit(MAX_COMPILED_BYTES)
        .dfa_size_limit(MAX_COMPILED_BYTES)
        .build()
}

/// Returns unescaped texts of which every match contains one, preferring long texts.
fn required_texts(pattern: &Hir) -> Option<Vec<Vec<u8>>> {
    let parts = match pattern.kind() {
        HirKind::Concat(parts) => &parts[..parts.len().min(MAX_EXAMINED_PARTS)],
        _ => std::slice::from_ref(pattern),
    };
    let texts_from = |start: usize| {
        let prefixes = Extractor::new().extract(&Hir::concat(parts[start..].to_vec()));
        let texts = prefixes.literals()?.iter().map(|prefix| longest_unescaped(prefix.as_bytes()));
        texts.collect::<Option<Vec<_>>>().filter(|texts| !texts.is_empty())
    };
    (0..parts.len()).filter_map(texts_from).max_by_key(|texts| texts.iter().map(Vec::len).min())
}

/// Returns the longest part of `text` that JSON does not escape (RFC 8259, section 7), if any.
fn longest_unescaped(text: &[u8]) -> Option<Vec<u8>> {
    let parts = text.split(|byte| matches!(byte, 0..0x20 | b'"' | b'\\'));
    parts.filter(|part| !part.is_empty()).max_by_key(|part| part.len()).map(<[u8]>::to_vec)
}

/// Returns a pattern that matches any of `texts`.
fn any_of(texts: &[Vec<u8>]) -> String {
    let escape =
        |text: &Vec<u8>| Vec::from_iter(text.iter().map(|byte| format!("\\x{byte:02x}"))).concat();
    Vec::from_iter(texts.iter().map(escape)).join("|")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_matching_lines_in_json_and_skips_others() {
        for (pattern, line, can_skip) in [
            ("timeout", "a timeout occurred", true),
            ("(?i)timeout", "TimeOut", true),
            ("panic|fatal", "fatal", true),
            (r"^\d+ .*refused$", "12 was refused", true),
            (r#""level":"error""#, r#"{"level":"error"}"#, true),
            (r"C:\\temp\tfile", "C:\\temp\tfile", true),
            ("größe", "größe", true),
            ("refused$", "refused\r", true),
            (r"refused\r$", "refused\r", true),
            ("panic|\"", "\"", false),
            ("(panic)?", "", false),
            ("^$", "", false),
            (r"\s\S", "\t\\", false),
        ] {
            let compiled = LogPattern::new(pattern).unwrap();
            assert!(compiled.is_match(line.as_bytes()), "{pattern}");
            let record = serde_json::to_vec(line).unwrap();
            assert!(compiled.find_in_json(&record).is_some(), "{pattern}");
            assert_eq!(compiled.find_in_json(b"\"other\"").is_none(), can_skip, "{pattern}");
        }
    }

    #[test]
    fn search_in_json_never_skips_a_matching_line() {
        let parts = ["a", "\"", r"\\", r"\t", "n", ".", "a*", "(a|\")", "[an\"]", "|", "^", "n?"];
        let letters = ["", "a", "n", "\"", "\\", "\t"];
        let triples = |items: &[&str]| {
            let digit = |number: usize, place| items[number / items.len().pow(place) % items.len()];
            let triple = |number| [0, 1, 2].map(|place| digit(number, place)).concat();
            Vec::from_iter((0..items.len().pow(3)).map(triple))
        };

        let lines = triples(&letters);
        for pattern in triples(&parts).iter().step_by(5) {
            let compiled = LogPattern::new(pattern).unwrap();
            for line in lines.iter().filter(|line| compiled.is_match(line.as_bytes())) {
                let quoted = serde_json::to_vec(line).unwrap();
                let found = compiled.find_in_json(&quoted[1..quoted.len() - 1]);
                assert!(found.is_some(), "{pattern} in {line:?}");
            }
        }
    }

    #[test]
    fn refuses_malformed_and_oversized_patterns() {
        let error = |pattern: &str| LogPattern::new(pattern).unwrap_err();
        assert_eq!(error("a("), PatternError::Syntax("unclosed group".to_owned()));
        assert!(matches!(error(r"(a)\1"), PatternError::Syntax(_)));
        assert_eq!(error(&"a".repeat(MAX_PATTERN_BYTES + 1)), PatternError::TooLong);
        assert_eq!(error("(a{1000}){1000}"), PatternError::TooComplex);
    }
}
