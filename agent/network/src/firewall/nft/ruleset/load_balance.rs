//! Load balancing for service VIPs and published ports
//! (docs/internals/firewall.md#load-balancing-with-shared-maps).
//!
//! The first packet of a connection takes three steps, and carries each result in its priority:
//!
//! 1. A map, or a rule for a port range, translates the destination to the load balancer's slot.
//! 2. The slot's rule selects one of its classes ([`super::pools`]).
//! 3. A map translates the class to an endpoint.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::pools::{CLASSES_PER_POOL, Pools};
use super::port_ranges::{PortRanges, Range, host_port};
use crate::firewall::nft::change::Change;
use crate::firewall::nft::element::{Class, Element, Field};
use crate::firewall::nft::rule::Selector;
use crate::model::collections::{OrdMap, map_changes};
use crate::model::firewall::{Frontend, LoadBalancer};
use crate::model::session_affinity;

/// Minimum number of client buckets. More buckets give a more even distribution.
const MIN_BUCKETS: usize = 128;

/// The chains that find a slot and its endpoint. The priority is always overwritten first, because
/// the sender may have chosen it. In `host_ports`, the last match wins. Few rules lead to `balance`,
/// because the kernel validates all pools once for each.
///
/// A packet finds no endpoint only if a transaction overtakes it. It is dropped, so that no
/// untranslated flow is recorded.
pub(super) const CHAINS: &str = r#"  chain host_ports {
    meta priority set "none"
    meta priority set meta l4proto . th dport map @port_slots
    jump port_ranges
    meta priority set FAMILY daddr . meta l4proto . th dport map @port_slots_at
    meta priority != "none" goto balance
  }
  chain balance {
    meta priority & "ffff:0" vmap @pools
    dnat FAMILY to meta priority map @endpoints
    meta l4proto { tcp, udp, sctp } dnat FAMILY to meta priority map @endpoint_ports
    meta l4proto { tcp, udp, sctp } dnat FAMILY to meta priority map @shifted_endpoints : FAMILY daddr . meta l4proto . th dport map @shifted_at
    meta l4proto { tcp, udp, sctp } dnat FAMILY to meta priority map @shifted_endpoints : meta l4proto . th dport map @shifted
    drop
  }
"#;

type Balancers = OrdMap<Frontend, Arc<LoadBalancer>>;

/// The slots of a table's load balancers.
#[derive(Debug, Default)]
pub(super) struct Balance {
    pools: Pools,
    slots: BTreeMap<Frontend, Class>,
    ranges: PortRanges,
}

impl Balance {
    pub(super) fn new(balancers: &Balancers) -> Self {
        let mut balance = Self::default();
        let mut unused = Change::default();
        for (key, balancer) in balancers {
            let slot = balance.pools.acquire(selector(balancer), &mut unused);
            balance.slots.insert(*key, slot);
            balance.ranges.set(*key, Range::of(balancer.frontend, slot), &mut unused);
        }
        balance
    }

    /// Adds all elements and chains for the current load balancers.
    pub(super) fn add_all(&self, balancers: &Balancers, change: &mut Change) {
        self.pools.add_all(change);
        self.ranges.add_all(change);
        for (balancer, slot) in balancers.values().zip(self.slots.values()) {
            change.record(elements(balancer, *slot), true);
        }
    }

    /// Moves from the `old` load balancers to the `new` ones.
    pub(super) fn update(&mut self, old: &Balancers, new: &Balancers, change: &mut Change) {
        let mut vacated = Vec::new();
        let mut have_ranges_changed = false;

        for (key, old, new) in map_changes(old, new) {
            let mut reused_slot = None;
            let mut range = None;
            if let Some((old, slot)) = old.zip(self.slots.remove(key)) {
                change.record(elements(old, slot), false);
                match new.is_some_and(|new| selector(new) == selector(old)) {
                    true => reused_slot = Some(slot),
                    false => vacated.push(slot),
                }
            }
            if let Some(new) = new {
                let slot = reused_slot.unwrap_or_else(|| self.pools.acquire(selector(new), change));
                self.slots.insert(*key, slot);
                change.record(elements(new, slot), true);
                range = Range::of(new.frontend, slot);
            }
            have_ranges_changed |= self.ranges.set(*key, range, change);
        }

        if have_ranges_changed {
            self.ranges.add_chains(change);
        }
        // Release slots last, or a packet that this transaction overtakes could reach another service.
        vacated.into_iter().for_each(|slot| self.pools.release(slot));
    }
}

fn selector(balancer: &LoadBalancer) -> Selector {
    let limit = |count: usize| count.clamp(1, CLASSES_PER_POOL as usize) as u32;
    match balancer.targets.len() {
        count @ 2.. if balancer.sticky => {
            Selector::ClientHash(limit(MIN_BUCKETS.max((4 * count).next_power_of_two())))
        }
        count => Selector::RoundRobin(limit(count)),
    }
}

/// Returns the elements that lead from a load balancer's frontend to its slot, and from there to its
/// endpoints.
fn elements(balancer: &LoadBalancer, slot: Class) -> Vec<Element> {
    let range = Range::of(balancer.frontend, slot);
    let (frontend, port) = match balancer.frontend {
        Frontend::Vip(vip) => (Element::new("vip_slots", [Field::Address(vip)]), None),
        Frontend::Port { address, protocol, published, target, .. } => (
            host_port(["port_slots", "port_slots_at"], (protocol, published.first, address)),
            target.is_single().then_some(target.first),
        ),
    };

    let map = match port {
        Some(_) => "endpoint_ports",
        None if range.is_some_and(|range| range.is_shifted()) => "shifted_endpoints",
        None => "endpoints",
    };
    let endpoints = (slot.0..).zip(choices(balancer, port)).map(|(class, address)| {
        let endpoint = [Field::Address(address)].into_iter().chain(port.map(Field::Port));
        Element::new(map, [Field::Class(Class(class))]).with(Vec::from_iter(endpoint))
    });
    // A port range reaches its slot through a rule, and needs no map element.
    endpoints.chain(range.is_none().then(|| frontend.with([Field::Class(slot)]))).collect()
}

/// Returns the endpoint for each class of the slot.
fn choices(balancer: &LoadBalancer, port: Option<u16>) -> Vec<IpAddr> {
    let targets = &balancer.targets;
    match selector(balancer) {
        Selector::RoundRobin(count) => targets.iter().copied().take(count as usize).collect(),
        Selector::ClientHash(buckets) => {
            // These names are hashed, so nodes of all versions must spell them alike.
            let suffix = port.map(|port| format!(" . {port}")).unwrap_or_default();
            let names: Vec<String> =
                targets.iter().map(|target| format!("{target}{suffix}")).collect();
            let chosen = (0..buckets).filter_map(|bucket| session_affinity::choose(bucket, &names));
            chosen.map(|index| targets[index]).collect()
        }
    }
}
