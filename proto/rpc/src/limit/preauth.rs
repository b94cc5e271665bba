//! Bounded slots for unauthenticated clients. When they are full, the oldest entry of the host with
//! the most entries is evicted, so a flooding host only displaces itself.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};

/// Slot holders with their hosts, oldest first.
pub struct Places<T> {
    most: usize,
    taken: VecDeque<(IpAddr, T)>,
}

impl<T> Places<T> {
    /// Creates an empty set with the given capacity.
    pub fn new(most: usize) -> Self {
        Self { most, taken: VecDeque::new() }
    }

    /// Frees the slots of the holders that match the predicate.
    pub fn forget(&mut self, is_over: impl Fn(&T) -> bool) {
        self.taken.retain(|(_, holder)| !is_over(holder));
    }

    /// Adds an entry and returns the entry that it evicts, if any.
    pub fn add(&mut self, address: IpAddr, holder: T) -> Option<T> {
        self.taken.push_back((host(address), holder));
        if self.taken.len() <= self.most {
            return None;
        }
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        self.taken.iter().for_each(|(host, _)| *counts.entry(*host).or_default() += 1);
        let most = counts.values().max()?;
        let oldest = self.taken.iter().position(|(host, _)| counts.get(host) == Some(most))?;
        self.taken.remove(oldest).map(|(_, holder)| holder)
    }
}

/// Groups addresses that one client can control: a whole IPv6 /64 (RFC 4862, section 5.5), or all
/// loopback addresses.
pub fn host(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        address if address.is_loopback() => Ipv6Addr::LOCALHOST.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 4;

    #[test]
    fn evicts_oldest_entry_of_busiest_host() {
        let [greedy, honest, late] = [1, 2, 3].map(|host| IpAddr::from([192, 0, 2, host]));
        let mut places = Places::new(MOST);
        assert_eq!(places.add(honest, 0), None);
        for number in 1..MOST {
            assert_eq!(places.add(greedy, number), None);
        }
        assert_eq!(places.add(greedy, 10), Some(1), "the busiest host loses its own entry");
        assert_eq!(places.add(late, 11), Some(2));
        places.forget(|number| *number < 10);
        assert_eq!(places.taken.len(), 2);
    }

    #[test]
    fn evicts_oldest_on_tie() {
        let mut places = Places::new(MOST);
        for number in 0..20 {
            let lost = places.add(IpAddr::from([192, 0, 2, number]), usize::from(number));
            assert_eq!(lost, usize::from(number).checked_sub(MOST));
        }
    }

    #[test]
    fn groups_addresses_of_one_network() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        assert_eq!(host(address("127.0.0.1")), host(address("127.1.0.9")));
        let mut places = Places::new(MOST);
        assert_eq!(places.add(address("2001:db8::1"), 0), None);
        for number in 1..20 {
            let lost = places.add(address(&format!("2001:db8:0:1:{number:x}::")), number);
            assert_ne!(lost, Some(0), "the other network's entry must be kept");
        }
    }
}
