//! Sums of the usage history, and what its latency buckets tell about a percentile.

use std::fmt;

use crate::v1::{RequestCounts, UsagePoint};

/// Maximum number of latency buckets in a sum. Other nodes' counts are untrusted.
const MAX_LATENCY_BUCKETS: usize = 32;

impl UsagePoint {
    /// Returns the start of the interval as a Unix time in seconds.
    #[must_use]
    pub fn start(&self) -> i64 {
        self.time.unwrap_or_default().seconds
    }

    /// Adds the requests and kills of `other`, and keeps the higher peak with its limit. Unlike
    /// `usage`, these combine in the same way over tasks, nodes and time.
    pub fn add_activity(&mut self, other: &Self) {
        if let Some(requests) = &other.requests {
            self.requests.get_or_insert_default().add(requests);
        }
        if other.peak_memory_bytes > self.peak_memory_bytes {
            self.peak_memory_bytes = other.peak_memory_bytes;
            self.memory_limit_bytes = other.memory_limit_bytes;
        }
        self.oom_kills = self.oom_kills.saturating_add(other.oom_kills);
    }
}

impl RequestCounts {
    /// Adds the counts of `other`, with saturation.
    pub fn add(&mut self, other: &Self) {
        self.total = self.total.saturating_add(other.total);
        self.client_errors = self.client_errors.saturating_add(other.client_errors);
        self.server_errors = self.server_errors.saturating_add(other.server_errors);

        let counts = other.latency_buckets.iter().take(MAX_LATENCY_BUCKETS);
        if self.latency_buckets.len() < counts.len() {
            self.latency_buckets.resize(counts.len(), 0);
        }
        for (sum, count) in self.latency_buckets.iter_mut().zip(counts) {
            *sum = sum.saturating_add(*count);
        }
    }

    /// Returns the range within which `percent` of the responses had started, or `None` without
    /// responses. `bounds` are the upper bounds of the buckets in seconds.
    #[must_use]
    pub fn latency(&self, percent: u8, bounds: &[f64]) -> Option<LatencyRange> {
        let counts = self.latency_buckets.iter().map(|count| u128::from(*count));
        let rank = (counts.clone().sum::<u128>() * u128::from(percent)).div_ceil(100).max(1);
        let mut seen = 0;
        for (bucket, count) in counts.enumerate() {
            seen += count;
            if seen >= rank {
                let above = bounds.iter().take(bucket).next_back().copied().unwrap_or(0.0);
                return Some(LatencyRange { bucket, above, up_to: bounds.get(bucket).copied() });
            }
        }
        None
    }
}

/// The latency bucket that holds a percentile. Nothing more exact is known.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LatencyRange {
    /// Index of the bucket.
    pub bucket: usize,
    /// The lower bound in seconds.
    pub above: f64,
    /// The upper bound in seconds, unless this is the last bucket.
    pub up_to: Option<f64>,
}

/// Writes `<5ms`, `250-500ms`, `0.5-1s` or `>10s`.
impl fmt::Display for LatencyRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_short = self.up_to.unwrap_or(self.above) < 1.0;
        let (micros, unit) = if is_short { (1e3, "ms") } else { (1e6, "s") };
        let number = |seconds: f64| (seconds * 1e6).round() / micros;
        match self.up_to {
            Some(up_to) if self.bucket == 0 => write!(formatter, "<{}{unit}", number(up_to)),
            Some(up_to) => write!(formatter, "{}-{}{unit}", number(self.above), number(up_to)),
            None => write!(formatter, ">{}{unit}", number(self.above)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(buckets: &[u64]) -> RequestCounts {
        RequestCounts { latency_buckets: buckets.to_vec(), ..RequestCounts::default() }
    }

    #[test]
    fn percentile_is_the_range_of_its_bucket() {
        let bounds = [0.005, 0.5, 1.0, 2.5];
        for (buckets, percent, expected) in [
            // Three requests that each took just over a second.
            (&[0, 0, 0, 3][..], 50, Some("1-2.5s")),
            (&[0, 0, 0, 3], 99, Some("1-2.5s")),
            (&[99, 1], 99, Some("<5ms")),
            (&[98, 2], 99, Some("5-500ms")),
            (&[1, 0, 2], 50, Some("0.5-1s")),
            (&[0, 0, 0, 0, 1], 50, Some(">2.5s")),
            (&[0, 0, 0, 0, 0, u64::MAX, u64::MAX], 99, Some(">2.5s")),
            (&[0, 0], 50, None),
            (&[], 99, None),
        ] {
            let range = counts(buckets).latency(percent, &bounds).map(|range| range.to_string());
            assert_eq!(range.as_deref(), expected, "p{percent} of {buckets:?}");
        }
    }

    #[test]
    fn sum_keeps_the_limit_of_the_peak_and_stays_bounded() {
        let point = |peak_memory_bytes, memory_limit_bytes, buckets: &[u64]| UsagePoint {
            requests: Some(counts(buckets)),
            peak_memory_bytes,
            memory_limit_bytes,
            oom_kills: 1,
            ..UsagePoint::default()
        };
        let mut sum = point(10, 900, &[1]);
        sum.add_activity(&point(90, 100, &[u64::MAX; 1000]));
        sum.add_activity(&point(20, 0, &[]));
        let expected = point(90, 100, &[u64::MAX; MAX_LATENCY_BUCKETS]);
        assert_eq!(sum, UsagePoint { oom_kills: 3, ..expected });
    }
}
