//! The three tiers of the history.

use shoal_proto::Timestamp;
use shoal_proto::v1::UsagePoint;

pub(super) const FINE: Resolution = Resolution { step: 15, retention: 3600 };
pub(super) const COARSE: Resolution = Resolution { step: 300, retention: 24 * 3600 };
pub(super) const HOURLY: Resolution = Resolution { step: 3600, retention: 30 * 24 * 3600 };

/// The length of an interval and the age at which it is deleted, in seconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Resolution {
    pub(super) step: i64,
    pub(super) retention: i64,
}

impl Resolution {
    /// Returns the start of the interval that contains the Unix time `time`.
    pub(super) fn start_of(self, time: i64) -> i64 {
        time - time % self.step
    }
}

/// Returns a point without measurements for the interval that begins at the Unix time `start`.
pub(super) fn empty_point(start: i64) -> UsagePoint {
    UsagePoint { time: Some(Timestamp { seconds: start, nanos: 0 }), ..UsagePoint::default() }
}
