//! Shell-style quoting, escaping and variable expansion, compatible with BuildKit
//! (`frontend/dockerfile/shell/lex.go`).

use std::str::Chars;

use crate::diagnostic::shortened;
use crate::expansion_limit::Effort;
use crate::glob;

/// Maximum size of an expanded word in bytes.
const LARGEST: usize = 1 << 20;
/// Maximum nesting depth of expansions such as `${A:-${B:-…}}`.
const DEEPEST: usize = 100;
/// Maximum cost of one pattern match: value length times pattern length.
const MOST_COMPARED: usize = 1 << 24;

/// A variable lookup function, which returns `None` for unset variables.
pub(crate) type Lookup<'a> = dyn FnMut(&str) -> Option<String> + 'a;

/// Options that control how the lexer treats quotes, escapes and unset variables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Style {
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

impl Style {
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
    style: Style,
    effort: &Effort,
    lookup: &mut Lookup<'_>,
) -> Result<String, String> {
    Ok(Lexer::new(text, style, effort, lookup).read(None, false)?.word)
}

/// Expands `text` and splits it into words. Unquoted variable values are also split.
pub(crate) fn words(
    text: &str,
    style: Style,
    effort: &Effort,
    lookup: &mut Lookup<'_>,
) -> Result<Vec<String>, String> {
    let mut output = Lexer::new(text, style, effort, lookup).read(None, true)?;
    output.plain(' ');
    Ok(output.words)
}

#[derive(Default)]
struct Output {
    split: bool,
    words: Vec<String>,
    word: String,
}

impl Output {
    /// Appends an unquoted character. Whitespace ends the word if splitting is enabled.
    fn plain(&mut self, character: char) {
        if !self.split || !character.is_whitespace() {
            self.word.push(character);
        } else if !self.word.is_empty() {
            self.words.push(std::mem::take(&mut self.word));
        }
    }
}

struct Lexer<'a, 'l> {
    rest: Chars<'a>,
    style: Style,
    effort: &'a Effort,
    lookup: &'a mut Lookup<'l>,
    depth: usize,
}

impl<'a, 'l> Lexer<'a, 'l> {
    fn new(text: &'a str, style: Style, effort: &'a Effort, lookup: &'a mut Lookup<'l>) -> Self {
        Self { rest: text.chars(), style, effort, lookup, depth: 0 }
    }

    fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        let value = (self.lookup)(name);
        self.effort.spend(value.as_ref().map_or(0, String::len))?;
        Ok(value)
    }

    /// Charges the cost of matching `pattern` against `value`.
    fn compare(&self, pattern: &[glob::Token], value: &str) -> Result<(), String> {
        match pattern.len().saturating_mul(value.len()) {
            steps @ ..=MOST_COMPARED => self.effort.spend(steps),
            _ => Err("pattern and value are too long to match".to_owned()),
        }
    }

    fn peek(&self) -> Option<char> {
        self.rest.clone().next()
    }

    fn next(&mut self) -> Option<char> {
        self.rest.next()
    }

    /// Reads up to and including `stop`, or to the end of the input if `stop` is `None`.
    fn read(&mut self, stop: Option<char>, split: bool) -> Result<Output, String> {
        let mut output = Output { split, ..Output::default() };
        while let Some(next) = self.peek() {
            if Some(next) == stop {
                self.next();
                return Ok(output);
            }
            match next {
                '$' => self.dollar()?.chars().for_each(|character| output.plain(character)),
                '<' => output.word.push_str(&self.angle()),
                '\'' if !self.style.ignore_quotes => output.word.push_str(&self.single_quoted()?),
                '"' if !self.style.ignore_quotes => output.word.push_str(&self.double_quoted()?),
                _ => {
                    self.next();
                    if next != self.style.escape {
                        output.plain(next);
                        continue;
                    }
                    if self.style.keep_escapes {
                        output.word.push(next);
                    }
                    output.word.extend(self.next());
                }
            }
            if output.word.len() > LARGEST {
                return Err(too_large());
            }
        }
        match stop {
            None => Ok(output),
            Some(stop) => Err(format!("missing closing {stop} after ${{")),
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

    fn single_quoted(&mut self) -> Result<String, String> {
        self.next();
        let rest = self.rest.as_str();
        let end = rest.find('\'').ok_or("unterminated quote: missing closing '")?;
        self.rest = rest[end + 1..].chars();
        let text = &rest[..end];
        Ok(if self.style.keep_quotes { format!("'{text}'") } else { text.to_owned() })
    }

    fn double_quoted(&mut self) -> Result<String, String> {
        self.next();
        let mut text = String::new();
        loop {
            match self.peek().ok_or("unterminated quote: missing closing \"")? {
                '"' => {
                    self.next();
                    return Ok(if self.style.keep_quotes { format!("\"{text}\"") } else { text });
                }
                '$' => text.push_str(&self.dollar()?),
                next => {
                    self.next();
                    let means =
                        |next: &char| matches!(next, '"' | '$') || *next == self.style.escape;
                    let escaped =
                        self.peek().filter(|other| next == self.style.escape && means(other));
                    if escaped.is_none() || self.style.keep_escapes {
                        text.push(next);
                    }
                    if let Some(escaped) = escaped {
                        self.next();
                        text.push(escaped);
                    }
                }
            }
            if text.len() > LARGEST {
                return Err(too_large());
            }
        }
    }

    /// Expands `$NAME` or `${NAME…}`.
    fn dollar(&mut self) -> Result<String, String> {
        self.next();
        if self.peek() == Some('{') {
            self.next();
            self.depth += 1;
            if self.depth > DEEPEST {
                return Err(format!("${{…}} is nested more than {DEEPEST} levels deep"));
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

    fn braces(&mut self) -> Result<String, String> {
        if let Some(next @ ('{' | '}' | ':')) = self.peek() {
            return Err(format!("bad substitution ${{{next}: expected a variable name after ${{"));
        }
        let name = self.name();
        let operator = self.next().ok_or("missing closing } after ${")?;
        match operator {
            '}' => match self.value(name)? {
                None if self.style.keep_unset => Ok(format!("${{{name}}}")),
                value => Ok(value.unwrap_or_default()),
            },
            '-' | '+' | '?' => self.alternative(name, operator, false),
            '#' | '%' => self.trimmed(name, operator),
            '/' => self.replaced(name),
            ':' => match self.next() {
                Some(operator @ ('-' | '+' | '?')) => self.alternative(name, operator, true),
                _ => Err(format!("bad substitution: expected -, + or ? after ${{{name}:")),
            },
            other => Err(format!("unsupported modifier {other:?} in ${{…}}")),
        }
    }

    /// Expands `${NAME-default}`, `${NAME+alternate}` or `${NAME?message}`. With a colon, an empty
    /// value counts as unset.
    fn alternative(&mut self, name: &str, operator: char, colon: bool) -> Result<String, String> {
        let word = self.until('}', false)?;
        let value = self.value(name)?;
        if value.is_none() && self.style.keep_unset {
            let colon = if colon { ":" } else { "" };
            return Ok(format!("${{{name}{colon}{operator}{word}}}"));
        }
        match (operator, value.filter(|value| !colon || !value.is_empty())) {
            ('+', value) => Ok(value.map_or_else(String::new, |_| word)),
            (_, Some(value)) => Ok(value),
            ('-', None) => Ok(word),
            _ if word.is_empty() => Err(format!("{name} has no value")),
            _ => Err(format!("{name}: {}", shortened(&word))),
        }
    }

    /// Expands `${NAME#prefix}` or `${NAME%suffix}`. A doubled operator removes the longest match
    /// instead of the shortest.
    fn trimmed(&mut self, name: &str, operator: char) -> Result<String, String> {
        let written = self.until('}', true)?;
        let value = self.value(name)?;
        if value.is_none() && self.style.keep_unset {
            return Ok(format!("${{{name}{operator}{written}}}"));
        }
        let value = value.unwrap_or_default();
        let longest = written.strip_prefix(operator);
        let mut pattern = glob::of_shell(longest.unwrap_or(&written))?;
        self.compare(&pattern, &value)?;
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
    fn replaced(&mut self, name: &str) -> Result<String, String> {
        let all = self.peek() == Some('/');
        if all {
            self.next();
        }
        let written = self.until('/', true)?;
        let with = self.until('}', true)?;
        let value = self.value(name)?;
        if value.is_none() && self.style.keep_unset {
            let slash = if all { "//" } else { "/" };
            return Ok(format!("${{{name}{slash}{written}/{with}}}"));
        }
        let value = value.unwrap_or_default();
        let pattern = glob::of_shell(&written)?;
        self.compare(&pattern, &value)?;
        glob::replace(&pattern, &value, &with, all, LARGEST).ok_or_else(too_large)
    }

    fn until(&mut self, stop: char, keep_escapes: bool) -> Result<String, String> {
        let before = std::mem::replace(&mut self.style.keep_escapes, keep_escapes);
        let read = self.read(Some(stop), false);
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

fn too_large() -> String {
    format!("expanded value is larger than {} MiB", LARGEST >> 20)
}

#[cfg(test)]
mod tests;
