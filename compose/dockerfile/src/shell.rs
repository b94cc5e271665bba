//! Shell-style quoting, escaping and variable expansion, compatible with BuildKit
//! (`frontend/dockerfile/shell/lex.go`).

use std::str::Chars;

use crate::diagnostic::truncated;
use crate::expansion_limit::{ExpansionBudget, LimitError};
use crate::glob;

/// Maximum size of an expanded word in bytes.
const MAX_WORD_BYTES: usize = 1 << 20;
/// Maximum total size of the substitutions in one string, including nested ones, in bytes.
const MAX_SUBSTITUTED_BYTES: usize = 4 * MAX_WORD_BYTES;
/// Maximum number of words that one string is split into.
const MAX_WORDS: usize = 1 << 16;
/// Maximum nesting depth of expansions such as `${A:-${B:-…}}`.
const MAX_DEPTH: usize = 100;
/// Maximum cost of one pattern match: value length times pattern length.
const MAX_MATCH_STEPS: usize = 1 << 24;

/// A variable lookup function, which returns `None` for unset variables.
pub(crate) type Lookup<'a> = dyn FnMut(&str) -> Option<String> + 'a;

/// A word whose quotes or variables cannot be expanded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExpansionError {
    #[error("unterminated quote: missing closing {0}")]
    UnterminatedQuote(char),
    #[error("missing closing {0} after ${{")]
    UnterminatedSubstitution(char),
    #[error("bad substitution ${{{0}: expected a variable name after ${{")]
    MissingName(char),
    #[error("bad substitution: expected -, + or ? after ${{{name}:")]
    MissingOperator { name: String },
    #[error("unsupported modifier {0:?} in ${{…}}")]
    UnsupportedModifier(char),
    #[error("{name} has no value")]
    Required { name: String },
    /// `${NAME?message}` failed. The message comes from the Dockerfile.
    #[error("{name}: {message}")]
    RequiredWithMessage { name: String, message: String },
    #[error("${{…}} is nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
    #[error("expanded value is larger than {} MiB", MAX_WORD_BYTES >> 20)]
    TooLarge,
    #[error("value expands to more than {MAX_WORDS} words")]
    TooManyWords,
    #[error("pattern and value are too long to match")]
    MatchTooLong,
    #[error(transparent)]
    Pattern(#[from] glob::InvalidEscape),
    #[error(transparent)]
    Limit(#[from] LimitError),
}

/// Options that control how the lexer treats quotes, escapes and unset variables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LexOptions {
    /// The escape character.
    pub(crate) escape: char,
    /// Treat quotes as ordinary characters.
    pub(crate) ignore_quotes: bool,
    /// Keep quotes in the output.
    pub(crate) keep_quotes: bool,
    /// Keep escape characters in the output.
    pub(crate) keep_escapes: bool,
    /// Leave references to unset variables unexpanded.
    pub(crate) keep_unset: bool,
}

impl LexOptions {
    pub(crate) fn new(escape: char) -> Self {
        Self {
            escape,
            ignore_quotes: false,
            keep_quotes: false,
            keep_escapes: false,
            keep_unset: false,
        }
    }
}

/// Expands `text` without word splitting.
pub(crate) fn word(
    text: &str,
    style: LexOptions,
    budget: &ExpansionBudget,
    lookup: &mut Lookup<'_>,
) -> Result<String, ExpansionError> {
    let split = false;
    Ok(Lexer::new(text, style, budget, lookup).read(None, split)?.word)
}

/// Expands `text` and splits it into words. Unquoted variable values are also split.
pub(crate) fn words(
    text: &str,
    style: LexOptions,
    budget: &ExpansionBudget,
    lookup: &mut Lookup<'_>,
) -> Result<Vec<String>, ExpansionError> {
    let split = true;
    let mut output = Lexer::new(text, style, budget, lookup).read(None, split)?;
    // Whitespace ends the last word.
    output.push_unquoted(' ')?;
    Ok(output.words)
}

#[derive(Default)]
struct Output {
    /// Whether unquoted whitespace separates words.
    split: bool,
    /// The completed words.
    words: Vec<String>,
    /// The word in progress, which is the entire output without splitting.
    word: String,
}

impl Output {
    /// Appends an unquoted character. Whitespace ends the word if splitting is enabled.
    fn push_unquoted(&mut self, character: char) -> Result<(), ExpansionError> {
        if !self.split || !character.is_whitespace() {
            self.word.push(character);
        } else if !self.word.is_empty() {
            if self.words.len() == MAX_WORDS {
                return Err(ExpansionError::TooManyWords);
            }
            self.words.push(std::mem::take(&mut self.word));
        }
        Ok(())
    }
}

struct Lexer<'a, 'l> {
    rest: Chars<'a>,
    style: LexOptions,
    budget: &'a ExpansionBudget,
    lookup: &'a mut Lookup<'l>,
    depth: usize,
    substituted_bytes: usize,
}

impl<'a, 'l> Lexer<'a, 'l> {
    fn new(
        text: &'a str,
        style: LexOptions,
        budget: &'a ExpansionBudget,
        lookup: &'a mut Lookup<'l>,
    ) -> Self {
        Self { rest: text.chars(), style, budget, lookup, depth: 0, substituted_bytes: 0 }
    }

    /// Looks up a variable, and charges its length against the expansion budget.
    fn value(&mut self, name: &str) -> Result<Option<String>, ExpansionError> {
        let value = (self.lookup)(name);
        self.budget.spend(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    /// Compiles `pattern`, and charges the cost of matching it against `value`.
    fn compile(&self, pattern: &str, value: &str) -> Result<Vec<glob::Token>, ExpansionError> {
        let steps = pattern.len().saturating_mul(value.len());
        if pattern.len() > glob::MAX_PATTERN_BYTES || steps > MAX_MATCH_STEPS {
            return Err(ExpansionError::MatchTooLong);
        }
        self.budget.spend(steps)?;
        Ok(glob::compile_shell(pattern)?)
    }

    fn peek(&self) -> Option<char> {
        self.rest.clone().next()
    }

    fn next(&mut self) -> Option<char> {
        self.rest.next()
    }

    /// Reads up to and including `stop`, or to the end of the input if `stop` is `None`.
    fn read(&mut self, stop: Option<char>, split: bool) -> Result<Output, ExpansionError> {
        let mut output = Output { split, ..Output::default() };
        while let Some(next) = self.peek() {
            if Some(next) == stop {
                self.next();
                return Ok(output);
            }
            match next {
                '$' => {
                    for character in self.dollar()?.chars() {
                        output.push_unquoted(character)?;
                    }
                }
                '<' => output.word.push_str(&self.angle()),
                '\'' if !self.style.ignore_quotes => output.word.push_str(&self.single_quoted()?),
                '"' if !self.style.ignore_quotes => output.word.push_str(&self.double_quoted()?),
                _ => {
                    self.next();
                    if next != self.style.escape {
                        output.push_unquoted(next)?;
                        continue;
                    }
                    if self.style.keep_escapes {
                        output.word.push(next);
                    }
                    output.word.extend(self.next());
                }
            }
            if output.word.len() > MAX_WORD_BYTES {
                return Err(ExpansionError::TooLarge);
            }
        }
        match stop {
            None => Ok(output),
            Some(stop) => Err(ExpansionError::UnterminatedSubstitution(stop)),
        }
    }

    /// Reads `<`, or `<<` with any following whitespace, so that a heredoc delimiter stays in the
    /// same word.
    fn angle(&mut self) -> String {
        let mut text: String = self.next().into_iter().collect();
        if self.peek() == Some('<') {
            text.extend(self.next());
            while let Some(space) = self.peek().filter(|next| matches!(next, '\t' | '\r' | ' ')) {
                self.next();
                text.push(space);
            }
        }
        text
    }

    fn single_quoted(&mut self) -> Result<String, ExpansionError> {
        self.next();
        let rest = self.rest.as_str();
        let end = rest.find('\'').ok_or(ExpansionError::UnterminatedQuote('\''))?;
        self.rest = rest[end + 1..].chars();
        let text = &rest[..end];
        Ok(if self.style.keep_quotes { format!("'{text}'") } else { text.to_owned() })
    }

    fn double_quoted(&mut self) -> Result<String, ExpansionError> {
        self.next();
        let mut text = String::new();
        loop {
            match self.peek().ok_or(ExpansionError::UnterminatedQuote('"'))? {
                '"' => {
                    self.next();
                    return Ok(if self.style.keep_quotes { format!("\"{text}\"") } else { text });
                }
                '$' => text.push_str(&self.dollar()?),
                next => {
                    self.next();
                    // In double quotes, only `"`, `$` and the escape character can be escaped.
                    let escape = self.style.escape;
                    let is_escapable =
                        |other: &char| matches!(other, '"' | '$') || *other == escape;
                    let escaped =
                        if next == escape { self.peek().filter(is_escapable) } else { None };
                    if escaped.is_none() || self.style.keep_escapes {
                        text.push(next);
                    }
                    if let Some(escaped) = escaped {
                        self.next();
                        text.push(escaped);
                    }
                }
            }
            if text.len() > MAX_WORD_BYTES {
                return Err(ExpansionError::TooLarge);
            }
        }
    }

    /// Expands `$NAME` or `${NAME…}`. Limits the total size of all substitutions, because nested
    /// expansions and split words can each stay below [`MAX_WORD_BYTES`].
    fn dollar(&mut self) -> Result<String, ExpansionError> {
        let value = self.substitute()?;
        self.substituted_bytes += value.len();
        if self.substituted_bytes > MAX_SUBSTITUTED_BYTES {
            return Err(ExpansionError::TooLarge);
        }
        Ok(value)
    }

    fn substitute(&mut self) -> Result<String, ExpansionError> {
        self.next();
        if self.peek() == Some('{') {
            self.next();
            self.depth += 1;
            if self.depth > MAX_DEPTH {
                return Err(ExpansionError::TooDeep);
            }
            let value = self.braces();
            self.depth -= 1;
            return value;
        }
        let name = self.name();
        if name.is_empty() {
            return Ok("$".to_owned());
        }
        let value = self.value(name)?;
        let unset = || if self.style.keep_unset { format!("${name}") } else { String::new() };
        Ok(value.unwrap_or_else(unset))
    }

    /// Expands the rest of `${NAME…}`, after the opening brace.
    fn braces(&mut self) -> Result<String, ExpansionError> {
        if let Some(next @ ('{' | '}' | ':')) = self.peek() {
            return Err(ExpansionError::MissingName(next));
        }
        let name = self.name();
        let operator = self.next().ok_or(ExpansionError::UnterminatedSubstitution('}'))?;
        match operator {
            '}' => match self.value(name)? {
                None if self.style.keep_unset => Ok(format!("${{{name}}}")),
                value => Ok(value.unwrap_or_default()),
            },
            '-' | '+' | '?' => {
                let colon = false;
                self.alternative(name, operator, colon)
            }
            '#' | '%' => self.trimmed(name, operator),
            '/' => self.replaced(name),
            ':' => match self.next() {
                Some(operator @ ('-' | '+' | '?')) => {
                    let colon = true;
                    self.alternative(name, operator, colon)
                }
                _ => Err(ExpansionError::MissingOperator { name: name.to_owned() }),
            },
            other => Err(ExpansionError::UnsupportedModifier(other)),
        }
    }

    /// Expands `${NAME-default}`, `${NAME+alternate}` or `${NAME?message}`. With a colon, an empty
    /// value counts as unset.
    fn alternative(
        &mut self,
        name: &str,
        operator: char,
        colon: bool,
    ) -> Result<String, ExpansionError> {
        let word = self.read_word('}')?;
        let value = self.value(name)?;
        if value.is_none() && self.style.keep_unset {
            let colon = if colon { ":" } else { "" };
            return Ok(format!("${{{name}{colon}{operator}{word}}}"));
        }

        let counts_as_unset = |value: &String| colon && value.is_empty();
        match (operator, value.filter(|value| !counts_as_unset(value))) {
            ('+', Some(_)) => Ok(word),
            ('+', None) => Ok(String::new()),
            (_, Some(value)) => Ok(value),
            ('-', None) => Ok(word),
            // Only `?` with an unset variable remains.
            _ if word.is_empty() => Err(ExpansionError::Required { name: name.to_owned() }),
            _ => Err(ExpansionError::RequiredWithMessage {
                name: name.to_owned(),
                message: truncated(&word),
            }),
        }
    }

    /// Expands `${NAME#prefix}` or `${NAME%suffix}`. A doubled operator removes the longest match
    /// instead of the shortest.
    fn trimmed(&mut self, name: &str, operator: char) -> Result<String, ExpansionError> {
        let pattern_text = self.read_pattern('}')?;
        let value = self.value(name)?;
        if value.is_none() && self.style.keep_unset {
            return Ok(format!("${{{name}{operator}{pattern_text}}}"));
        }
        let value = value.unwrap_or_default();
        let longest = pattern_text.strip_prefix(operator);
        let mut pattern = self.compile(longest.unwrap_or(&pattern_text), &value)?;
        if operator == '#' {
            let end = glob::prefix(&pattern, &value, longest.is_some()).unwrap_or(0);
            return Ok(value[end..].to_owned());
        }
        // Match the suffix as a prefix of the reversed value.
        pattern.reverse();
        let backwards: String = value.chars().rev().collect();
        let end = glob::prefix(&pattern, &backwards, longest.is_some()).unwrap_or(0);
        Ok(value[..value.len() - end].to_owned())
    }

    /// Expands `${NAME/pattern/text}`. With `//`, every match is replaced.
    fn replaced(&mut self, name: &str) -> Result<String, ExpansionError> {
        let all = self.peek() == Some('/');
        if all {
            self.next();
        }
        let pattern_text = self.read_pattern('/')?;
        let with = self.read_pattern('}')?;
        let value = self.value(name)?;
        if value.is_none() && self.style.keep_unset {
            let slash = if all { "//" } else { "/" };
            return Ok(format!("${{{name}{slash}{pattern_text}/{with}}}"));
        }
        let value = value.unwrap_or_default();
        let pattern = self.compile(&pattern_text, &value)?;
        glob::replace(&pattern, &value, &with, all, MAX_WORD_BYTES).ok_or(ExpansionError::TooLarge)
    }

    /// Expands the text up to `stop`, and removes its escape characters.
    fn read_word(&mut self, stop: char) -> Result<String, ExpansionError> {
        let keep_escapes = false;
        self.until(stop, keep_escapes)
    }

    /// Expands the text up to `stop`, and keeps its escape characters.
    fn read_pattern(&mut self, stop: char) -> Result<String, ExpansionError> {
        let keep_escapes = true;
        self.until(stop, keep_escapes)
    }

    fn until(&mut self, stop: char, keep_escapes: bool) -> Result<String, ExpansionError> {
        let before = std::mem::replace(&mut self.style.keep_escapes, keep_escapes);
        let split = false;
        let read = self.read(Some(stop), split);
        self.style.keep_escapes = before;
        Ok(read?.word)
    }

    /// Reads a variable name: an identifier, a positional parameter or a special parameter.
    fn name(&mut self) -> &'a str {
        let rest = self.rest.as_str();
        let length = |is_part: fn(char) -> bool| {
            rest.find(|character| !is_part(character)).unwrap_or(rest.len())
        };
        let length = match self.peek() {
            Some(first) if first.is_ascii_digit() => length(|c| c.is_ascii_digit()),
            Some('@' | '*' | '#' | '?' | '-' | '$' | '!') => 1,
            _ => length(|c| c == '_' || c.is_alphanumeric()),
        };
        self.rest = rest[length..].chars();
        &rest[..length]
    }
}

#[cfg(test)]
mod tests;
