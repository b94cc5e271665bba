//! Parses and formats timestamps and relative times.

use std::time::{Duration, SystemTime};

use jiff::Timestamp as Instant;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use shoal_docker::text::human_duration;
pub(crate) use shoal_docker::text::rfc3339;
use shoal_proto::Timestamp;
use shoal_proto::api::time::{system_time, timestamp};

/// Extra time after `--until` for in-flight log lines to arrive.
const DELIVERY_GRACE: Duration = Duration::from_millis(500);

/// Formats a timestamp's age as Docker does, such as `5 seconds ago`.
pub(crate) fn ago(stamp: Option<&Timestamp>) -> String {
    stamp.map(|stamp| format!("{} ago", age(stamp))).unwrap_or_default()
}

/// Formats the time elapsed since `stamp` as Docker does, for example `5 seconds`.
pub(crate) fn age(stamp: &Timestamp) -> String {
    human_duration(SystemTime::now().duration_since(system_time(stamp)).unwrap_or_default())
}

/// Formats a past or future time, such as `5 seconds ago` or `in 2 months`.
pub(crate) fn relative(stamp: &Timestamp) -> String {
    match system_time(stamp).duration_since(SystemTime::now()) {
        Ok(left) => format!("in {}", human_duration(left)).to_lowercase(),
        Err(_) => ago(Some(stamp)).to_lowercase(),
    }
}

/// Formats a local time as Go and Docker's lists do: `2026-01-31 12:00:05 +0100 CET`.
pub(crate) fn format_go(stamp: Option<&Timestamp>) -> String {
    let at = stamp.and_then(|stamp| Instant::new(stamp.seconds, 0).ok());
    let local = at.map(|at| at.to_zoned(TimeZone::system()));
    local.map(|at| at.strftime("%Y-%m-%d %H:%M:%S %z %Z").to_string()).unwrap_or_default()
}

/// Formats a local time so that [`parse`] returns it unchanged: `2026-01-31T12:00:05.25+01:00`.
pub(crate) fn exact(stamp: Option<&Timestamp>) -> String {
    stamp.and_then(|stamp| exact_in(stamp, &TimeZone::system())).unwrap_or_default()
}

fn exact_in(stamp: &Timestamp, zone: &TimeZone) -> Option<String> {
    let at = Instant::new(stamp.seconds, stamp.nanos).ok()?;
    let offset = zone.to_offset(at);
    Some(if offset.is_zero() { at.to_string() } else { at.display_with_offset(offset).to_string() })
}

/// Returns the time remaining before `until`, or `None` if it has passed.
fn remaining(until: &Timestamp) -> Option<Duration> {
    system_time(until).duration_since(SystemTime::now()).ok()
}

/// Returns whether `until` is unset or in the future.
pub(crate) fn is_pending(until: Option<&Timestamp>) -> bool {
    until.is_none_or(|until| remaining(until).is_some())
}

/// Sleeps until shortly after `until`, so that in-flight lines can arrive. Never returns if it is
/// `None`.
pub(crate) async fn wait_until(until: Option<&Timestamp>) {
    match until {
        Some(until) => {
            tokio::time::sleep(remaining(until).unwrap_or_default() + DELIVERY_GRACE).await
        }
        None => std::future::pending().await,
    }
}

/// Formats a timestamp as RFC 3339 in UTC with nine fractional digits, so that columns align as in
/// Docker's logs and events.
pub(crate) fn rfc3339_fixed(stamp: &Timestamp) -> String {
    Instant::new(stamp.seconds, stamp.nanos).map(|at| format!("{at:.9}")).unwrap_or_default()
}

/// Parses an RFC 3339 time, a Unix timestamp or a relative time. `10m` is in the past and `-10m` is
/// in the future.
///
/// # Errors
///
/// Returns an error if `text` has none of these forms.
pub(crate) fn parse(text: &str) -> Result<Timestamp, String> {
    let parse_unix_time = || {
        let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
        let nanos = format!("{fraction:0<9}");
        Instant::new(seconds.parse().ok()?, nanos.parse().ok()?).ok()
    };
    // Try Unix timestamps first: as in Docker, `0` means 1970 rather than a zero duration.
    let at = parse_unix_time();
    if at.is_none()
        && let Ok(age) = shoal_proto::units::duration::parse(text)
    {
        let then = SystemTime::now().checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH);
        return Ok(timestamp(then));
    }
    if at.is_none()
        && let Some(Ok(ahead)) = text.strip_prefix('-').map(shoal_proto::units::duration::parse)
        && let Some(then) = SystemTime::now().checked_add(ahead)
    {
        return Ok(timestamp(then));
    }

    let at = at.or_else(|| text.parse().ok()).or_else(|| local(text));
    let at: Instant = at.ok_or_else(|| {
        format!(
            "invalid time {text:?}: expected a timestamp such as 2026-01-31T12:00:00Z or a \
             relative time such as 10m"
        )
    })?;
    Ok(Timestamp { seconds: at.as_second(), nanos: at.subsec_nanosecond() })
}

/// Parses a `--since` value. An empty string, as from an unset shell variable, means no lower
/// bound.
///
/// # Errors
///
/// Returns an error if [`parse`] fails.
pub(crate) fn since(text: &str) -> Result<Timestamp, String> {
    if text.is_empty() { Ok(Timestamp::default()) } else { parse(text) }
}

/// Parses a time without a zone or time of day: `2026-01-31T12:00`, `2026-01-31`,
/// `2026-01-31+01:00`.
fn local(text: &str) -> Option<Instant> {
    let parse_date = |day: &str| day.parse::<Date>().ok().map(|day| day.at(0, 0, 0, 0));
    let in_local_zone =
        |at: DateTime| at.to_zoned(TimeZone::system()).ok().map(|at| at.timestamp());
    if let Some(at) = text.parse::<DateTime>().ok().or_else(|| parse_date(text)) {
        return in_local_zone(at);
    }
    // `YYYY-MM-DD` is ten characters long.
    let (day, zone) = text.split_at_checked(10)?;
    format!("{day}T00:00:00{zone}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_like_docker() {
        for (seconds, text) in
            [(0, "Less than a second"), (5, "5 seconds"), (61, "About a minute"), (7300, "2 hours")]
        {
            assert_eq!(human_duration(Duration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn fixed_format_has_nine_fractional_digits() {
        let tenth = Timestamp { seconds: 60, nanos: 100_000_000 };
        assert_eq!(rfc3339_fixed(&tenth), "1970-01-01T00:01:00.100000000Z");
        assert_eq!(rfc3339(&tenth), "1970-01-01T00:01:00.1Z");
    }

    #[test]
    fn exact_times_parse_back_with_their_fraction() {
        for (hours, nanos, text) in [
            (0, 0, "1970-01-01T00:01:00Z"),
            (1, 0, "1970-01-01T01:01:00+01:00"),
            (-5, 250_001_000, "1969-12-31T19:01:00.250001-05:00"),
        ] {
            let stamp = Timestamp { seconds: 60, nanos };
            let zone = TimeZone::fixed(jiff::tz::offset(hours));
            assert_eq!(exact_in(&stamp, &zone).unwrap(), text);
            assert_eq!(parse(text).unwrap(), stamp);
        }
        assert_eq!(parse("2026-01-31T12:00:05.5").unwrap().nanos, 500_000_000);
        // PostgreSQL prints times in this form.
        assert_eq!(parse("1970-01-01 00:01:00.000025+00").unwrap().nanos, 25_000);
    }

    #[test]
    fn parses_absolute_and_relative_times() {
        assert_eq!(parse("1970-01-01T00:01:00Z").unwrap().seconds, 60);
        assert_eq!(parse("60.25").unwrap(), Timestamp { seconds: 60, nanos: 250_000_000 });
        assert_eq!(parse("0").unwrap(), Timestamp::default());
        assert!(parse("10m").is_ok());
        assert_eq!(parse("1970-01-02+00:00").unwrap().seconds, 86_400);
        assert_eq!(parse("1970-01-02Z").unwrap().seconds, 86_400);
        for local in
            ["2026-01-31", "2026-01-31T12:00", "2026-01-31T12:00:05", "2026-01-31T12:00:05.5"]
        {
            assert!(parse(local).is_ok(), "{local}");
        }
        assert!(parse("yesterday").is_err());
    }
}
