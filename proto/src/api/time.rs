//! Infallible conversions between protobuf and standard library time types. Out-of-range values are
//! clamped, so untrusted input is safe. The ranges are small enough that adding converted values
//! does not overflow.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::{ProtoDuration, Timestamp};

/// Maximum seconds in a `Timestamp`: the end of the year 9999 (timestamp.proto).
const MAX_TIMESTAMP_SECONDS: u64 = 253_402_300_799;
/// Maximum seconds in a `Duration`: about 10,000 years (duration.proto).
const MAX_DURATION_SECONDS: u64 = 315_576_000_000;

/// Builds a duration, clamping `seconds` and `nanos` to their valid ranges.
fn clamped(seconds: i64, nanos: i32, max_seconds: u64) -> Duration {
    let seconds = u64::try_from(seconds).unwrap_or(0).min(max_seconds);
    Duration::new(seconds, u32::try_from(nanos).unwrap_or(0).min(999_999_999))
}

/// Converts a system time to a timestamp, clamped to the years 1970 to 9999.
#[must_use]
pub fn timestamp(time: SystemTime) -> Timestamp {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = since.as_secs().min(MAX_TIMESTAMP_SECONDS) as i64;
    Timestamp { seconds, nanos: since.subsec_nanos() as i32 }
}

/// Converts a timestamp to a system time, clamped to the years 1970 to 9999.
#[must_use]
pub fn system_time(stamp: &Timestamp) -> SystemTime {
    UNIX_EPOCH + clamped(stamp.seconds, stamp.nanos, MAX_TIMESTAMP_SECONDS)
}

/// Returns the absolute difference between two times. Either may be earlier, because clocks are
/// skewed and can be adjusted.
#[must_use]
pub fn abs_diff(left: SystemTime, right: SystemTime) -> Duration {
    left.duration_since(right).unwrap_or_else(|earlier| earlier.duration())
}

/// Converts a duration to protobuf, capped at 10,000 years.
#[must_use]
pub fn proto_duration(duration: Duration) -> ProtoDuration {
    let seconds = duration.as_secs().min(MAX_DURATION_SECONDS) as i64;
    ProtoDuration { seconds, nanos: duration.subsec_nanos() as i32 }
}

/// Converts a protobuf duration, clamped to between zero and 10,000 years.
#[must_use]
pub fn std_duration(duration: &ProtoDuration) -> Duration {
    clamped(duration.seconds, duration.nanos, MAX_DURATION_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECONDS: [i64; 7] = [i64::MIN, -1, 0, 1, 1_800_000_000, i64::MAX - 1, i64::MAX];
    const NANOS: [i32; 5] = [i32::MIN, -1, 0, 999_999_999, i32::MAX];

    #[test]
    fn extreme_values_convert_and_add_without_overflow() {
        let all = SECONDS.into_iter().flat_map(|seconds| NANOS.map(|nanos| (seconds, nanos)));
        for (seconds, nanos) in all {
            let time = system_time(&Timestamp { seconds, nanos });
            let duration = std_duration(&ProtoDuration { seconds, nanos });
            assert!(time >= UNIX_EPOCH);
            // Callers do the same arithmetic.
            let later = time + duration + duration;
            assert!(later >= time);
            let now = std::time::Instant::now();
            assert!(now + duration >= now);
            assert_eq!(system_time(&timestamp(time)), time);
            assert_eq!(std_duration(&proto_duration(duration)), duration);
            assert!(system_time(&timestamp(later)) <= later);
        }
    }

    #[test]
    fn valid_timestamp_round_trips() {
        let stamp = Timestamp { seconds: 1_800_000_000, nanos: 5 };
        assert_eq!(timestamp(system_time(&stamp)), stamp);
        assert_eq!(proto_duration(Duration::MAX).seconds, MAX_DURATION_SECONDS as i64);
    }
}
