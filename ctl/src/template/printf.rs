//! Implements `printf` like Go's `fmt` package.

use std::iter::Peekable;
use std::str::Chars;

use shoal_docker::text::float;

use super::Value;

/// The flags, width and precision between `%` and the verb.
#[derive(Debug, Default, Clone, Copy)]
struct Flags {
    minus: bool,
    plus: bool,
    sharp: bool,
    space: bool,
    zero: bool,
    width: usize,
    precision: Option<usize>,
}

pub(super) fn sprintf(format: &str, args: &[Value]) -> String {
    let mut text = String::new();
    let mut letters = format.chars().peekable();
    let mut next = 0;
    while let Some(letter) = letters.next() {
        if letter != '%' {
            text.push(letter);
            continue;
        }

        let flags = parse_flags(&mut letters, args, &mut next);
        match letters.next() {
            None => text.push_str("%!(NOVERB)"),
            Some('%') => text.push('%'),
            Some(verb) => {
                match args.get(next) {
                    None => text.push_str(&format!("%!{verb}(MISSING)")),
                    Some(value) => text.push_str(&format_value(value, verb, flags)),
                }
                next += 1;
            }
        }
    }

    if let Some(extra) = args.get(next..).filter(|extra| !extra.is_empty()) {
        let extra: Vec<String> =
            extra.iter().map(|value| format!("{}={value}", value.kind())).collect();
        text.push_str(&format!("%!(EXTRA {})", extra.join(", ")));
    }
    text
}

/// Parses the flags, width and precision after a `%`. A width of `*` consumes argument `next`.
fn parse_flags(letters: &mut Peekable<Chars<'_>>, args: &[Value], next: &mut usize) -> Flags {
    let mut flags = Flags::default();
    while let Some(flag) = letters.next_if(|letter| "-+# 0".contains(*letter)) {
        match flag {
            '-' => flags.minus = true,
            '+' => flags.plus = true,
            '#' => flags.sharp = true,
            ' ' => flags.space = true,
            _ => flags.zero = true,
        }
    }

    if letters.next_if_eq(&'*').is_some() {
        if let Some(Value::Int(width)) = args.get(*next) {
            flags.width = usize::try_from(*width).unwrap_or(0).min(MAX_WIDTH);
        }
        *next += 1;
    } else {
        flags.width = parse_number(letters);
    }

    if letters.next_if_eq(&'.').is_some() {
        flags.precision = Some(parse_number(letters));
    }
    flags
}

/// Parses decimal digits, and limits their value to [`MAX_WIDTH`]. Returns 0 if there are none.
fn parse_number(letters: &mut Peekable<Chars<'_>>) -> usize {
    let mut number = 0_usize;
    while let Some(digit) = letters.peek().and_then(|letter| letter.to_digit(10)) {
        number = (number * 10 + digit as usize).min(MAX_WIDTH);
        letters.next();
    }
    number
}

/// Maximum width and precision, as in Go.
const MAX_WIDTH: usize = 1_000_000;

fn format_value(value: &Value, verb: char, flags: Flags) -> String {
    if matches!(value, Value::Bytes(_)) && verb != 'T' {
        return format_value(&Value::Text(value.to_string()), verb, flags);
    }

    // The verb applies to each element of a list.
    if let Value::List(list) = value
        && !matches!(verb, 'v' | 'T')
    {
        let shown: Vec<String> =
            list.iter().map(|value| format_value(value, verb, flags)).collect();
        return format!("[{}]", shown.join(" "));
    }

    let shown = match (verb, value) {
        ('T', value) => value.kind().to_owned(),
        ('v', Value::Text(text)) if flags.sharp => format!("{text:?}"),
        ('v', Value::Int(number)) => signed(*number, flags),
        ('v', value) => value.to_string(),
        ('s', Value::Text(text)) => match flags.precision {
            Some(length) => text.chars().take(length).collect(),
            None => text.clone(),
        },
        ('q', Value::Text(text)) => quoted(text),
        ('x', Value::Text(text)) => hex::encode(text.as_bytes()),
        ('X', Value::Text(text)) => hex::encode_upper(text.as_bytes()),
        ('t', Value::Bool(value)) => value.to_string(),
        ('d', Value::Int(number)) => signed(*number, flags),
        ('x', Value::Int(number)) => radix(*number, |number| format!("{number:x}")),
        ('X', Value::Int(number)) => radix(*number, |number| format!("{number:X}")),
        ('o', Value::Int(number)) => radix(*number, |number| format!("{number:o}")),
        ('b', Value::Int(number)) => radix(*number, |number| format!("{number:b}")),
        ('c', Value::Int(number)) => {
            u32::try_from(*number).ok().and_then(char::from_u32).unwrap_or('\u{fffd}').to_string()
        }
        ('f' | 'F', Value::Float(number)) => {
            format!("{number:.length$}", length = flags.precision.unwrap_or(6))
        }
        ('g', Value::Float(number)) => float(*number),
        (verb, value) => return format!("%!{verb}({}={value})", value.kind()),
    };
    pad(&shown, flags, matches!(value, Value::Int(_) | Value::Float(_)))
}

fn radix(number: i64, show: impl Fn(u64) -> String) -> String {
    let sign = if number < 0 { "-" } else { "" };
    format!("{sign}{}", show(number.unsigned_abs()))
}

fn signed(number: i64, flags: Flags) -> String {
    match number >= 0 {
        true if flags.plus => format!("+{number}"),
        true if flags.space => format!(" {number}"),
        _ => number.to_string(),
    }
}

fn pad(shown: &str, flags: Flags, is_number: bool) -> String {
    let missing = flags.width.saturating_sub(shown.chars().count());
    if flags.minus {
        return format!("{shown}{}", " ".repeat(missing));
    }
    if flags.zero && is_number {
        let digits = shown.trim_start_matches(['-', '+']);
        let sign = &shown[..shown.len() - digits.len()];
        return format!("{sign}{}{digits}", "0".repeat(missing));
    }
    format!("{}{shown}", " ".repeat(missing))
}

/// Quotes a string like Go's `strconv.Quote`.
pub(crate) fn quoted(text: &str) -> String {
    let mut shown = String::from("\"");
    for letter in text.chars() {
        match letter {
            '"' | '\\' => shown.extend(['\\', letter]),
            '\n' => shown.push_str("\\n"),
            '\r' => shown.push_str("\\r"),
            '\t' => shown.push_str("\\t"),
            letter if letter.is_ascii_control() => {
                shown.push_str(&format!("\\x{:02x}", u32::from(letter)));
            }
            letter => shown.push(letter),
        }
    }
    shown.push('"');
    shown
}
