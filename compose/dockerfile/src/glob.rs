//! Glob matching for shell and path patterns. The matcher simulates an NFA in a single pass, so no
//! pattern can cause exponential backtracking.

use std::ops::Range;

/// Maximum length of a pattern. Compiling and matching it takes up to 100 times as much memory.
pub(crate) const MAX_PATTERN_BYTES: usize = 16 << 10;

/// A backslash in a shell pattern precedes a character that cannot be escaped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid escape in pattern: \\ must be followed by one of * ? \\ / }}")]
pub(crate) struct InvalidEscape;

/// An element of a compiled pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Token {
    Char(char),
    /// Any single character. Matches `/` only if `slash` is set.
    Any {
        slash: bool,
    },
    /// Any number of characters.
    Many {
        slash: bool,
    },
    Class {
        negated: bool,
        ranges: Vec<(char, char)>,
    },
    /// Zero or more directories, each with its trailing slash. Always followed by
    /// [`Token::InDirs`].
    Dirs,
    /// The state inside a directory sequence started by [`Token::Dirs`].
    InDirs,
}

/// Compiles the pattern of a shell `${NAME#PATTERN}` expansion. Supports `*`, `?` and `\` escapes.
pub(crate) fn compile_shell(pattern: &str) -> Result<Vec<Token>, InvalidEscape> {
    let mut tokens = Vec::new();
    let mut characters = pattern.chars();
    while let Some(next) = characters.next() {
        tokens.push(match next {
            '*' => Token::Many { slash: true },
            '?' => Token::Any { slash: true },
            '\\' => match characters.next() {
                Some(escaped @ ('*' | '?' | '\\' | '}' | '/')) => Token::Char(escaped),
                _ => return Err(InvalidEscape),
            },
            other => Token::Char(other),
        });
    }
    Ok(tokens)
}

/// Compiles a path pattern (Go's `path.Match`). If `deep` is set, `**` matches across directories
/// (moby/patternmatcher). Returns `None` if the pattern is malformed.
pub(crate) fn compile_path(pattern: &str, deep: bool) -> Option<Vec<Token>> {
    let mut tokens = Vec::new();
    let mut rest = pattern.chars().peekable();
    while let Some(next) = rest.next() {
        let token = match next {
            '*' if deep && rest.next_if_eq(&'*').is_some() => {
                // The slash after `**` is part of the wildcard.
                rest.next_if_eq(&'/');
                if rest.peek().is_some() {
                    tokens.push(Token::Dirs);
                    Token::InDirs
                } else {
                    Token::Many { slash: true }
                }
            }
            '*' => Token::Many { slash: false },
            '?' => Token::Any { slash: false },
            '[' => class(&mut rest)?,
            '\\' => Token::Char(rest.next()?),
            other => Token::Char(other),
        };
        tokens.push(token);
    }
    Some(tokens)
}

type Characters<'a> = std::iter::Peekable<std::str::Chars<'a>>;

/// Parses a character class such as `[^a-z]`, after its `[`. A class has at least one range.
fn class(rest: &mut Characters<'_>) -> Option<Token> {
    let negated = rest.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    while ranges.is_empty() || rest.next_if_eq(&']').is_none() {
        let low = bound(rest)?;
        let high = if rest.next_if_eq(&'-').is_some() { bound(rest)? } else { low };
        ranges.push((low, high));
    }
    Some(Token::Class { negated, ranges })
}

/// Parses one end of a range in a character class. `-` and `]` must be escaped.
fn bound(rest: &mut Characters<'_>) -> Option<char> {
    match rest.next()? {
        '-' | ']' => None,
        '\\' => rest.next(),
        other => Some(other),
    }
}

/// The active NFA states, indexed by next token. Each holds the offset at which its match started.
struct Nfa<'a> {
    tokens: &'a [Token],
    now: Vec<Option<usize>>,
    next: Vec<Option<usize>>,
}

impl<'a> Nfa<'a> {
    fn new(tokens: &'a [Token]) -> Self {
        let none = vec![None; tokens.len() + 1];
        Self { tokens, now: none.clone(), next: none }
    }

    /// Starts a match attempt at the byte offset `start`.
    fn begin(&mut self, start: usize) {
        enter(self.tokens, &mut self.now, 0, start);
    }

    /// Returns the start offset of the match that has reached the end of the pattern, if any.
    fn match_start(&self) -> Option<usize> {
        self.now[self.tokens.len()]
    }

    /// Consumes `character`, advancing the matches that started at or before `latest_start`.
    /// Returns whether any state is still active.
    fn step(&mut self, character: char, latest_start: usize) -> bool {
        self.next.fill(None);
        let mut is_active = false;
        for (at, token) in self.tokens.iter().enumerate() {
            let Some(start) = self.now[at].filter(|start| *start <= latest_start) else { continue };
            let allowed = |slash: &bool| *slash || character != '/';
            let (stays, advances) = match token {
                Token::Char(expected) => (false, *expected == character),
                Token::Any { slash } => (false, allowed(slash)),
                Token::Many { slash } => (allowed(slash), false),
                Token::Class { negated, ranges } => {
                    let is_in = |(low, high): &(char, char)| (*low..=*high).contains(&character);
                    (false, ranges.iter().any(is_in) != *negated)
                }
                Token::Dirs => (false, false),
                Token::InDirs => (true, character == '/'),
            };

            if stays {
                enter(self.tokens, &mut self.next, at, start);
            }
            if advances {
                enter(self.tokens, &mut self.next, at + 1, start);
            }
            is_active |= stays || advances;
        }
        std::mem::swap(&mut self.now, &mut self.next);
        is_active
    }
}

/// Activates state `at` and its epsilon closure. If two matches reach the same state, the earlier
/// start wins.
fn enter(tokens: &[Token], states: &mut [Option<usize>], mut at: usize, start: usize) {
    while states[at].is_none_or(|known| start < known) {
        states[at] = Some(start);
        match tokens.get(at) {
            // `*` may match nothing.
            Some(Token::Many { .. }) => at += 1,
            // `**/` either enters a directory (`InDirs`, at `at + 1`) or matches nothing.
            Some(Token::Dirs) => {
                states[at + 1] = Some(states[at + 1].map_or(start, |known| known.min(start)));
                at += 2;
            }
            _ => return,
        }
    }
}

/// Returns whether the pattern matches all of `text`.
pub(crate) fn matches(tokens: &[Token], text: &str) -> bool {
    let mut states = Nfa::new(tokens);
    states.begin(0);
    text.chars().all(|character| states.step(character, 0)) && states.match_start().is_some()
}

/// Returns whether the pattern could match a string that starts with `text`.
pub(crate) fn can_match_with_prefix(tokens: &[Token], text: &str) -> bool {
    let mut states = Nfa::new(tokens);
    states.begin(0);
    text.chars().all(|character| states.step(character, 0))
}

/// Yields each character with its byte offset, followed by `(text.len(), None)`.
fn positions(text: &str) -> impl Iterator<Item = (usize, Option<char>)> {
    let characters = text.char_indices().map(|(at, character)| (at, Some(character)));
    characters.chain([(text.len(), None)])
}

/// Returns the length in bytes of the shortest or longest matching prefix of `text`.
pub(crate) fn prefix(tokens: &[Token], text: &str, longest: bool) -> Option<usize> {
    let mut states = Nfa::new(tokens);
    states.begin(0);
    let mut found = None;
    for (at, character) in positions(text) {
        if states.match_start().is_some() {
            found = Some(at);
            if !longest {
                break;
            }
        }
        if !character.is_some_and(|character| states.step(character, 0)) {
            break;
        }
    }
    found
}

/// Finds the leftmost-longest match in `text`.
fn find(tokens: &[Token], text: &str) -> Option<Range<usize>> {
    let mut states = Nfa::new(tokens);
    let mut found: Option<Range<usize>> = None;
    for (at, character) in positions(text) {
        if found.is_none() {
            states.begin(at);
        }
        let leftmost = found.as_ref().map_or(usize::MAX, |found| found.start);
        if let Some(start) = states.match_start().filter(|start| *start <= leftmost) {
            found = Some(start..at);
        }

        // Once there is a match, attempts that started after it cannot win.
        let latest_start = found.as_ref().map_or(usize::MAX, |found| found.start);
        let is_active = character.is_some_and(|character| states.step(character, latest_start));
        let is_finished = found.is_some() || character.is_none();
        if !is_active && is_finished {
            break;
        }
    }
    found
}

/// Replaces the first match, or every match if `all` is set. Returns `None` if the result exceeds
/// `max_len` bytes.
pub(crate) fn replace(
    tokens: &[Token],
    text: &str,
    with: &str,
    all: bool,
    max_len: usize,
) -> Option<String> {
    let mut replaced = String::new();
    let mut rest = text;
    let mut follows_match = false;
    while let Some(found) = find(tokens, rest) {
        replaced.push_str(&rest[..found.start]);
        let is_empty_after_match = follows_match && found.end == 0;
        if !is_empty_after_match {
            replaced.push_str(with);
        }

        rest = &rest[found.end..];
        follows_match = !found.is_empty();
        if found.is_empty() {
            // Skip one character, or the next search would find the same empty match.
            let mut characters = rest.chars();
            let Some(next) = characters.next().filter(|_| all) else { break };
            replaced.push(next);
            rest = characters.as_str();
        }
        if !all {
            break;
        }
        if replaced.len() > max_len {
            return None;
        }
    }
    replaced.push_str(rest);
    (replaced.len() <= max_len).then_some(replaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_shortest_or_longest_prefix() {
        for (pattern, text, shortest, longest) in [
            ("*x*y", "xxyy", Some(3), Some(4)),
            ("*", "ab", Some(0), Some(2)),
            ("", "ab", Some(0), Some(0)),
            ("a?", "abab", Some(2), Some(2)),
            ("b", "ab", None, None),
            ("ü*", "üü", Some(2), Some(4)),
        ] {
            let tokens = compile_shell(pattern).unwrap();
            assert_eq!(prefix(&tokens, text, false), shortest, "{pattern}");
            assert_eq!(prefix(&tokens, text, true), longest, "{pattern}");
        }
    }

    #[test]
    fn replaces_leftmost_longest_match() {
        for (pattern, text, first, all) in [
            ("a*b", "xaabab.ab.", "x-.", "x-."),
            ("?", "ab", "-b", "--"),
            ("", "ab", "-ab", "-a-b-"),
            ("*", "ab", "-", "-"),
            ("ab", "aab", "a-", "a-"),
            ("b", "aa", "aa", "aa"),
        ] {
            let tokens = compile_shell(pattern).unwrap();
            assert_eq!(replace(&tokens, text, "-", false, 99).unwrap(), first, "{pattern}");
            assert_eq!(replace(&tokens, text, "-", true, 99).unwrap(), all, "{pattern}");
        }
        assert_eq!(replace(&compile_shell("a").unwrap(), "aaaa", "12345", true, 19), None);
    }
}
