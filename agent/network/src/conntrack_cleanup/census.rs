//! Limits conntrack dumps that are unlikely to find anything.
//!
//! Every node cleans up after every container that it can reach, but has flows with few of them. A
//! dump takes about 10 ms even for a single entry. The cleanup after a container that had no flows
//! in a recent dump therefore waits, and shares a later dump. The wait grows while containers keep
//! exiting without leaving flows, as during the removal of a large stack.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::model::firewall::Family;

/// Ratio of the lifetime of a census to the time that taking it needed.
const LIFETIME_FACTOR: u32 = 50;
/// Maximum delay of a cleanup. Only flows that are younger than this can be affected.
const MAX_LIFETIME: Duration = Duration::from_secs(3);
/// Factor by which the lifetime grows while dumps follow each other and find no stale flows.
const BACKOFF_FACTOR: u32 = 4;

/// The result of the last unfiltered dump of each address family.
#[derive(Default)]
pub(super) struct Census(BTreeMap<Family, Count>);

struct Count {
    /// The containers that had flows.
    with_flows: BTreeSet<IpAddr>,
    started: Instant,
    lifetime: Duration,
}

impl Count {
    fn expiry(&self) -> Instant {
        self.started + self.lifetime
    }
}

/// An unfiltered dump of one address family.
pub(super) struct Dump {
    pub(super) started: Instant,
    pub(super) duration: Duration,
    /// The containers that had flows.
    pub(super) with_flows: BTreeSet<IpAddr>,
    pub(super) has_stale_flows: bool,
}

impl Census {
    /// Records the result of a dump.
    pub(super) fn record(&mut self, family: Family, dump: Dump) {
        let Dump { started, duration, with_flows, has_stale_flows } = dump;
        let mut lifetime = duration * LIFETIME_FACTOR;
        if let Some(previous) = self.0.get(&family)
            && started.saturating_duration_since(previous.expiry()) < previous.lifetime
            && !has_stale_flows
        {
            lifetime = lifetime.max(previous.lifetime * BACKOFF_FACTOR);
        }

        let lifetime = lifetime.min(MAX_LIFETIME);
        self.0.insert(family, Count { with_flows, started, lifetime });
    }

    /// Returns the time until which the cleanup for `addresses` may wait, or `None` if it may not.
    pub(super) fn deadline<'a>(
        &self,
        addresses: impl Iterator<Item = &'a IpAddr>,
    ) -> Option<Instant> {
        let deadlines = addresses.map(|address| {
            let (_, count) = self.0.iter().find(|(family, _)| family.has(*address))?;
            (!count.with_flows.contains(address)).then_some(count.expiry())
        });
        // `None` is less than any time.
        deadlines.min().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_grows_only_while_consecutive_dumps_find_nothing() {
        let (mut census, origin) = (Census::default(), Instant::now());
        let exited = [IpAddr::from([10, 0, 0, 5])];
        // (start in ms, whether the dump finds stale flows, the following wait in ms)
        for (start, has_stale_flows, wait) in [
            (0, false, 500),
            (500, false, 2000),
            (2500, false, 3000),
            (5500, false, 3000),
            (8500, true, 500),
            (9000, false, 2000),
            (60_000, false, 500),
        ] {
            let started = origin + Duration::from_millis(start);
            let duration = Duration::from_millis(10);
            let dump = Dump { started, duration, with_flows: BTreeSet::new(), has_stale_flows };
            census.record(Family::V4, dump);

            let expected = started + Duration::from_millis(wait);
            assert_eq!(census.deadline(exited.iter()), Some(expected), "at {start} ms");
        }
    }
}
