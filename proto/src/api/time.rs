//! Between protobuf's times and the standard library's. Every message can be converted, whoever wrote
//! it: what is out of range becomes the end of the range. Both ranges are so small beside the standard
//! library's that sums of what comes out of here don't overflow.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::{ProtoDuration, Timestamp};

/// The last second that a `Timestamp` may have, of the year 9999 (timestamp.proto).
const LAST_SECOND: u64 = 253_402_300_799;
/// The most seconds that a `Duration` may have, some 10,000 years (duration.proto).
const MOST_SECONDS: u64 = 315_576_000_000;

/// Of both; a part of a second that is none counts as the nearest that is.
fn within(seconds: i64, nanos: i32, most: u64) -> Duration {
    let seconds = u64::try_from(seconds).unwrap_or(0).min(most);
    Duration::new(seconds, u32::try_from(nanos).unwrap_or(0).min(999_999_999))
}

/// Times before 1970 become 1970: no event of a cluster is older. Those after 9999 become its end.
#[must_use]
pub fn timestamp(time: SystemTime) -> Timestamp {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = since.as_secs().min(LAST_SECOND) as i64;
    Timestamp { seconds, nanos: since.subsec_nanos() as i32 }
}

/// From 1970 to the end of the year 9999; other times become the nearer end.
#[must_use]
pub fn system_time(stamp: &Timestamp) -> SystemTime {
    UNIX_EPOCH + within(stamp.seconds, stamp.nanos, LAST_SECOND)
}

/// How far two times are apart, whichever of them is the earlier one: clocks of hosts differ, and are set.
#[must_use]
pub fn apart(one: SystemTime, other: SystemTime) -> Duration {
    one.duration_since(other).unwrap_or_else(|earlier| earlier.duration())
}

/// Durations of more than 10,000 years are cut to that.
#[must_use]
pub fn proto_duration(duration: Duration) -> ProtoDuration {
    let seconds = duration.as_secs().min(MOST_SECONDS) as i64;
    ProtoDuration { seconds, nanos: duration.subsec_nanos() as i32 }
}

/// From zero to 10,000 years; others become the nearer end.
#[must_use]
pub fn std_duration(duration: &ProtoDuration) -> Duration {
    within(duration.seconds, duration.nanos, MOST_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECONDS: [i64; 7] = [i64::MIN, -1, 0, 1, 1_800_000_000, i64::MAX - 1, i64::MAX];
    const NANOS: [i32; 5] = [i32::MIN, -1, 0, 999_999_999, i32::MAX];

    #[test]
    fn every_time_and_duration_can_be_converted_and_added_up() {
        let all = SECONDS.into_iter().flat_map(|seconds| NANOS.map(|nanos| (seconds, nanos)));
        for (seconds, nanos) in all {
            let time = system_time(&Timestamp { seconds, nanos });
            let duration = std_duration(&ProtoDuration { seconds, nanos });
            assert!(time >= UNIX_EPOCH);
            // As whoever reads them does.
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
    fn a_proper_time_is_what_it_was() {
        let stamp = Timestamp { seconds: 1_800_000_000, nanos: 5 };
        assert_eq!(timestamp(system_time(&stamp)), stamp);
        assert_eq!(proto_duration(Duration::MAX).seconds, MOST_SECONDS as i64);
    }
}
