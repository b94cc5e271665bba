//! Counts image pulls for the node's metrics.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::ImageStore;

/// Results of the pulls since the store was opened. A pull that several callers share counts once.
#[derive(Debug)]
pub struct PullMetrics {
    /// Durations of successful pulls in seconds.
    pub durations: Histogram,
    /// Number of pulls that failed after all retries.
    pub failures: Counter,
}

impl Default for PullMetrics {
    fn default() -> Self {
        let durations = Histogram::new(exponential_buckets(0.25, 2.0, 12));
        Self { durations, failures: Counter::default() }
    }
}

impl ImageStore {
    /// Returns the results of this store's pulls.
    #[must_use]
    pub fn pull_metrics(&self) -> &PullMetrics {
        &self.inner.pull_metrics
    }
}
