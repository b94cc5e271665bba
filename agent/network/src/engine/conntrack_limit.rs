//! Who fills the kernel's table of connections. It is one for all of a host, and without room in it nobody gets a new
//! connection. Nobody is bounded while there is room. When it runs short, those who have the most get no new ones until
//! there is room again, and lose some where it is all but full.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::engine::Engine;

/// Between two looks at how full it is.
const LOOK: Duration = Duration::from_millis(250);
/// Finding out who has how many takes no more of the time than one part in as many.
const REST: u32 = 20;
/// Nobody is bounded who has less than one part in as many of the table.
const LEAST: usize = 64;

/// How full the table is.
struct Table {
    used: usize,
    size: usize,
}

impl Table {
    /// None where nothing is tracked.
    fn look() -> Option<Self> {
        let read = |name: &str| {
            let text = fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}"));
            text.ok()?.trim().parse().ok()
        };
        Some(Self { used: read("count")?, size: read("max")? })
    }
}

/// Never ends.
pub(crate) async fn run(engine: Engine) {
    let mut is_short = false;
    let mut next_count = Instant::now();
    loop {
        sleep(LOOK).await;
        let Some(Table { used, size }) = Table::look() else { continue };
        // Not on and off for a few connections.
        let was_short = is_short;
        is_short = used > size / 4 * if was_short { 2 } else { 3 };
        if !is_short {
            if was_short {
                engine.bound(BTreeSet::new()).await;
            }
            continue;
        }
        let begin = Instant::now();
        if begin < next_count {
            continue;
        }
        let holders = engine.holders().await;
        let crowding = crowding(&holders, size);
        if engine.bound(crowding.clone()).await {
            for container in crowding {
                let count = holders[&container];
                tracing::warn!(
                    %container,
                    count,
                    size,
                    "it has most of the connections that this host can keep in mind, and gets no new ones until \
                     others have room; if it needs them, raise net.netfilter.nf_conntrack_max"
                );
            }
        }
        // It has gone on filling while they were counted.
        let used = Table::look().map_or(used, |table| table.used);
        engine.relieve(used.saturating_sub(size / 8 * 7)).await;
        next_count = Instant::now() + begin.elapsed() * REST;
    }
}

/// Those who have more than the level up to which all together, each with what it has or as many as that, fill half
/// of the table.
fn crowding(holders: &BTreeMap<IpAddr, usize>, size: usize) -> BTreeSet<IpAddr> {
    let mut counts: Vec<usize> = holders.values().copied().collect();
    counts.sort_unstable();
    let (mut room, mut left) = (size / 2, counts.len());
    let mut level = usize::MAX;
    for count in counts {
        if count > room / left {
            level = room / left;
            break;
        }
        (room, left) = (room - count, left - 1);
    }
    let level = level.max(size / LEAST);
    holders.iter().filter(|(_, count)| **count > level).map(|(address, _)| *address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_who_have_the_most_are_bounded_and_no_honest_crowd() {
        let of = |counts: &[usize]| -> Vec<usize> {
            let address = |place: usize| IpAddr::from([10, 0, 0, u8::try_from(place).unwrap()]);
            let counts = counts.iter().enumerate();
            let holders: BTreeMap<IpAddr, usize> =
                counts.map(|(place, count)| (address(place), *count)).collect();
            crowding(&holders, 6400).into_iter().map(|address| holders[&address]).collect()
        };
        assert_eq!(of(&[5000, 10, 300]), [5000]);
        assert_eq!(of(&[2500, 10, 2400, 300]), [2500, 2400]);
        assert_eq!(of(&[99; 60]), [0; 0], "each has little");
        assert_eq!(of(&[]), [0; 0]);
    }
}
