//! Bounded slots for unauthenticated clients. When they are full, the oldest entry of the host with
//! the most entries is evicted, so a flooding host only displaces itself.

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
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        self.entries.iter().for_each(|(host, _)| *counts.entry(*host).or_default() += 1);
        let max = counts.values().max()?;
        let oldest = self.entries.iter().position(|(host, _)| counts.get(host) == Some(max))?;
        self.entries.remove(oldest).map(|(_, holder)| holder)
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
