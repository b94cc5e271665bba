//! Explicit pairs of IPv4 and IPv6 addresses at different offsets. Users often match digits rather
//! than values, as in 10.1.0.16 and fd00:1::16.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::{DualStackError, requested_subnet, to_ipv4, to_ipv6};
use crate::net::ip_range;
use crate::v1::{AddressPair, Network, NetworkSpec};

/// Exceptions to a network's offset-based IPv4-to-IPv6 mapping, which stays one-to-one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressPairs {
    /// The pairs of the spec. A displaced IPv4 address gets the IPv6 address that the pair freed.
    /// Flattened, because the state files of release 0.1 contain only this map.
    #[serde(flatten)]
    declared: BTreeMap<Ipv4Addr, Ipv6Addr>,
    /// The range that offsets refer to, if it is not the whole subnet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    range: Option<Ipv6Net>,
    /// The allocator's pairs, which take precedence. A displaced IPv4 address has no IPv6 address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    leases: BTreeMap<Ipv4Addr, Ipv6Addr>,
    /// The inverse of `leases`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    leased_to: BTreeMap<Ipv6Addr, Ipv4Addr>,
}

impl AddressPairs {
    /// Parses the address pairs in a network spec.
    ///
    /// # Errors
    ///
    /// Returns an error if an address is outside its subnet, appears in two pairs, or is the IPv6
    /// gateway.
    pub fn from_spec(spec: &NetworkSpec) -> Result<Self, DualStackError> {
        let empty = Self { range: super::range(spec)?, ..Self::default() };
        let Some(first) = spec.pairs.first() else { return Ok(empty) };
        let Some((subnet, subnet6)) =
            spec.subnet.parse::<Ipv4Net>().ok().zip(requested_subnet(spec)?)
        else {
            return Err(pair_error(first, "the network's subnets are not specified".to_owned()));
        };

        let mut pairs = BTreeMap::<Ipv4Addr, Ipv6Addr>::new();
        for pair in &spec.pairs {
            let (ipv4, ipv6) = parse_pair(pair, subnet, subnet6)?;
            let invalid = |rule| pair_error(pair, rule);
            let mut others = pairs.iter().filter(|(other, _)| **other != ipv4);
            if let Some((other, _)) = others.find(|(_, taken)| **taken == ipv6) {
                return Err(invalid(format!("{ipv6} is already paired with {other}")));
            }
            if let Some(other) = pairs.insert(ipv4, ipv6).filter(|other| *other != ipv6) {
                return Err(invalid(format!("{ipv4} is already paired with {other}")));
            }
        }

        // The nodes use the gateway address, so no pair may displace it.
        let gateway = ip_range::gateway(spec, subnet).filter(|ipv4| !pairs.contains_key(ipv4));
        let gateway6 = gateway.and_then(|gateway| to_ipv6(subnet, subnet6, gateway));
        let taken = pairs.iter().find(|(_, taken)| Some(**taken) == gateway6);
        if let Some((address, taken)) = taken {
            let pair = AddressPair { address: address.to_string(), address6: taken.to_string() };
            return Err(pair_error(&pair, format!("{taken} is the gateway address")));
        }
        Ok(Self { declared: pairs, ..empty })
    }

    /// Returns the mapping of a network that the managers have validated.
    #[must_use]
    pub fn from_network(network: &Network) -> Self {
        let parse = |pair: &AddressPair| pair.address.parse().ok().zip(pair.address6.parse().ok());
        let leases = network.leases.iter().filter_map(parse).collect();
        Self::from_spec(network.spec()).unwrap_or_default().with_leases(leases)
    }

    /// Replaces the leases. Their IPv6 addresses must be distinct.
    #[must_use]
    pub fn with_leases(self, leases: BTreeMap<Ipv4Addr, Ipv6Addr>) -> Self {
        let leased_to = leases.iter().map(|(ipv4, ipv6)| (*ipv6, *ipv4)).collect();
        Self { leases, leased_to, ..self }
    }

    /// Returns the pairs that the allocator has assigned.
    #[must_use]
    pub fn leases(&self) -> &BTreeMap<Ipv4Addr, Ipv6Addr> {
        &self.leases
    }

    /// Maps an IPv4 address to its IPv6 address like [`to_ipv6`], applying the overrides.
    #[must_use]
    pub fn to_ipv6(
        &self,
        subnet: Ipv4Net,
        subnet6: Ipv6Net,
        address: Ipv4Addr,
    ) -> Option<Ipv6Addr> {
        self.leases.get(&address).copied().or_else(|| {
            let derived = self.derive_ipv6(subnet, self.range.unwrap_or(subnet6), address);
            derived.filter(|derived| !self.leased_to.contains_key(derived))
        })
    }

    /// Maps an IPv4 address by the declared pairs and by its offset, ignoring leases.
    fn derive_ipv6(
        &self,
        subnet: Ipv4Net,
        subnet6: Ipv6Net,
        address: Ipv4Addr,
    ) -> Option<Ipv6Addr> {
        if let Some(paired) = self.declared.get(&address) {
            return Some(*paired);
        }
        let mut found = to_ipv6(subnet, subnet6, address)?;
        // If a pair has claimed this address, use the address that the pair freed, which may itself
        // be claimed.
        while let Some((taker, _)) = self.declared.iter().find(|(_, taken)| **taken == found) {
            found = to_ipv6(subnet, subnet6, *taker)?;
        }
        Some(found)
    }

    /// Maps an IPv6 address to its IPv4 address, applying the overrides. This is the inverse of
    /// [`Self::to_ipv6`].
    #[must_use]
    pub fn to_ipv4(
        &self,
        subnet: Ipv4Net,
        subnet6: Ipv6Net,
        address: Ipv6Addr,
    ) -> Option<Ipv4Addr> {
        self.leased_to.get(&address).copied().or_else(|| {
            let derived = self.derive_ipv4(subnet, self.range.unwrap_or(subnet6), address);
            derived.filter(|derived| !self.leases.contains_key(derived))
        })
    }

    /// Maps an IPv6 address by the declared pairs and by its offset, ignoring leases. This is the
    /// inverse of [`Self::derive_ipv6`].
    fn derive_ipv4(
        &self,
        subnet: Ipv4Net,
        subnet6: Ipv6Net,
        address: Ipv6Addr,
    ) -> Option<Ipv4Addr> {
        if let Some((paired, _)) = self.declared.iter().find(|(_, ipv6)| **ipv6 == address) {
            return Some(*paired);
        }
        let mut found = to_ipv4(subnet, subnet6, address)?;
        while let Some(other) = self.declared.get(&found) {
            found = to_ipv4(subnet, subnet6, *other)?;
        }
        Some(found)
    }

    /// Returns the IPv4 addresses whose mapping is affected by the overrides.
    #[must_use]
    pub fn remapped(&self, subnet: Ipv4Net, subnet6: Ipv6Net) -> Vec<Ipv4Addr> {
        let range = self.range.unwrap_or(subnet6);
        let swapped = self.declared.values().filter_map(|ipv6| to_ipv4(subnet, range, *ipv6));
        let displaced =
            self.leases.values().filter_map(|ipv6| self.derive_ipv4(subnet, range, *ipv6));
        self.declared
            .keys()
            .chain(self.leases.keys())
            .copied()
            .chain(swapped)
            .chain(displaced)
            .collect()
    }
}

/// Parses the addresses of `pair`, and checks that they are in their subnets.
fn parse_pair(
    pair: &AddressPair,
    subnet: Ipv4Net,
    subnet6: Ipv6Net,
) -> Result<(Ipv4Addr, Ipv6Addr), DualStackError> {
    let in_subnet = |address: &Ipv4Addr| subnet.contains(address);
    let Some(ipv4) = pair.address.parse().ok().filter(in_subnet) else {
        return Err(pair_error(pair, format!("{} is not in {subnet}", pair.address)));
    };

    let is_host = |address: &Ipv6Addr| subnet6.contains(address) && *address != subnet6.network();
    let Some(ipv6) = pair.address6.parse().ok().filter(is_host) else {
        let rule = format!("{} is not a host address in {subnet6}", pair.address6);
        return Err(pair_error(pair, rule));
    };
    Ok((ipv4, ipv6))
}

fn pair_error(pair: &AddressPair, rule: String) -> DualStackError {
    let AddressPair { address, address6 } = pair.clone();
    DualStackError::Pair { address, address6, rule }
}

/// Returns the override needed to pair two addresses, or `None` if they are already at the same
/// offset.
#[must_use]
pub fn pair(
    subnet: Ipv4Net,
    subnet6: Ipv6Net,
    address: Ipv4Addr,
    address6: Ipv6Addr,
) -> Option<AddressPair> {
    let same_offset = to_ipv6(subnet, subnet6, address) == Some(address6);
    let pair = || AddressPair { address: address.to_string(), address6: address6.to_string() };
    (!same_offset).then(pair)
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
    fn mapping_stays_one_to_one() {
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
            let read = AddressPairs::from_spec(&spec(pairs)).unwrap();
            let mut seen = BTreeSet::new();
            let moved = read.remapped(subnet, subnet6);
            for address in subnet.hosts() {
                let paired = read.to_ipv6(subnet, subnet6, address).unwrap();
                assert!(seen.insert(paired), "{pairs:?}: {paired} is assigned twice");
                assert_eq!(
                    read.to_ipv4(subnet, subnet6, paired),
                    Some(address),
                    "{pairs:?}: {paired}"
                );
                let is_moved = to_ipv6(subnet, subnet6, address) != Some(paired);
                assert!(!is_moved || moved.contains(&address), "{pairs:?}: {address}");
            }
            for (address, address6) in pairs {
                let paired = read.to_ipv6(subnet, subnet6, address.parse().unwrap());
                assert_eq!(paired, address6.parse().ok());
            }
        }
        let read = AddressPairs::from_spec(&spec(&[("10.1.0.2", "fd00:1::ffff")])).unwrap();
        let unmapped = read.to_ipv4(subnet, subnet6, "fd00:1::2".parse().unwrap());
        assert_eq!(unmapped, None, "no address was displaced, so the freed address is unused");
    }

    #[test]
    fn serialized_form_extends_that_of_release_0_1() {
        let old = AddressPairs::from_spec(&spec(&[("10.1.0.16", "fd00:1::16")])).unwrap();
        assert_eq!(serde_json::to_string(&old).unwrap(), r#"{"10.1.0.16":"fd00:1::16"}"#);
        let new = old.clone().with_leases([(Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST)].into());
        for pairs in [old, new] {
            let text = serde_json::to_string(&pairs).unwrap();
            assert_eq!(serde_json::from_str::<AddressPairs>(&text).unwrap(), pairs);
        }
    }

    #[test]
    fn rejects_invalid_pairs() {
        for (pairs, expected) in [
            (&[("10.2.0.1", "fd00:1::5")][..], "10.2.0.1 is not in 10.1.0.0/26"),
            (&[("10.1.0.1", "fd00:2::5")], "fd00:2::5 is not a host address in fd00:1::/64"),
            (&[("10.1.0.1", "fd00:1::")], "fd00:1:: is not a host address"),
            (&[("10.1.0.9", "fd00:1::1")], "fd00:1::1 is the gateway address"),
            (
                &[("10.1.0.1", "fd00:1::5"), ("10.1.0.2", "fd00:1::5")],
                "fd00:1::5 is already paired with 10.1.0.1",
            ),
            (
                &[("10.1.0.1", "fd00:1::5"), ("10.1.0.1", "fd00:1::6")],
                "10.1.0.1 is already paired with fd00:1::5",
            ),
        ] {
            let error = AddressPairs::from_spec(&spec(pairs)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        // Remapping the gateway frees its default IPv6 address.
        let moved = spec(&[("10.1.0.1", "fd00:1::5"), ("10.1.0.9", "fd00:1::1")]);
        assert!(AddressPairs::from_spec(&moved).is_ok());
        let without = NetworkSpec { subnet: String::new(), ..spec(&[("10.1.0.1", "fd00:1::5")]) };
        assert!(
            AddressPairs::from_spec(&without).unwrap_err().to_string().contains("not specified")
        );
    }
}
