//! Matches a path against all patterns of an ignore file in one pass, so that the time does not grow
//! with their number.
//!
//! The expressions are derived from the compiled tokens, so patterns have only one parser.

use regex::bytes::{RegexSet, RegexSetBuilder};

use super::Pattern;
use crate::glob::Token;

/// Maximum number and total length of the expressions. They bound the memory for parsing them.
const MAX_EXPRESSIONS: usize = 2000;
const MAX_EXPRESSION_BYTES: usize = 64 << 10;
/// Maximum size of the automaton, and of the states that it caches while matching.
const MAX_AUTOMATON_BYTES: usize = 4 << 20;

/// The patterns of an [`Ignore`](super::Ignore).
#[derive(Clone)]
pub(super) struct RuleSet(RegexSet);

impl RuleSet {
    /// Compiles `patterns`. Returns `None` if there are none, or too many.
    pub(super) fn new<'a>(patterns: impl ExactSizeIterator<Item = &'a Pattern>) -> Option<Self> {
        if !(1..=MAX_EXPRESSIONS).contains(&patterns.len()) {
            return None;
        }
        let expressions = Vec::from_iter(patterns.map(expression));
        if expressions.iter().map(String::len).sum::<usize>() > MAX_EXPRESSION_BYTES {
            return None;
        }

        let mut builder = RegexSetBuilder::new(expressions);
        builder.size_limit(MAX_AUTOMATON_BYTES).dfa_size_limit(MAX_AUTOMATON_BYTES);
        builder.build().ok().map(Self)
    }

    /// Returns the indexes of the patterns that match `path`.
    pub(super) fn matching(&self, path: &str) -> Vec<usize> {
        let found = self.0.matches(path.as_bytes());
        if found.matched_any() { found.into_iter().collect() } else { Vec::new() }
    }
}

/// Returns the regular expression that matches the same paths as `pattern`.
fn expression(pattern: &Pattern) -> String {
    let mut text = r"\A".to_owned();
    for token in &pattern.tokens {
        match token {
            Token::Char(character) => text += &literal(*character),
            Token::Any { slash: true } => text += "(?s:.)",
            Token::Any { slash: false } => text += "[^/]",
            // Repeating bytes needs fewer states. The next token can start only at a character.
            Token::Many { slash: true } => text += "(?s-u:.)*",
            Token::Many { slash: false } => text += "(?-u:[^/])*",
            Token::Class { negated, ranges } => text += &class(*negated, ranges),
            Token::Dirs => text += "(?s-u:.*/)?",
            Token::InDirs => {}
        }
    }
    text + r"\z"
}

fn class(is_negated: bool, ranges: &[(char, char)]) -> String {
    // A reversed range is valid in a pattern, and matches nothing.
    let ranges = ranges.iter().filter(|(low, high)| low <= high);
    let ranges: String = ranges.map(|(low, high)| literal(*low) + "-" + &literal(*high)).collect();
    match (is_negated, ranges.is_empty()) {
        (false, false) => format!("[{ranges}]"),
        (true, false) => format!("[^{ranges}]"),
        (false, true) => "[a&&b]".to_owned(),
        (true, true) => "(?s:.)".to_owned(),
    }
}

fn literal(character: char) -> String {
    regex::escape(character.encode_utf8(&mut [0; 4]))
}
