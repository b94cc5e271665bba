//! Quotes, escapes and variables as BuildKit's shell lexer has them (`frontend/dockerfile/shell/lex.go`).

use std::str::Chars;

use crate::diagnostic::shortened;
use crate::expansion_limit::Effort;
use crate::glob;

/// Values grow by what they refer to, up to here.
const LARGEST: usize = 1 << 20;
/// `${A:-${B:-…}}`
const DEEPEST: usize = 100;
/// Characters of a value times those of a pattern to look for in it.
const MOST_COMPARED: usize = 1 << 24;

/// What a name stands for; none when it is not set.
pub(crate) type Lookup<'a> = dyn FnMut(&str) -> Option<String> + 'a;

/// What is done to a text besides replacing its variables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Style {
    /// Takes the meaning from the character behind it.
    pub(crate) escape: char,
    /// Quotes mean nothing.
    pub(crate) ignore_quotes: bool,
    /// Quotes stay in the result.
    pub(crate) keep_quotes: bool,
    /// Escapes stay in the result.
    pub(crate) keep_escapes: bool,
    /// Variables that are not set stay as they are written.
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

/// A text as one word.
pub(crate) fn word(
    text: &str,
    style: Style,
    effort: &Effort,
    lookup: &mut Lookup<'_>,
) -> Result<String, String> {
    Ok(Lexer::new(text, style, effort, lookup).read(None, false)?.word)
}

/// A text's words; values are split as well unless they are quoted.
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
    /// Adds a character that ends a word if it is a space.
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

    /// Before a pattern is looked for in a value.
    fn compare(&self, pattern: &[glob::Token], value: &str) -> Result<(), String> {
        match pattern.len().saturating_mul(value.len()) {
            steps @ ..=MOST_COMPARED => self.effort.spend(steps),
            _ => Err("the pattern and the value are too long to be compared".to_owned()),
        }
    }

    fn peek(&self) -> Option<char> {
        self.rest.clone().next()
    }

    fn next(&mut self) -> Option<char> {
        self.rest.next()
    }

    /// Up to a character, which is taken, or to the end.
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
            Some(stop) => Err(format!("${{ has no {stop} behind it")),
        }
    }

    /// `<`, or `<<` with the spaces behind it, so that a heredoc's name is in the same word.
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
        let end = rest.find('\'').ok_or("a ' has no other one behind it")?;
        self.rest = rest[end + 1..].chars();
        let text = &rest[..end];
        Ok(if self.style.keep_quotes { format!("'{text}'") } else { text.to_owned() })
    }

    fn double_quoted(&mut self) -> Result<String, String> {
        self.next();
        let mut text = String::new();
        loop {
            match self.peek().ok_or("a \" has no other one behind it")? {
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

    /// `$NAME` or `${NAME…}`.
    fn dollar(&mut self) -> Result<String, String> {
        self.next();
        if self.peek() == Some('{') {
            self.next();
            self.depth += 1;
            if self.depth > DEEPEST {
                return Err(format!("more than {DEEPEST} ${{ are within each other"));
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
            return Err(format!("${{{next} is no variable: a name comes after ${{"));
        }
        let name = self.name();
        let operator = self.next().ok_or("${ has no } behind it")?;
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
                _ => Err(format!("after ${{{name}: comes -, + or ?")),
            },
            other => Err(format!("{other:?} can't be in ${{…}} behind a name")),
        }
    }

    /// `${NAME-else}`, `${NAME+then}`, `${NAME?why}`; with a colon an empty value is none.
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

    /// `${NAME#beginning}`, `${NAME%end}`; doubled for the longest instead of the shortest.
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
        // An end is a beginning seen from behind.
        pattern.reverse();
        let backwards: String = value.chars().rev().collect();
        let end = glob::prefix(&pattern, &backwards, longest.is_some()).unwrap_or(0);
        Ok(value[..value.len() - end].to_owned())
    }

    /// `${NAME/pattern/text}`; `//` for all parts that the pattern fits.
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

    /// Letters, digits and `_`; or digits alone; or one of the shell's special parameters.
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
    format!("with the values of its variables it is larger than {} MiB", LARGEST >> 20)
}

#[cfg(test)]
mod tests;
