//! Per-client DNS rate limiting, so that a flooding client cannot starve others. The limit applies
//! only while another client is active. The caller supplies the current time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum queries per client and [`WINDOW`] under contention (10,000 per second).
const MAX_QUERIES_PER_WINDOW: u32 = 500;
const WINDOW: Duration = Duration::from_millis(50);
/// How long a client counts as active after a query. Most of its queries may be lost in another
/// client's flood.
const ACTIVE_PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct RateLimiter {
    window: Option<Instant>,
    counts: HashMap<IpAddr, u32>,
    /// The most recent client. `other` is the most recent different client.
    last: Option<(IpAddr, Instant)>,
    other: Option<(IpAddr, Instant)>,
}

impl RateLimiter {
    /// Records a query and returns whether it is within the limit.
    pub(super) fn admits(&mut self, sender: IpAddr, now: Instant) -> bool {
        let is_recent = |then: Instant, span| now.saturating_duration_since(then) < span;
        if self.last.is_some_and(|(last, _)| last != sender) {
            self.other = self.last;
        }
        self.last = Some((sender, now));
        if !self.window.is_some_and(|window| is_recent(window, WINDOW)) {
            self.window = Some(now);
            self.counts.clear();
        }
        let count = self.counts.entry(sender).or_default();
        *count += 1;
        let is_contended = || self.other.is_some_and(|(_, then)| is_recent(then, ACTIVE_PERIOD));
        *count <= MAX_QUERIES_PER_WINDOW || !is_contended()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GREEDY: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));
    const OTHER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 3));

    /// Simulates 100,000 queries in one second and returns the number admitted.
    fn flood(limiter: &mut RateLimiter, from: Instant) -> usize {
        let at = |number: u32| from + Duration::from_micros(10) * number;
        (0..100_000).filter(|number| limiter.admits(GREEDY, at(*number))).count()
    }

    #[test]
    fn limits_client_only_under_contention() {
        let mut limiter = RateLimiter::default();
        let start = Instant::now();
        assert_eq!(flood(&mut limiter, start), 100_000);
        let second = start + Duration::from_secs(1);
        assert!(limiter.admits(OTHER, second));
        let answered = flood(&mut limiter, second);
        assert!((9_000..=11_000).contains(&answered), "{answered}");
        assert!(
            limiter.admits(OTHER, second + Duration::from_secs(1)),
            "the client has sent only two queries"
        );
        let later = second + Duration::from_secs(3);
        assert_eq!(flood(&mut limiter, later), 100_000, "no other client is active");
    }
}
