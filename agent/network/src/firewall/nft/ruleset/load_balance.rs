//! nftables load balancing rules for service VIPs and published ports.

use std::fmt::Display;

use crate::model::firewall::{FirewallModel, Frontend, LoadBalancer};
use crate::model::port_range::PortRange;
use crate::model::session_affinity;

/// The load balancing chains and the map elements that jump to them.
#[derive(Default)]
pub(super) struct Balance {
    /// Single-rule chains, as (name, rule).
    pub(super) chains: Vec<(String, String)>,
    pub(super) vips: Vec<String>,
    pub(super) published: Vec<String>,
    pub(super) published_at: Vec<String>,
    /// Rules that jump to the chains of port ranges, those on a specific address first. Interval
    /// maps cannot replace them, because nft 1.0.6 miscompiles such lookups by protocol.
    pub(super) ranges: Vec<String>,
    /// The rules in `ranges` that also apply to host processes.
    pub(super) unbound_ranges: Vec<String>,
}

impl Balance {
    pub(super) fn from_view(view: &FirewallModel) -> Self {
        let mut balance = Self::default();
        let family = view.family.expand("FAMILY");
        for LoadBalancer { name, frontend, targets, sticky } in &view.balancers {
            let (map, key, rule) = match frontend {
                Frontend::Vip(vip) => {
                    let to = select_target(&family, targets, *sticky);
                    (&mut balance.vips, vip.to_string(), format!("dnat {family} to {to}"))
                }
                Frontend::Port { address, protocol, published, target, is_bound } => {
                    let to = select_socket(&family, targets, *sticky, *published, *target);
                    let rule = format!("meta l4proto {protocol} dnat {family} to {to}");
                    if !published.is_single() || !is_bound {
                        let at =
                            address.map(|at| format!("{family} daddr {at} ")).unwrap_or_default();
                        let jump = format!("{at}{protocol} dport {published} goto {name}");
                        let position = |rules: &[String]| address.map_or(rules.len(), |_| 0);
                        if !is_bound {
                            balance
                                .unbound_ranges
                                .insert(position(&balance.unbound_ranges), jump.clone());
                        }
                        balance.ranges.insert(position(&balance.ranges), jump);
                        balance.chains.push((name.clone(), rule));
                        continue;
                    }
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

/// Returns an expression that selects a target and translates the `published` ports to `ports`.
fn select_socket(
    family: &str,
    targets: &[impl Display],
    sticky: bool,
    published: PortRange,
    ports: PortRange,
) -> String {
    if ports.is_single() {
        let sockets: Vec<String> = targets.iter().map(|one| format!("{one} . {ports}")).collect();
        return select_target(family, &sockets, sticky);
    }
    let address = select_target(family, targets, sticky);
    if published == ports {
        return address;
    }
    // nftables cannot add an offset to a port.
    let pairs = published.ports().zip(ports.ports()).map(|(from, to)| format!("{from} : {to}"));
    format!("{address} : th dport map {{ {} }}", pairs.collect::<Vec<_>>().join(", "))
}

/// Minimum number of client buckets. More buckets give a more even distribution.
const MIN_BUCKETS: usize = 128;
/// Hash seed. Fixed, so that all nodes put a client in the same bucket.
const SEED: &str = "0x5a10";

/// Returns an expression that selects a target round-robin, or by client address if `sticky` is
/// set.
fn select_target(family: &str, targets: &[impl Display], sticky: bool) -> String {
    let (selector, entries): (String, Vec<String>) = if sticky {
        let buckets = MIN_BUCKETS.max((4 * targets.len()).next_power_of_two());
        let bucket = |number| {
            let target = &targets[session_affinity::choose(number, targets)?];
            Some(format!("{number} : {target}"))
        };
        let selector = format!("jhash {family} saddr mod {buckets} seed {SEED}");
        (selector, (0..buckets).filter_map(bucket).collect())
    } else {
        let numbered = targets.iter().enumerate();
        let entries = numbered.map(|(number, target)| format!("{number} : {target}"));
        (format!("numgen inc mod {}", targets.len()), entries.collect())
    };
    format!("{selector} map {{ {} }}", entries.join(", "))
}
