//! Pattern matching for `.dockerignore` and `--exclude`, compatible with moby/patternmatcher.

mod rule_set;

use std::fmt;

use self::rule_set::RuleSet;
use crate::diagnostic::{Errors, Source, truncated};
use crate::glob::{self, Token};
use crate::memory_budget::{ENTRY_OVERHEAD, MemoryBudget, PATTERN_BYTE_COST, source_bytes};
use crate::path::clean;

/// Maximum memory for the compiled rules of one [`Ignore`].
const MAX_RULES_BYTES: usize = 16 << 20;

/// A pattern that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern has an unclosed `[`, a trailing `\` or a lone `!`.
    #[error(
        "invalid pattern {pattern:?}: every [ must be closed, and \\ and ! must be followed by a \
         character"
    )]
    Malformed {
        /// The offending pattern, truncated if it is long.
        pattern: String,
    },
    /// The pattern is far longer than any path.
    #[error("a pattern must not be longer than {} KiB", glob::MAX_PATTERN_BYTES >> 10)]
    TooLong,
    /// The rules need too much memory.
    #[error("too many patterns; exclude whole directories, or use wildcards")]
    TooMany,
}

/// A glob pattern. Paths to match must have no leading or trailing slash.
#[derive(Clone)]
pub struct Pattern {
    text: String,
    tokens: Vec<Token>,
    /// The literal suffix of the pattern.
    suffix: String,
}

impl Pattern {
    /// Compiles a COPY or ADD source pattern, in which `*` and `?` do not match `/`.
    ///
    /// # Errors
    ///
    /// Returns an error if the pattern is malformed.
    pub fn for_source(text: &str) -> Result<Self, PatternError> {
        Self::new(text, false)
    }

    /// Compiles a pattern in which `**` matches across directories, as used by `.dockerignore`,
    /// `--exclude` and `--parents`.
    ///
    /// # Errors
    ///
    /// Returns an error if the pattern is malformed.
    pub fn recursive(text: &str) -> Result<Self, PatternError> {
        Self::new(text, true)
    }

    fn new(text: &str, deep: bool) -> Result<Self, PatternError> {
        if text.len() > glob::MAX_PATTERN_BYTES {
            return Err(PatternError::TooLong);
        }
        let tokens = glob::compile_path(text, deep);
        let mut tokens =
            tokens.ok_or_else(|| PatternError::Malformed { pattern: truncated(text) })?;
        // Without other wildcards, `**name` matches any path that ends in `name`.
        let is_literal_name =
            |rest: &str| !rest.starts_with('/') && !rest.contains(['*', '?', '\\', '[', ']']);
        if deep && text.strip_prefix("**").is_some_and(is_literal_name) && tokens[0] == Token::Dirs
        {
            tokens.splice(..2, [Token::Many { slash: true }]);
        }

        let literals = tokens.iter().rev().map_while(|token| match token {
            Token::Char(character) => Some(*character),
            _ => None,
        });
        let reversed_suffix: Vec<char> = literals.collect();
        let suffix = reversed_suffix.into_iter().rev().collect();
        Ok(Self { text: text.to_owned(), tokens, suffix })
    }

    /// Returns whether the pattern matches `path`.
    #[must_use]
    pub fn matches(&self, path: &str) -> bool {
        // Fast path: the suffix alone rules out most paths.
        path.ends_with(&self.suffix) && glob::matches(&self.tokens, path)
    }

    /// Returns whether the pattern could match a path under `dir`.
    #[must_use]
    pub fn can_match_under(&self, dir: &str) -> bool {
        glob::can_match_with_prefix(&self.tokens, &format!("{dir}/"))
    }

    /// Returns the literal path if the pattern has no wildcards.
    #[must_use]
    pub fn path(&self) -> Option<&str> {
        let is_plain = self.tokens.iter().all(|token| matches!(token, Token::Char(_)));
        is_plain.then_some(&self.suffix)
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.text)
    }
}

/// Rules that exclude paths from a build context or a copy.
#[derive(Clone, Default)]
pub struct Ignore {
    rules: Vec<Rule>,
    /// The patterns of `rules` as one automaton. Without it, they are tried in turn.
    set: Option<RuleSet>,
}

// Cache keys include this text.
impl fmt::Debug for Ignore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ignore").field("rules", &self.rules).finish()
    }
}

#[derive(Debug, Clone)]
struct Rule {
    /// Whether this is a `!` rule, which re-includes paths that earlier rules excluded.
    negated: bool,
    pattern: Pattern,
}

/// The result of matching a path against the rules. A directory's result is needed to match its
/// children.
#[derive(Debug, Clone, Default)]
pub struct Matches {
    /// The indexes of the rules that matched the path or one of its parents, in ascending order.
    rules: Vec<usize>,
    is_ignored: bool,
}

impl Matches {
    /// Returns whether the path itself is excluded. Children of an excluded directory may still be
    /// re-included.
    #[must_use]
    pub fn is_ignored(&self) -> bool {
        self.is_ignored
    }
}

impl Ignore {
    /// Parses a `.dockerignore` file. `name` is used in diagnostics.
    ///
    /// # Errors
    ///
    /// Returns a diagnostic for each malformed pattern.
    pub fn parse(name: &str, text: &str) -> Result<Self, Errors> {
        if MemoryBudget::default().reserve(source_bytes(text)).is_err() {
            let start = crate::SourceLocation::new(&Source::new(name, ""), 0);
            return Err(start.error(PatternError::TooMany.to_string()).into());
        }

        let source = Source::new(name, text);
        let mut errors = Errors::default();
        let mut all = Self::default();
        let mut at = 0;
        let mut bytes = 0;
        for line in text.split_inclusive('\n') {
            let start = at;
            at += line.len();
            let line = if start == 0 { line.trim_start_matches('\u{feff}') } else { line };
            if line.starts_with('#') {
                continue;
            }
            let (negated, pattern) = split_negation(line);
            let pattern = clean_or_empty(pattern);
            let pattern = match pattern.strip_prefix('/') {
                Some(rest) if !rest.is_empty() => rest,
                _ => &pattern,
            };
            if let Err(error) = all.add(negated, pattern, &mut bytes) {
                errors.push(crate::SourceLocation::new(&source, start).error(error.to_string()));
                if error == PatternError::TooMany {
                    break;
                }
            }
        }

        all.set = RuleSet::new(all.rules.iter().map(|rule| &rule.pattern));
        errors.into_result(all)
    }

    /// Creates rules from `--exclude` patterns.
    ///
    /// # Errors
    ///
    /// Returns an error if a pattern is malformed.
    pub fn new<'a>(patterns: impl IntoIterator<Item = &'a str>) -> Result<Self, PatternError> {
        let mut all = Self::default();
        let mut bytes = 0;
        for pattern in patterns {
            let (negated, pattern) = split_negation(pattern);
            all.add(negated, &clean_or_empty(pattern), &mut bytes)?;
        }
        Ok(all)
    }

    /// Adds a rule. `bytes` is the running total of the memory that the rules need.
    fn add(&mut self, negated: bool, pattern: &str, bytes: &mut usize) -> Result<(), PatternError> {
        match (negated, pattern) {
            // A blank line adds no rule.
            (false, "") => {}
            (true, "") => return Err(PatternError::Malformed { pattern: "!".to_owned() }),
            _ => {
                *bytes += ENTRY_OVERHEAD + pattern.len() * PATTERN_BYTE_COST;
                if *bytes > MAX_RULES_BYTES {
                    return Err(PatternError::TooMany);
                }
                self.rules.push(Rule { negated, pattern: Pattern::recursive(pattern)? });
            }
        }
        Ok(())
    }

    /// Returns whether there are no rules.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns whether there are any `!` rules.
    pub(crate) fn has_exceptions(&self) -> bool {
        self.rules.iter().any(|rule| rule.negated)
    }

    /// Returns whether any rule matches every entry in the context root.
    pub(crate) fn has_catch_all(&self) -> bool {
        self.rules.iter().any(|rule| matches!(&rule.pattern.text[..], "*" | "**" | "**/*"))
    }

    /// Matches `path` against the rules. `dir` is the result for its parent directory, or the
    /// default value for a top-level path.
    #[must_use]
    pub fn matches(&self, path: &str, dir: &Matches) -> Matches {
        let mut rules = self.matching_rules(path);
        rules.extend(&dir.rules);
        rules.sort_unstable();
        rules.dedup();

        let mut is_ignored = false;
        rules.retain(|number| {
            let excludes = !self.rules[*number].negated;
            // A rule that cannot change the outcome is skipped, so children do not inherit a match
            // from it.
            let applies = excludes != is_ignored || dir.rules.binary_search(number).is_ok();
            if applies {
                is_ignored = excludes;
            }
            applies
        });
        Matches { rules, is_ignored }
    }

    /// Returns the indexes of the rules whose patterns match `path` itself.
    fn matching_rules(&self, path: &str) -> Vec<usize> {
        if let Some(set) = &self.set {
            return set.matching(path);
        }
        (0..self.rules.len()).filter(|number| self.rules[*number].pattern.matches(path)).collect()
    }

    /// Returns whether `path` is excluded, directly or through a parent directory.
    #[must_use]
    pub fn ignores(&self, path: &str) -> bool {
        self.matches_with_parents(path).is_ignored
    }

    /// Returns whether `path` and everything under it is excluded.
    pub(crate) fn ignores_all_of(&self, path: &str) -> bool {
        self.ignores_all_in(path, &self.matches_with_parents(path))
    }

    fn matches_with_parents(&self, path: &str) -> Matches {
        let dirs = path.match_indices('/').map(|(end, _)| &path[..end]);
        let dir = dirs.fold(Matches::default(), |parent, dir| self.matches(dir, &parent));
        self.matches(path, &dir)
    }

    /// Returns whether everything under `dir` is excluded, so that a walk can skip it.
    #[must_use]
    pub fn ignores_all_in(&self, dir: &str, matches: &Matches) -> bool {
        let may_reinclude = |(number, rule): (usize, &Rule)| {
            rule.negated
                && matches.rules.binary_search(&number).is_err()
                && rule.pattern.can_match_under(dir)
        };
        matches.is_ignored && !self.rules.iter().enumerate().any(may_reinclude)
    }
}

/// Trims whitespace and a leading `!`. Returns whether the `!` was present, and the remaining
/// pattern.
fn split_negation(text: &str) -> (bool, &str) {
    let text = text.trim();
    text.strip_prefix('!').map_or((false, text), |pattern| (true, pattern.trim()))
}

fn clean_or_empty(pattern: &str) -> String {
    if pattern.is_empty() { String::new() } else { clean(pattern) }
}

#[cfg(test)]
mod tests;
