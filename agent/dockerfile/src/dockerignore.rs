//! `.dockerignore` and `--exclude`, by the rules of moby/patternmatcher.

use std::fmt;

use crate::diagnostic::{Errors, Source, shortened};
use crate::glob::{self, Token};
use crate::path::clean;

/// A pattern with an unclosed `[`, a `\` at its end, or only a `!`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PatternError {
    /// As given, shortened if it is long.
    pub pattern: String,
}

impl fmt::Display for PatternError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} is no pattern: a [ needs its ], a \\ or a ! something behind it",
            self.pattern
        )
    }
}

impl std::error::Error for PatternError {}

/// A pattern of paths, which have no slash at their beginning or end.
#[derive(Clone)]
pub struct Pattern {
    text: String,
    tokens: Vec<Token>,
    /// The characters at its end that stand for themselves.
    end: String,
}

impl Pattern {
    /// For sources of COPY and ADD: `*` and `?` go through no folder.
    ///
    /// # Errors
    /// A malformed pattern.
    pub fn of_source(text: &str) -> Result<Self, PatternError> {
        Self::new(text, false)
    }

    /// The same with `**`, which does: for `.dockerignore`, `--exclude` and `--parents`.
    ///
    /// # Errors
    /// A malformed pattern.
    pub fn deep(text: &str) -> Result<Self, PatternError> {
        Self::new(text, true)
    }

    fn new(text: &str, deep: bool) -> Result<Self, PatternError> {
        let tokens = glob::of_path(text, deep);
        let mut tokens = tokens.ok_or_else(|| PatternError { pattern: shortened(text) })?;
        // `**name` is also the end of a name, unless there are other wildcards.
        let is_end = |end: &str| !end.starts_with('/') && !end.contains(['*', '?', '\\', '[', ']']);
        if deep && text.strip_prefix("**").is_some_and(is_end) && tokens[0] == Token::Folders {
            tokens.splice(..2, [Token::Many { slash: true }]);
        }
        let end = tokens.iter().rev().map_while(|token| match token {
            Token::Char(own) => Some(*own),
            _ => None,
        });
        let end: Vec<char> = end.collect();
        Ok(Self { text: text.to_owned(), tokens, end: end.into_iter().rev().collect() })
    }

    /// Whether it is the pattern of a path.
    #[must_use]
    pub fn matches(&self, path: &str) -> bool {
        // Most paths are told from their end alone.
        path.ends_with(&self.end) && glob::matches(&self.tokens, path)
    }

    /// Whether it can be the pattern of anything in a folder.
    #[must_use]
    pub fn reaches(&self, folder: &str) -> bool {
        glob::reaches(&self.tokens, &format!("{folder}/"))
    }

    /// The path that it is the pattern of, if that is the only one.
    #[must_use]
    pub fn path(&self) -> Option<&str> {
        let is_plain = self.tokens.iter().all(|token| matches!(token, Token::Char(_)));
        is_plain.then_some(&self.end)
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.text)
    }
}

/// What is left out of a context or of a copy.
#[derive(Debug, Clone, Default)]
pub struct Ignore {
    rules: Vec<Rule>,
}

#[derive(Debug, Clone)]
struct Rule {
    /// `!`: what earlier rules leave out is wanted after all.
    keeps: bool,
    pattern: Pattern,
}

/// What the rules say about a path. What is in a folder depends on what they say about that.
#[derive(Debug, Clone, Default)]
pub struct Matches {
    rules: Vec<bool>,
    is_ignored: bool,
}

impl Matches {
    /// Whether the path itself is left out. In a folder that is, things can be wanted.
    #[must_use]
    pub fn is_ignored(&self) -> bool {
        self.is_ignored
    }
}

impl Ignore {
    /// Reads a `.dockerignore`; its name is for messages.
    ///
    /// # Errors
    /// Patterns that are malformed, each with its place.
    pub fn parse(name: &str, text: &str) -> Result<Self, Errors> {
        let source = Source::new(name, text);
        let mut errors = Errors::default();
        let mut all = Self::default();
        let mut at = 0;
        for line in text.split_inclusive('\n') {
            let start = at;
            at += line.len();
            let line = if start == 0 { line.trim_start_matches('\u{feff}') } else { line };
            if line.starts_with('#') {
                continue;
            }
            let (keeps, pattern) = without_mark(line);
            let pattern = clean_or_empty(pattern);
            let pattern = match pattern.strip_prefix('/') {
                Some(rest) if !rest.is_empty() => rest,
                _ => &pattern,
            };
            if let Err(error) = all.add(keeps, pattern) {
                errors.push(crate::Place::new(&source, start).error(error.to_string()));
            }
        }
        errors.or(all)
    }

    /// Of patterns as `--exclude` has them.
    ///
    /// # Errors
    /// A malformed pattern.
    pub fn new<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Result<Self, PatternError> {
        let mut all = Self::default();
        for pattern in patterns {
            let (keeps, pattern) = without_mark(pattern);
            all.add(keeps, &clean_or_empty(pattern))?;
        }
        Ok(all)
    }

    fn add(&mut self, keeps: bool, pattern: &str) -> Result<(), PatternError> {
        match (keeps, pattern) {
            (false, "") => {}
            (true, "") => return Err(PatternError { pattern: "!".to_owned() }),
            _ => self.rules.push(Rule { keeps, pattern: Pattern::deep(pattern)? }),
        }
        Ok(())
    }

    /// Whether nothing is left out.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Whether something is wanted after all: `!`.
    pub(crate) fn has_exceptions(&self) -> bool {
        self.rules.iter().any(|rule| rule.keeps)
    }

    /// Whether some rule is for whatever is in the root.
    pub(crate) fn has_all(&self) -> bool {
        self.rules.iter().any(|rule| matches!(&rule.pattern.text[..], "*" | "**" | "**/*"))
    }

    /// What the rules say about a path in a folder about which they say `folder`; in the root that is the default.
    #[must_use]
    pub fn matches(&self, path: &str, folder: &Matches) -> Matches {
        let mut is_ignored = false;
        let mut rules = Vec::with_capacity(self.rules.len());
        for (number, rule) in self.rules.iter().enumerate() {
            let above = folder.rules.get(number).copied().unwrap_or(false);
            // A rule that would change nothing isn't asked, and so isn't one that the folder's content goes by.
            let matched = above || (rule.keeps == is_ignored && rule.pattern.matches(path));
            if matched {
                is_ignored = !rule.keeps;
            }
            rules.push(matched);
        }
        Matches { rules, is_ignored }
    }

    /// Whether a path is left out, by itself or with a folder that it is in.
    #[must_use]
    pub fn ignores(&self, path: &str) -> bool {
        self.matches_in_all(path).is_ignored
    }

    /// Whether a path is left out, and whatever may be in it.
    pub(crate) fn ignores_all_of(&self, path: &str) -> bool {
        self.ignores_all_in(path, &self.matches_in_all(path))
    }

    fn matches_in_all(&self, path: &str) -> Matches {
        let folders = path.match_indices('/').map(|(end, _)| &path[..end]);
        let folder = folders.fold(Matches::default(), |above, folder| self.matches(folder, &above));
        self.matches(path, &folder)
    }

    /// Whether nothing in a folder can be wanted, so that it need not be read.
    #[must_use]
    pub fn ignores_all_in(&self, folder: &str, matches: &Matches) -> bool {
        let mut rules = self.rules.iter().zip(&matches.rules);
        let keeps = |(rule, matched): (&Rule, &bool)| {
            rule.keeps && !matched && rule.pattern.reaches(folder)
        };
        matches.is_ignored && !rules.any(keeps)
    }
}

/// A pattern without spaces around and the `!` before it, and whether it had one.
fn without_mark(text: &str) -> (bool, &str) {
    let text = text.trim();
    text.strip_prefix('!').map_or((false, text), |pattern| (true, pattern.trim()))
}

fn clean_or_empty(pattern: &str) -> String {
    if pattern.is_empty() { String::new() } else { clean(pattern) }
}

#[cfg(test)]
mod tests;
