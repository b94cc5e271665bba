//! Formats values as Go does, to match the output of Docker Compose.

use std::time::Duration;

/// Formats a duration like Go's `time.Duration`: `1m30s`, `2h0m0s`, `1.5ms`.
pub(crate) fn duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let (unit, scale) = match nanos {
        0 => return "0s".to_owned(),
        1..1_000 => ("ns", 1),
        1_000..1_000_000 => ("µs", 1_000),
        1_000_000..1_000_000_000 => ("ms", 1_000_000),
        _ => return long(duration),
    };
    let text = format!("{}.{:09}", nanos / scale, nanos % scale * (1_000_000_000 / scale));
    format!("{}{unit}", text.trim_end_matches('0').trim_end_matches('.'))
}

/// Formats a duration of at least one second.
fn long(duration: Duration) -> String {
    let (hours, minutes) = (duration.as_secs() / 3600, duration.as_secs() / 60 % 60);
    let seconds = format!("{}.{:09}", duration.as_secs() % 60, duration.subsec_nanos());
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    match (hours, minutes) {
        (0, 0) => format!("{seconds}s"),
        (0, _) => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::duration;

    #[test]
    fn formats_durations_like_go() {
        for (text, expected) in [
            ("0", "0s"),
            ("90s", "1m30s"),
            ("60s", "1m0s"),
            ("2h", "2h0m0s"),
            ("1d", "24h0m0s"),
            ("2.5s", "2.5s"),
            ("1500us", "1.5ms"),
            ("20us", "20µs"),
            ("5ns", "5ns"),
            ("10s", "10s"),
        ] {
            assert_eq!(
                duration(shoal_proto::units::duration::parse(text).unwrap()),
                expected,
                "{text}"
            );
        }
    }
}
