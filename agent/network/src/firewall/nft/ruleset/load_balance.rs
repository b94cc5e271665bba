//! nftables load balancing rules for service VIPs and published ports.

use std::fmt::Display;

use crate::model::firewall::{Balanced, Front, View};
use crate::model::session_affinity;

/// The load balancing chains and the map elements that jump to them.
#[derive(Default)]
pub(super) struct Balance {
    /// Single-rule chains, as (name, rule).
    pub(super) chains: Vec<(String, String)>,
    pub(super) vips: Vec<String>,
    pub(super) published: Vec<String>,
    pub(super) published_at: Vec<String>,
}

impl Balance {
    pub(super) fn of(view: &View) -> Self {
        let mut balance = Self::default();
        let family = view.family.words("FAMILY");
        for Balanced { name, front, targets, sticky } in &view.balanced {
            let (map, key, rule) = match front {
                Front::Vip(vip) => {
                    let to = spread(&family, targets, *sticky);
                    (&mut balance.vips, vip.to_string(), format!("dnat {family} to {to}"))
                }
                Front::Port { address, protocol, published, target } => {
                    let targets: Vec<String> =
                        targets.iter().map(|address| format!("{address} . {target}")).collect();
                    let to = spread(&family, &targets, *sticky);
                    let rule = format!("meta l4proto {protocol} dnat {family} to {to}");
                    let key = format!("{protocol} . {published}");
                    match address {
                        None => (&mut balance.published, key, rule),
                        Some(at) => (&mut balance.published_at, format!("{at} . {key}"), rule),
                    }
                }
            };
            map.push(format!("{key} : goto {name}"));
            balance.chains.push((name.clone(), rule));
        }
        balance
    }
}

/// Minimum number of client buckets. More buckets give a more even distribution.
const BUCKETS: usize = 128;
/// Hash seed. Fixed, so that all nodes put a client in the same bucket.
const SEED: &str = "0x5a10";

/// Returns an expression that selects a target round-robin, or by client address if `sticky` is
/// set.
fn spread(family: &str, targets: &[impl Display], sticky: bool) -> String {
    let (how, entries): (String, Vec<String>) = if sticky {
        let buckets = BUCKETS.max((4 * targets.len()).next_power_of_two());
        let bucket = |number| {
            let target = &targets[session_affinity::choose(number, targets)?];
            Some(format!("{number} : {target}"))
        };
        let how = format!("jhash {family} saddr mod {buckets} seed {SEED}");
        (how, (0..buckets).filter_map(bucket).collect())
    } else {
        let numbered = targets.iter().enumerate();
        let entries = numbered.map(|(number, target)| format!("{number} : {target}"));
        (format!("numgen inc mod {}", targets.len()), entries.collect())
    };
    format!("{how} map {{ {} }}", entries.join(", "))
}
