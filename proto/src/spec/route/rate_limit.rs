//! Defaults and validation of a route's rate limit.

use std::time::Duration;

use super::{MAX_TIMEOUT, RouteError, require};
use crate::api::time::std_duration;
use crate::v1::RouteRateLimit;

const MAX_REQUESTS: u32 = 1_000_000;
/// Maximum time in which a client regains its whole burst.
const MAX_REFILL_TIME: Duration = Duration::from_secs(30 * 24 * 3600);

impl RouteRateLimit {
    /// Returns the time in which a client regains one request.
    #[must_use]
    pub fn interval(&self) -> Duration {
        self.period_length() / self.requests.max(1)
    }

    /// Returns the number of requests that an idle client may send at once.
    #[must_use]
    pub fn burst_size(&self) -> u32 {
        self.burst.unwrap_or(self.requests)
    }

    fn period_length(&self) -> Duration {
        self.period.as_ref().map_or(Duration::from_secs(1), std_duration)
    }

    pub(super) fn check(&self) -> Result<(), RouteError> {
        let (field, period, burst) = ("rate_limit", self.period_length(), self.burst_size());
        let counts = 1..=MAX_REQUESTS;
        require(counts.contains(&self.requests), field, self.requests, "1 to 1000000 requests")?;
        require(counts.contains(&burst), field, burst, "a burst of 1 to 1000000 requests")?;
        let is_valid = (Duration::from_millis(1)..=MAX_TIMEOUT).contains(&period);
        require(is_valid, field, format!("{period:?}"), "a period from 1ms to 24h")?;
        let expected = "a burst that the rate refills within 30 days";
        require(self.interval() * burst <= MAX_REFILL_TIME, field, burst, expected)
    }
}
