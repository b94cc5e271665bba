//! Parsing and formatting of human-readable durations such as `1m30s`, `500ms` and `1h5m`.

use std::time::Duration;

/// Error returned when a string is not a valid duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid duration {text:?}: expected numbers with unit us, ms, s, m, h or d, such as 1m30s"
)]
pub struct DurationError {
    /// The invalid input.
    pub text: String,
}

/// Nanoseconds per unit. If one name is a prefix of another, the longer name comes first.
const UNITS: [(&str, u64); 9] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
    ("w", 604_800_000_000_000),
];

/// Parses a duration (compose specification, "Specifying durations"). `0` needs no unit.
///
/// # Errors
///
/// Returns an error if the duration is malformed, negative or longer than 584 years.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let error = || DurationError { text: text.to_owned() };
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() {
        return Err(error());
    }
    let mut nanos: u64 = 0;
    while !rest.is_empty() {
        let split = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(error)?;
        let (number, tail) = rest.split_at(split);
        let end = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        let scale = UNITS.iter().find(|(name, _)| *name == unit).ok_or_else(error)?.1;
        let part = match number.parse::<u64>() {
            Ok(whole) => whole.checked_mul(scale).ok_or_else(error)?,
            Err(_) => {
                let value: f64 = number.parse().map_err(|_| error())?;
                let nanos = value * scale as f64;
                // The cast below would saturate silently.
                if nanos >= u64::MAX as f64 {
                    return Err(error());
                }
                nanos as u64
            }
        };
        nanos = nanos.checked_add(part).ok_or_else(error)?;
        rest = tail;
    }
    Ok(Duration::from_nanos(nanos))
}

/// Formats a duration as in a compose file, such as `1m30s`. Drops fractions of a millisecond.
#[must_use]
pub fn format(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let parts = [
        (seconds / 3600, "h"),
        (seconds / 60 % 60, "m"),
        (seconds % 60, "s"),
        (duration.subsec_millis().into(), "ms"),
    ];
    let parts = parts.into_iter().filter(|(count, _)| *count > 0);
    let parts: Vec<String> = parts.map(|(count, unit)| format!("{count}{unit}")).collect();
    if parts.is_empty() { "0s".to_owned() } else { parts.concat() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_what_it_parses() {
        for text in ["0s", "500ms", "10s", "1m", "1m30s", "1h5m", "48h1s1ms"] {
            assert_eq!(format(parse(text).unwrap()), text);
        }
    }

    #[test]
    fn parses_human_readable_durations() {
        for (text, millis) in [
            ("0", 0),
            ("500ms", 500),
            ("10s", 10_000),
            ("1m30s", 90_000),
            ("1.5s", 1_500),
            ("1h5m", 3_900_000),
            ("2d", 172_800_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_durations() {
        let long = "9".repeat(400) + "s";
        for text in [
            "",
            "10",
            "s",
            "-1s",
            "1x",
            "1s2",
            "1..2s",
            "99999999999h",
            "99999999999999999999h",
            "99999999999.5h",
            long.as_str(),
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
