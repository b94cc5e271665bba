//! Protects the conntrack table from exhaustion by individual containers.
//!
//! The table is shared by the whole host, and all new connections fail once it is full. No limits
//! apply while there is spare capacity. Under pressure, the containers with the most entries cannot
//! open new connections until usage drops. If the table is nearly full, some of their entries are
//! evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use shoal_spawn::timer::next_tick;
use tokio::time::{Instant, sleep_until};

use crate::engine::Engine;
use crate::kernel::conntrack::{TableUsage, UsageReader};

/// Interval between checks of conntrack table usage.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Ratio of the pause after counting entries per container to the time that counting took.
const PAUSE_FACTOR: u32 = 20;
/// Containers that use at most the table size divided by this value are never limited.
const MIN_SHARE_DIVISOR: usize = 64;

/// Monitors conntrack usage and limits the heaviest users. Never returns.
pub(crate) async fn run(engine: Engine) {
    let mut table = UsageReader::default();
    let mut under_pressure = false;
    let mut next_count = Instant::now();
    loop {
        if !under_pressure {
            engine.until_in_use().await;
        }
        sleep_until(next_tick(POLL_INTERVAL)).await;
        let Some(TableUsage { used, size }) = table.read() else { continue };

        // Hysteresis: start limiting at 75% usage and stop at 50%.
        let was_under_pressure = under_pressure;
        let threshold = if was_under_pressure { size / 4 * 2 } else { size / 4 * 3 };
        under_pressure = used > threshold;
        if !under_pressure {
            if was_under_pressure {
                engine.set_throttled(BTreeSet::new()).await;
            }
            continue;
        }

        let begin = Instant::now();
        if begin < next_count {
            continue;
        }

        let usage = engine.flow_counts().await;
        let throttled = over_fair_share(&usage, size);
        if engine.set_throttled(throttled.clone()).await {
            for container in throttled {
                let count = usage[&container];
                tracing::warn!(
                    %container,
                    count,
                    size,
                    fix = "find the container that opens too many connections",
                    "conntrack table is nearly full; blocking new connections for this \
                     container, which is among its heaviest users, until usage drops; to allow \
                     more, raise net.netfilter.nf_conntrack_max"
                );
            }
        }

        // The table may have grown during counting.
        let used = table.read().map_or(used, |now| now.used);
        let eviction_threshold = size / 8 * 7;
        engine.evict_flows(used.saturating_sub(eviction_threshold)).await;
        next_count = Instant::now() + begin.elapsed() * PAUSE_FACTOR;
    }
}

/// Returns the addresses that exceed their max-min fair share of half the table.
fn over_fair_share(usage: &BTreeMap<IpAddr, usize>, size: usize) -> BTreeSet<IpAddr> {
    let mut counts: Vec<usize> = usage.values().copied().collect();
    counts.sort_unstable();
    let mut capacity = size / 2;
    let mut remaining_users = counts.len();
    let mut fair_share = usize::MAX;
    // Light users keep what they have, and the others split the rest evenly.
    for count in counts {
        if count > capacity / remaining_users {
            fair_share = capacity / remaining_users;
            break;
        }
        capacity -= count;
        remaining_users -= 1;
    }
    let fair_share = fair_share.max(size / MIN_SHARE_DIVISOR);
    usage.iter().filter(|(_, count)| **count > fair_share).map(|(address, _)| *address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_only_heaviest_users() {
        let of = |counts: &[usize]| -> Vec<usize> {
            let address = |index: usize| IpAddr::from([10, 0, 0, u8::try_from(index).unwrap()]);
            let counts = counts.iter().enumerate();
            let usage: BTreeMap<IpAddr, usize> =
                counts.map(|(index, count)| (address(index), *count)).collect();
            over_fair_share(&usage, 6400).into_iter().map(|address| usage[&address]).collect()
        };
        assert_eq!(of(&[5000, 10, 300]), [5000]);
        assert_eq!(of(&[2500, 10, 2400, 300]), [2500, 2400]);
        assert_eq!(of(&[99; 60]), [0; 0], "light users must not be limited");
        assert_eq!(of(&[]), [0; 0]);
    }
}
