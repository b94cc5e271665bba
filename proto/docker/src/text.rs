//! Text formats that Docker uses for JSON, numbers and timestamps.

use std::time::Duration;

use jiff::Timestamp as Instant;
use shoal_proto::Timestamp;

/// Escapes DEL and the C1 controls, which JSON serializers leave unchanged. U+009B starts a
/// terminal control sequence.
pub fn sanitize_json(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '\u{7f}'..='\u{9f}' => shown += &format!("\\u{:04x}", u32::from(letter)),
            letter => shown.push(letter),
        }
    }
    shown
}

/// Formats a float in its shortest form, using an exponent from 1e6 and below 1e-4 (Go's `%v`).
pub fn float(number: f64) -> String {
    let size = number.abs();
    if size == 0.0 || (1e-4..1e6).contains(&size) || !size.is_finite() {
        return match number {
            number if number.is_nan() => "NaN".to_owned(),
            f64::INFINITY => "+Inf".to_owned(),
            f64::NEG_INFINITY => "-Inf".to_owned(),
            number => number.to_string(),
        };
    }
    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, exponent) = match exponent.strip_prefix('-') {
        Some(exponent) => ('-', exponent),
        None => ('+', exponent),
    };
    format!("{digits}e{sign}{exponent:0>2}")
}

/// Formats a timestamp as RFC 3339 in UTC.
pub fn rfc3339(stamp: &Timestamp) -> String {
    Instant::new(stamp.seconds, stamp.nanos).map(|at| at.to_string()).unwrap_or_default()
}

/// Formats a duration with Docker's rounding, such as `About a minute` or `3 hours`.
pub fn human_duration(age: Duration) -> String {
    let seconds = age.as_secs();
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..60 => format!("{seconds} seconds"),
        60..120 => "About a minute".to_owned(),
        120..3600 => format!("{} minutes", seconds / 60),
        3600..7200 => "About an hour".to_owned(),
        7200..172_800 => format!("{} hours", seconds / 3600),
        172_800..1_209_600 => format!("{} days", seconds / 86_400),
        1_209_600..5_184_000 => format!("{} weeks", seconds / 604_800),
        5_184_000..63_072_000 => format!("{} months", seconds / 2_592_000),
        _ => format!("{} years", seconds / 31_536_000),
    }
}

/// Joins a command as `docker ps` does, with single quotes around arguments that contain spaces.
pub fn command_line(words: &[String]) -> String {
    let word = |(index, word): (usize, &String)| match index > 0 && word.contains(' ') {
        true => format!("'{word}'"),
        false => word.clone(),
    };
    words.iter().enumerate().map(word).collect::<Vec<_>>().join(" ")
}
