//! Counts DNS queries for the node's metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

/// Number of queries by result since the DNS server's process started.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DnsCounters<T = u64> {
    /// Queries answered without an upstream resolver.
    pub local: T,
    /// Queries answered by an upstream resolver or from the cache.
    pub forwarded: T,
    /// Queries that no upstream resolver answered.
    pub failed: T,
    /// Queries dropped or refused because the client exceeded a limit.
    pub rate_limited: T,
}

pub(super) fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
