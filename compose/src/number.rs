//! Parses YAML numbers, including `0x10`, `0o17`, `017` and `1_000`.

use crate::value_error::ValueError;

/// Returns whether an unquoted scalar is a number.
pub(crate) fn is_number(text: &str) -> bool {
    parse_i128(text).is_some() || parse_float(text).is_some()
}

/// Parses an integer in any notation. Also accepts integral floats such as `1.0` and `08` (which is
/// not valid octal).
pub(crate) fn integer(text: &str) -> Option<i64> {
    let integral_float = || {
        let number = parse_float(text)?;
        (number.fract() == 0.0 && number.abs() < 9e15).then_some(number as i64)
    };
    parse_i64(text).or_else(integral_float)
}

pub(crate) fn parse_i64(text: &str) -> Option<i64> {
    parse_i128(text).and_then(|number| i64::try_from(number).ok())
}

/// Parses an integer literal into an `i128`.
pub(crate) fn parse_i128(text: &str) -> Option<i128> {
    let digits = digits(text)?;
    let (radix, body) = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &digits[2..]),
        [b'0', b'o' | b'O', ..] => (8, &digits[2..]),
        [b'0', b'b' | b'B', ..] => (2, &digits[2..]),
        [b'0', _, ..] => (8, &digits[1..]),
        _ => (10, digits.as_str()),
    };
    // Reject a second sign: `0-3` is a range.
    let body = if body.starts_with(['+', '-']) { "" } else { body };
    let number = i128::from_str_radix(body, radix).ok()?;
    Some(if text.starts_with('-') { -number } else { number })
}

/// Parses a file mode. As in Docker Compose, a YAML number is octal only with a leading 0, while a
/// string is always octal.
pub(crate) fn file_mode(text: &str, is_number: bool) -> Result<u32, ValueError> {
    let parsed = match is_number {
        true => parse_i64(text).and_then(|number| u32::try_from(number).ok()),
        false => u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8).ok(),
    };
    parsed
        .filter(|mode| *mode <= 0o7777)
        .ok_or_else(|| ValueError::invalid("file mode", text, "octal digits such as 0440"))
}

fn parse_float(text: &str) -> Option<f64> {
    let digits = digits(text).filter(|digits| digits.contains(|c: char| c.is_ascii_digit()))?;
    let number = digits.parse::<f64>().ok().filter(|number| number.is_finite())?;
    Some(if text.starts_with('-') { -number } else { number })
}

/// Strips the sign and underscores. Returns `None` unless the rest starts with a digit or a dot.
fn digits(text: &str) -> Option<String> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_valid = digits.starts_with(|c: char| c.is_ascii_digit() || c == '.');
    is_valid.then(|| digits.replace('_', ""))
}

#[cfg(test)]
mod tests {
    use super::{integer, is_number, parse_i64, parse_i128};

    #[test]
    fn parses_all_integer_notations() {
        for (text, expected) in [
            ("1", Some(1)),
            ("-5", Some(-5)),
            ("+5", Some(5)),
            ("0x10", Some(16)),
            ("0o17", Some(15)),
            ("017", Some(15)),
            ("0b101", Some(5)),
            ("1_000", Some(1000)),
            ("08", None),
            ("1.0", None),
            ("0x+1", None),
            ("0x-1", None),
            ("0-3", None),
            ("99999999999999999999", None),
        ] {
            assert_eq!(parse_i64(text), expected, "{text}");
        }
        assert_eq!(parse_i128("99999999999999999999"), Some(99_999_999_999_999_999_999));
        assert_eq!((integer("08"), integer("2.0"), integer("2.5")), (Some(8), Some(2), None));
    }

    #[test]
    fn distinguishes_strings_from_numbers() {
        for text in
            ["", ".", "-", "1.2.3", "0x", "0xg", "1-2", "0-3", "e5", "+-5", "inf", "12:30", "1e999"]
        {
            assert!(!is_number(text), "{text}");
        }
        for text in ["1", ".5", "1.", "1e3", "0755", "99999999999999999999"] {
            assert!(is_number(text), "{text}");
        }
    }
}
