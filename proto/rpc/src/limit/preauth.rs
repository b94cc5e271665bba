//! Bounded slots for unauthenticated clients. When they are full, the oldest entry of the host with
//! the most entries is evicted, so a flooding host only displaces itself. IPv6 hosts are first
//! compared by /48, because one site may use all 65,536 of its /64 networks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};

/// Slot holders with their hosts, oldest first.
pub struct FairSlots<T> {
    capacity: usize,
    entries: VecDeque<(IpAddr, T)>,
}

impl<T> FairSlots<T> {
    /// Creates an empty set with the given capacity.
    pub fn new(max: usize) -> Self {
        Self { capacity: max, entries: VecDeque::new() }
    }

    /// Frees the slots of the holders that match the predicate.
    pub fn remove_if(&mut self, is_finished: impl Fn(&T) -> bool) {
        self.entries.retain(|(_, holder)| !is_finished(holder));
    }

    /// Adds an entry and returns the entry that it evicts, if any.
    pub fn add(&mut self, address: IpAddr, holder: T) -> Option<T> {
        self.entries.push_back((host_key(address), holder));
        if self.entries.len() <= self.capacity {
            return None;
        }
        self.evict_to(self.capacity, |_| 1).pop()
    }

    /// Evicts the oldest entry of the host with the greatest total weight, until the weight of all
    /// entries is at most `limit`. Returns the evicted entries. Entries without weight stay.
    pub fn evict_to(&mut self, limit: usize, weight: impl Fn(&T) -> usize) -> Vec<T> {
        let weights: Vec<usize> = self.iter().map(weight).collect();
        let mut excess = weights.iter().sum::<usize>().saturating_sub(limit);
        if excess == 0 {
            return Vec::new();
        }

        // Rank each entry by what its group will weigh when the entry is the next to be evicted.
        let mut order: Vec<usize> = (0..weights.len()).filter(|at| weights[*at] > 0).collect();
        let mut ranks = vec![0; weights.len()];
        // The second pass ranks by site, and takes the order within a site from the first.
        for group in [host_key, site_key] {
            let mut totals = BTreeMap::<IpAddr, usize>::new();
            for &at in order.iter().rev() {
                let total = totals.entry(group(self.entries[at].0)).or_default();
                *total += weights[at];
                ranks[at] = *total;
            }
            order.sort_unstable_by_key(|&at| (Reverse(ranks[at]), at));
        }

        let mut is_evicted = vec![false; weights.len()];
        for at in order {
            is_evicted[at] = excess > 0;
            excess = excess.saturating_sub(weights[at]);
        }

        let mut evicted = Vec::new();
        for (entry, is_evicted) in std::mem::take(&mut self.entries).into_iter().zip(is_evicted) {
            match is_evicted {
                true => evicted.push(entry.1),
                false => self.entries.push_back(entry),
            }
        }
        evicted
    }

    /// Returns the holders, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().map(|(_, holder)| holder)
    }
}

/// Like [`host_key`], but groups a whole IPv6 /48, the usual allocation of a site (RFC 6177).
pub fn site_key(address: IpAddr) -> IpAddr {
    match host_key(address) {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 80 << 80).into(),
        address => address,
    }
}

/// Groups addresses that one client can control: a whole IPv6 /64 (RFC 4862, section 5.5), or all
/// loopback addresses.
pub fn host_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        address if address.is_loopback() => Ipv6Addr::LOCALHOST.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: usize = 4;

    #[test]
    fn evicts_oldest_entry_of_busiest_host() {
        let [greedy, honest, late] = [1, 2, 3].map(|host| IpAddr::from([192, 0, 2, host]));
        let mut slots = FairSlots::new(CAPACITY);
        assert_eq!(slots.add(honest, 0), None);
        for number in 1..CAPACITY {
            assert_eq!(slots.add(greedy, number), None);
        }
        assert_eq!(slots.add(greedy, 10), Some(1), "the busiest host loses its own entry");
        assert_eq!(slots.add(late, 11), Some(2));
        slots.remove_if(|number| *number < 10);
        assert_eq!(slots.entries.len(), 2);
    }

    #[test]
    fn evicts_oldest_on_tie() {
        let mut slots = FairSlots::new(CAPACITY);
        for number in 0..20 {
            let evicted = slots.add(IpAddr::from([192, 0, 2, number]), usize::from(number));
            assert_eq!(evicted, usize::from(number).checked_sub(CAPACITY));
        }
    }

    #[test]
    fn evicts_by_weight_and_counts_a_site_as_one_client() {
        let mut slots = FairSlots::new(usize::MAX);
        slots.add([192, 0, 2, 1].into(), 5);
        slots.add([192, 0, 2, 2].into(), 0);
        slots.add([192, 0, 2, 2].into(), 20);
        for network in 0..10 {
            slots.add([0x2001, 0xdb8, 0, network, 0, 0, 0, 1].into(), 1);
        }
        assert_eq!(slots.evict_to(12, |weight| *weight), [20, 1, 1, 1]);
        assert!(slots.evict_to(12, |weight| *weight).is_empty());
    }

    #[test]
    fn groups_addresses_of_one_network() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(host_key(address("127.0.0.1")), host_key(address("127.1.0.9")));
        let mut slots = FairSlots::new(CAPACITY);
        assert_eq!(slots.add(address("2001:db8::1"), 0), None);
        for number in 1..20 {
            let evicted = slots.add(address(&format!("2001:db8:0:1:{number:x}::")), number);
            assert_ne!(evicted, Some(0), "the other network's entry must be kept");
        }
    }
}
