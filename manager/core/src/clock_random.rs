//! Time and randomness injected into the control loops.

use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;

/// Monotonic time since an origin chosen by the caller.
pub type Instant = Duration;

/// The clock and random source for one run of a control loop.
pub struct Context<'a> {
    /// The time at which the run happens.
    pub now: SystemTime,
    /// Source of random bits for IDs.
    pub random: &'a mut (dyn FnMut() -> u128 + Send),
}

impl Context<'_> {
    /// Returns the current time as a protobuf timestamp.
    #[must_use]
    pub fn stamp(&self) -> Timestamp {
        timestamp(self.now)
    }

    /// Returns random bits for a new ID.
    pub fn bits(&mut self) -> u128 {
        (self.random)()
    }
}

/// Returns the earlier of two optional wake-up times.
pub(crate) fn earliest(a: Option<SystemTime>, b: Option<SystemTime>) -> Option<SystemTime> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
