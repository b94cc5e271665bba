//! Limits conntrack dumps that are unlikely to find anything.
//!
//! Every node cleans up after every container that it can reach, but has flows with few of them. A
//! dump takes about 10 ms even for a single entry. The cleanup after a container that had no flows
//! in a recent dump therefore waits, and shares a later dump.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::model::firewall::Family;

/// Ratio of the lifetime of a census to the time that taking it needed.
const LIFETIME_FACTOR: u32 = 50;
/// Maximum delay of a cleanup. Only flows that are younger than this can be affected.
const MAX_LIFETIME: Duration = Duration::from_secs(3);

/// The containers that had flows at the last unfiltered dump of each address family, and the time at
/// which that result expires.
#[derive(Default)]
pub(super) struct Census(BTreeMap<Family, (BTreeSet<IpAddr>, Instant)>);

impl Census {
    /// Records the result of an unfiltered dump that began at `started` and lasted for `duration`.
    pub(super) fn record(
        &mut self,
        family: Family,
        with_flows: BTreeSet<IpAddr>,
        started: Instant,
        duration: Duration,
    ) {
        self.0
            .insert(family, (with_flows, started + (duration * LIFETIME_FACTOR).min(MAX_LIFETIME)));
    }

    /// Returns the time until which the cleanup for `addresses` may wait, or `None` if it may not.
    pub(super) fn deadline<'a>(
        &self,
        addresses: impl Iterator<Item = &'a IpAddr>,
    ) -> Option<Instant> {
        let deadlines = addresses.map(|address| {
            let (_, (with_flows, expiry)) =
                self.0.iter().find(|(family, _)| family.has(*address))?;
            (!with_flows.contains(address)).then_some(*expiry)
        });
        // `None` is less than any time.
        deadlines.min().flatten()
    }
}
