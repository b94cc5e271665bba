//! Addresses that go together though they are at different places of their ranges: people write digits, and
//! mean 10.1.0.16 and fd00:1::16.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::{DualStackError, asked, first, second};
use crate::net::ip_range;
use crate::v1::{AddressPair, NetworkSpec};

/// The IPv4 addresses of a network whose IPv6 one is another than that at the same place. That one goes to the
/// address that has lost its own to them: each still has one, and no two have the same.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pairs(BTreeMap<Ipv4Addr, Ipv6Addr>);

impl Pairs {
    /// Those that a network asks for.
    ///
    /// # Errors
    /// One is not of the network's ranges, or is of two pairs, or takes the gateway's.
    pub fn of(spec: &NetworkSpec) -> Result<Self, DualStackError> {
        let mut pairs = BTreeMap::new();
        let Some(one) = spec.pairs.first() else { return Ok(Self(pairs)) };
        let Some((subnet, subnet6)) = spec.subnet.parse::<Ipv4Net>().ok().zip(asked(spec)?) else {
            return Err(refused(one, "the network's subnets are not given".to_owned()));
        };
        for pair in &spec.pairs {
            let wrong = |rule| refused(pair, rule);
            let Some(first) = pair.address.parse().ok().filter(|one| subnet.contains(one)) else {
                return Err(wrong(format!("{} is not in {subnet}", pair.address)));
            };
            let is_host = |one: &Ipv6Addr| subnet6.contains(one) && *one != subnet6.network();
            let Some(second) = pair.address6.parse().ok().filter(is_host) else {
                return Err(wrong(format!("{} is no host's in {subnet6}", pair.address6)));
            };
            let mut others = pairs.iter().filter(|(other, _)| **other != first);
            if let Some((other, _)) = others.find(|(_, taken)| **taken == second) {
                return Err(wrong(format!("{second} goes with {other}")));
            }
            if let Some(other) = pairs.insert(first, second).filter(|other| *other != second) {
                return Err(wrong(format!("{first} goes with {other}")));
            }
        }
        // The nodes answer there, whatever others would like to have.
        let gateway = ip_range::gateway(spec, subnet).filter(|own| !pairs.contains_key(own));
        let gateway6 = gateway.and_then(|gateway| second(subnet, subnet6, gateway));
        let taken = pairs.iter().find(|(_, taken)| Some(**taken) == gateway6);
        if let Some((address, taken)) = taken {
            let pair = AddressPair { address: address.to_string(), address6: taken.to_string() };
            return Err(refused(&pair, format!("{taken} is the gateway's")));
        }
        Ok(Self(pairs))
    }

    /// As [`second`], with the pairs.
    #[must_use]
    pub fn second(&self, subnet: Ipv4Net, subnet6: Ipv6Net, address: Ipv4Addr) -> Option<Ipv6Addr> {
        if let Some(own) = self.0.get(&address) {
            return Some(*own);
        }
        let mut found = second(subnet, subnet6, address)?;
        // What somebody else has leaves that one's own free, unless it is of a pair in its turn.
        while let Some((taker, _)) = self.0.iter().find(|(_, taken)| **taken == found) {
            found = second(subnet, subnet6, *taker)?;
        }
        Some(found)
    }

    /// As [`first`], with the pairs: the inverse of [`Self::second`].
    #[must_use]
    pub fn first(&self, subnet: Ipv4Net, subnet6: Ipv6Net, address: Ipv6Addr) -> Option<Ipv4Addr> {
        if let Some((own, _)) = self.0.iter().find(|(_, second)| **second == address) {
            return Some(*own);
        }
        let mut found = first(subnet, subnet6, address)?;
        while let Some(other) = self.0.get(&found) {
            found = first(subnet, subnet6, *other)?;
        }
        Some(found)
    }

    /// All IPv4 addresses that have another IPv6 one than without pairs.
    #[must_use]
    pub fn moved(&self, subnet: Ipv4Net, subnet6: Ipv6Net) -> Vec<Ipv4Addr> {
        let losers = self.0.values().filter_map(|second| first(subnet, subnet6, *second));
        self.0.keys().copied().chain(losers).collect()
    }
}

fn refused(pair: &AddressPair, rule: String) -> DualStackError {
    let AddressPair { address, address6 } = pair.clone();
    DualStackError::Pair { address, address6, rule }
}

/// What a network has to know for two addresses to go together; nothing when they do.
#[must_use]
pub fn pair(
    subnet: Ipv4Net,
    subnet6: Ipv6Net,
    address: Ipv4Addr,
    address6: Ipv6Addr,
) -> Option<AddressPair> {
    let follows = second(subnet, subnet6, address) == Some(address6);
    let pair = || AddressPair { address: address.to_string(), address6: address6.to_string() };
    (!follows).then(pair)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn spec(pairs: &[(&str, &str)]) -> NetworkSpec {
        let pair = |(address, address6): &(&str, &str)| AddressPair {
            address: (*address).to_owned(),
            address6: (*address6).to_owned(),
        };
        NetworkSpec {
            subnet: "10.1.0.0/26".to_owned(),
            enable_ipv6: true,
            subnet6: "fd00:1::/64".to_owned(),
            pairs: pairs.iter().map(pair).collect(),
            ..NetworkSpec::default()
        }
    }

    #[test]
    fn every_address_still_has_one_of_its_own() {
        let (subnet, subnet6) = ("10.1.0.0/26".parse().unwrap(), "fd00:1::/64".parse().unwrap());
        for pairs in [
            &[][..],
            &[("10.1.0.16", "fd00:1::16")],
            &[("10.1.0.16", "fd00:1::16"), ("10.1.0.22", "fd00:1::22")],
            &[("10.1.0.2", "fd00:1::3"), ("10.1.0.3", "fd00:1::2")],
            &[("10.1.0.2", "fd00:1::3"), ("10.1.0.3", "fd00:1::4"), ("10.1.0.4", "fd00:1::2")],
            &[("10.1.0.2", "fd00:1::ffff"), ("10.1.0.3", "fd00:1::2")],
            &[("10.1.0.2", "fd00:1::2")],
        ] {
            let read = Pairs::of(&spec(pairs)).unwrap();
            let mut seen = BTreeSet::new();
            let moved = read.moved(subnet, subnet6);
            for address in subnet.hosts() {
                let own = read.second(subnet, subnet6, address).unwrap();
                assert!(seen.insert(own), "{pairs:?}: {own} is given twice");
                assert_eq!(read.first(subnet, subnet6, own), Some(address), "{pairs:?}: {own}");
                let is_moved = second(subnet, subnet6, address) != Some(own);
                assert!(!is_moved || moved.contains(&address), "{pairs:?}: {address}");
            }
            for (address, address6) in pairs {
                let own = read.second(subnet, subnet6, address.parse().unwrap());
                assert_eq!(own, address6.parse().ok());
            }
        }
        let read = Pairs::of(&spec(&[("10.1.0.2", "fd00:1::ffff")])).unwrap();
        let nobodys = read.first(subnet, subnet6, "fd00:1::2".parse().unwrap());
        assert_eq!(nobodys, None, "nobody has lost one to it");
    }

    #[test]
    fn a_pair_that_can_not_be_is_refused() {
        for (pairs, words) in [
            (&[("10.2.0.1", "fd00:1::5")][..], "10.2.0.1 is not in 10.1.0.0/26"),
            (&[("10.1.0.1", "fd00:2::5")], "fd00:2::5 is no host's in fd00:1::/64"),
            (&[("10.1.0.1", "fd00:1::")], "fd00:1:: is no host's"),
            (&[("10.1.0.9", "fd00:1::1")], "fd00:1::1 is the gateway's"),
            (
                &[("10.1.0.1", "fd00:1::5"), ("10.1.0.2", "fd00:1::5")],
                "fd00:1::5 goes with 10.1.0.1",
            ),
            (
                &[("10.1.0.1", "fd00:1::5"), ("10.1.0.1", "fd00:1::6")],
                "10.1.0.1 goes with fd00:1::5",
            ),
        ] {
            let error = Pairs::of(&spec(pairs)).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
        // One that has another by now has left that one free.
        let moved = spec(&[("10.1.0.1", "fd00:1::5"), ("10.1.0.9", "fd00:1::1")]);
        assert!(Pairs::of(&moved).is_ok());
        let without = NetworkSpec { subnet: String::new(), ..spec(&[("10.1.0.1", "fd00:1::5")]) };
        assert!(Pairs::of(&without).unwrap_err().to_string().contains("not given"));
    }
}
