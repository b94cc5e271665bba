//! Splits a template into literal text and tokenized actions.

use super::{Error, Value};

/// Whitespace characters that separate tokens and are removed by trim markers.
const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

#[derive(Debug)]
pub(super) enum Piece {
    Text(String),
    /// The tokens between `{{` and `}}`, and the action's byte offset.
    Action {
        tokens: Vec<Token>,
        at: usize,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Token {
    pub(super) kind: Kind,
    /// Byte offset of the token's start.
    pub(super) at: usize,
    pub(super) end: usize,
    /// Whether whitespace precedes the token: `.A.B` is one operand, while `.A .B` is two.
    pub(super) follows_space: bool,
}

#[derive(Debug, Clone)]
pub(super) enum Kind {
    Dot,
    /// `.Name`, without its dot.
    Field(String),
    /// `$name`, with its dollar.
    Variable(String),
    /// A keyword, a constant or a function.
    Word(String),
    /// A number or string literal.
    Constant(Value),
    Open,
    Close,
    Pipe,
    Declare,
    Assign,
    Comma,
}

impl PartialEq for Kind {
    /// Compares kinds and names. Constants never compare equal.
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Field(a), Self::Field(b))
            | (Self::Variable(a), Self::Variable(b))
            | (Self::Word(a), Self::Word(b)) => a == b,
            (Self::Constant(_), _) => false,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

/// Splits `source` into text and actions.
///
/// # Errors
///
/// Returns an error for an unclosed action or an invalid token.
pub(super) fn tokenize(source: &str) -> Result<Vec<Piece>, Error> {
    let mut pieces = Vec::new();
    let mut at = 0;
    let mut trims_leading_space = false;
    loop {
        let open = source[at..].find("{{").map(|found| at + found);
        let mut text = &source[at..open.unwrap_or(source.len())];
        if trims_leading_space {
            text = text.trim_start_matches(SPACE);
        }
        let Some(open) = open else {
            pieces.push(Piece::Text(text.to_owned()));
            return Ok(pieces);
        };

        let mut lexer = Lexer { source, at: open + 2 };
        // The trim marker `{{- ` removes the whitespace before the action.
        if lexer.rest().strip_prefix('-').is_some_and(|rest| rest.starts_with(SPACE)) {
            text = text.trim_end_matches(SPACE);
            lexer.at += 1;
        }
        pieces.push(Piece::Text(text.to_owned()));

        if !lexer.skip_comment()? {
            let tokens = lexer.tokens()?;
            pieces.push(Piece::Action { tokens, at: open });
        }
        (at, trims_leading_space) = lexer.peek_close().unwrap_or((source.len(), false));
    }
}

struct Lexer<'a> {
    source: &'a str,
    at: usize,
}

impl<'a> Lexer<'a> {
    fn rest(&self) -> &'a str {
        &self.source[self.at..]
    }

    /// If `}}` is next, returns the offset after it and whether it has a trim marker.
    fn peek_close(&self) -> Option<(usize, bool)> {
        let rest = self.rest();
        let spaces = rest.len() - rest.trim_start_matches(SPACE).len();
        match rest[spaces..].strip_prefix("-}}") {
            Some(_) if spaces > 0 => Some((self.at + spaces + 3, true)),
            _ => rest[spaces..].starts_with("}}").then_some((self.at + spaces + 2, false)),
        }
    }

    /// Skips a `/* … */` comment if one is next, and returns whether it did.
    fn skip_comment(&mut self) -> Result<bool, Error> {
        let rest = self.rest();
        let begin = self.at + rest.len() - rest.trim_start_matches(SPACE).len();
        if !self.source[begin..].starts_with("/*") {
            return Ok(false);
        }
        let end = self.source[begin..].find("*/");
        self.at = begin + end.ok_or_else(|| Error::new(begin, "unclosed comment"))? + 2;
        match self.peek_close() {
            Some(_) => Ok(true),
            None => Err(Error::new(begin, "comment ends before closing delimiter")),
        }
    }

    fn tokens(&mut self) -> Result<Vec<Token>, Error> {
        let begin = self.at;
        let mut tokens = Vec::new();
        while self.peek_close().is_none() {
            let trimmed = self.rest().trim_start_matches(SPACE);
            let follows_space = trimmed.len() < self.rest().len();
            let at = self.source.len() - trimmed.len();
            self.at = at;
            let Some(first) = trimmed.chars().next() else {
                return Err(Error::new(begin.saturating_sub(2), "unclosed action"));
            };
            let kind = self.token(first)?;
            tokens.push(Token { kind, at, end: self.at, follows_space });
        }
        Ok(tokens)
    }

    fn token(&mut self, first: char) -> Result<Kind, Error> {
        let rest = self.rest();
        let has_digit = |rest: &str| rest.starts_with(|next: char| next.is_ascii_digit());
        let single = match first {
            '(' => Some(Kind::Open),
            ')' => Some(Kind::Close),
            '|' => Some(Kind::Pipe),
            '=' => Some(Kind::Assign),
            ',' => Some(Kind::Comma),
            _ => None,
        };
        if let Some(kind) = single {
            self.at += 1;
            return Ok(kind);
        }
        match first {
            ':' if rest.starts_with(":=") => {
                self.at += 2;
                Ok(Kind::Declare)
            }
            ':' => Err(Error::new(self.at, "expected :=")),
            '"' => self.quoted(),
            '`' => self.raw(),
            '\'' => self.char_constant(),
            '.' if !has_digit(&rest[1..]) => {
                self.at += 1;
                let name = self.name()?;
                Ok(if name.is_empty() { Kind::Dot } else { Kind::Field(name) })
            }
            '$' => {
                self.at += 1;
                Ok(Kind::Variable(format!("${}", self.name()?)))
            }
            '+' | '-' | '.' | '0'..='9' => self.number(),
            first if first == '_' || first.is_alphabetic() => Ok(Kind::Word(self.name()?)),
            other => Err(Error::new(self.at, format!("unexpected {other:?} in action"))),
        }
    }

    /// Scans an identifier, which must be followed by a valid terminator.
    fn name(&mut self) -> Result<String, Error> {
        let rest = self.rest();
        let is_part = |letter: char| letter == '_' || letter.is_alphanumeric();
        let length = rest.find(|letter| !is_part(letter)).unwrap_or(rest.len());
        self.at += length;
        match self.rest().chars().next() {
            Some(next) if !SPACE.contains(&next) && !".,|:()}".contains(next) => {
                Err(Error::new(self.at, format!("bad character {next:?}")))
            }
            _ => Ok(rest[..length].to_owned()),
        }
    }

    /// Scans a decimal, hexadecimal, octal or binary integer, or a float such as `1.5e-3`.
    fn number(&mut self) -> Result<Kind, Error> {
        let begin = self.at;
        let rest = self.rest();
        let unsigned = rest.trim_start_matches(['+', '-']);
        let sign_length = rest.len() - unsigned.len();
        let mut previous = ' ';
        let ends_number = |letter: char| {
            let is_exponent_sign = "+-".contains(letter) && "eE".contains(previous);
            previous = letter;
            !(letter.is_alphanumeric() || letter == '.' || letter == '_' || is_exponent_sign)
        };
        let length = unsigned.find(ends_number).unwrap_or(unsigned.len());
        self.at += sign_length + length;

        let text = rest[..sign_length + length].replace('_', "");
        let invalid = || Error::new(begin, format!("bad number syntax: {text:?}"));
        let (minus, digits) = match text.strip_prefix('-') {
            Some(digits) => ("-", digits),
            None => ("", text.strip_prefix('+').unwrap_or(&text)),
        };
        let lower = digits.to_ascii_lowercase();
        let prefixed = [("0x", 16), ("0o", 8), ("0b", 2)];
        let radix = prefixed.iter().find_map(|(head, radix)| {
            lower.strip_prefix(head).map(|digits| (digits.to_owned(), *radix))
        });
        let integer = match radix {
            Some((digits, radix)) => i64::from_str_radix(&format!("{minus}{digits}"), radix).ok(),
            None => format!("{minus}{digits}").parse().ok(),
        };
        if let Some(number) = integer {
            return Ok(Kind::Constant(Value::Int(number)));
        }

        // Exclude hexadecimal floats, and `inf` and `nan`, which Rust would parse.
        let is_float = lower.contains(['.', 'e']) && !lower.contains(['x', 'i', 'n']);
        let number = format!("{minus}{digits}").parse().ok().filter(|_| is_float);
        Ok(Kind::Constant(Value::Float(number.ok_or_else(invalid)?)))
    }

    fn raw(&mut self) -> Result<Kind, Error> {
        let begin = self.at;
        let inner = &self.rest()[1..];
        let end =
            inner.find('`').ok_or_else(|| Error::new(begin, "unterminated raw quoted string"))?;
        self.at += end + 2;
        Ok(Kind::Constant(Value::Text(inner[..end].to_owned())))
    }

    fn quoted(&mut self) -> Result<Kind, Error> {
        let begin = self.at;
        self.at += 1;
        let mut text = String::new();
        loop {
            match self.rest().chars().next() {
                Some('"') => break,
                None | Some('\n') => return Err(Error::new(begin, "unterminated quoted string")),
                Some(_) => text.push(self.escaped()?),
            }
        }
        self.at += 1;
        Ok(Kind::Constant(Value::Text(text)))
    }

    /// Scans a character constant such as `'a'`, which evaluates to an integer.
    fn char_constant(&mut self) -> Result<Kind, Error> {
        let begin = self.at;
        self.at += 1;
        let letter = self.escaped()?;
        match self.rest().strip_prefix('\'') {
            Some(_) => self.at += 1,
            None => return Err(Error::new(begin, "unterminated character constant")),
        }
        Ok(Kind::Constant(Value::Int(u32::from(letter).into())))
    }

    /// Scans one possibly escaped character (Go specification, "Rune literals").
    fn escaped(&mut self) -> Result<char, Error> {
        let begin = self.at;
        let invalid = || Error::new(begin, "invalid escape sequence in quoted string");
        let mut letters = self.rest().chars();
        let first = letters.next().ok_or_else(invalid)?;
        self.at += first.len_utf8();
        if first != '\\' {
            return Ok(first);
        }
        let kind = letters.next().ok_or_else(invalid)?;
        self.at += kind.len_utf8();
        let (digits, radix) = match kind {
            'a' => return Ok('\x07'),
            'b' => return Ok('\x08'),
            'f' => return Ok('\x0c'),
            'n' => return Ok('\n'),
            'r' => return Ok('\r'),
            't' => return Ok('\t'),
            'v' => return Ok('\x0b'),
            '\\' | '"' | '\'' => return Ok(kind),
            'x' => (2, 16),
            'u' => (4, 16),
            'U' => (8, 16),
            '0'..='7' => {
                // An octal escape has no letter, so `kind` is its first digit.
                self.at -= 1;
                (3, 8)
            }
            _ => return Err(invalid()),
        };
        let text = self.rest().get(..digits).ok_or_else(invalid)?;
        self.at += digits;
        u32::from_str_radix(text, radix).ok().and_then(char::from_u32).ok_or_else(invalid)
    }
}
