//! The part of a network's subnet that addresses are given from, and addresses of the subnet that
//! nobody is given (compose specification, "ipam": `ip_range` and `aux_addresses`).

use std::net::Ipv4Addr;

use ipnet::{Ipv4Net, Ipv6Net};

use crate::v1::NetworkSpec;

/// What a network can't have of it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IpRangeError {
    /// Not a range.
    #[error("{text:?} is not an IPv4 range such as 10.1.0.128/25")]
    Range {
        /// As given.
        text: String,
    },
    /// A range of IPv6.
    #[error("{text}: IPv6 addresses follow from the IPv4 ones; give the range of those")]
    Ipv6 {
        /// As given.
        text: String,
    },
    /// Not an address.
    #[error("{text:?} is not an IPv4 address")]
    Address {
        /// As given.
        text: String,
    },
    /// A part of nothing.
    #[error("{text} needs an IPv4 subnet that it is in")]
    NoSubnet {
        /// As given.
        text: String,
    },
    /// Elsewhere.
    #[error("{text} is not in the subnet {subnet}")]
    Outside {
        /// The range or address.
        text: String,
        /// The network's.
        subnet: Ipv4Net,
    },
    /// The nodes have it.
    #[error("{address} is the gateway's; reserve another, or give another gateway")]
    Gateway {
        /// The address.
        address: Ipv4Addr,
    },
}

/// The range that a network gives addresses from; none: all of its subnet.
///
/// # Errors
/// It is no range of the subnet.
pub fn range(spec: &NetworkSpec) -> Result<Option<Ipv4Net>, IpRangeError> {
    let text = &spec.ip_range;
    if text.is_empty() {
        return Ok(None);
    }
    let Ok(range) = text.parse::<Ipv4Net>() else {
        let text = text.clone();
        return Err(match text.parse::<Ipv6Net>() {
            Ok(_) => IpRangeError::Ipv6 { text },
            Err(_) => IpRangeError::Range { text },
        });
    };
    let (range, subnet) = (range.trunc(), subnet(spec, text)?);
    match subnet.contains(&range) {
        true => Ok(Some(range)),
        false => Err(IpRangeError::Outside { text: range.to_string(), subnet }),
    }
}

/// An address that the network is never to give.
///
/// # Errors
/// It is none of the subnet, or the gateway's.
pub fn reserved(spec: &NetworkSpec, text: &str) -> Result<Ipv4Addr, IpRangeError> {
    let Ok(address) = text.parse::<Ipv4Addr>() else {
        return Err(IpRangeError::Address { text: text.to_owned() });
    };
    let subnet = subnet(spec, text)?;
    if !subnet.contains(&address) {
        return Err(IpRangeError::Outside { text: address.to_string(), subnet });
    }
    match gateway(spec, subnet) == Some(address) {
        false => Ok(address),
        true => Err(IpRangeError::Gateway { address }),
    }
}

/// The nodes' address on a network whose subnet is known.
pub(crate) fn gateway(spec: &NetworkSpec, subnet: Ipv4Net) -> Option<Ipv4Addr> {
    spec.gateway.parse().ok().or_else(|| subnet.hosts().next())
}

fn subnet(spec: &NetworkSpec, text: &str) -> Result<Ipv4Net, IpRangeError> {
    let subnet = spec.subnet.parse::<Ipv4Net>();
    subnet.map(|net| net.trunc()).map_err(|_| IpRangeError::NoSubnet { text: text.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(subnet: &str, ip_range: &str) -> NetworkSpec {
        let (subnet, ip_range) = (subnet.to_owned(), ip_range.to_owned());
        NetworkSpec { subnet, ip_range, ..NetworkSpec::default() }
    }

    #[test]
    fn a_range_is_a_part_of_the_subnet() {
        for (subnet, asked, found) in [
            ("10.1.0.0/24", "", Ok(None)),
            ("", "", Ok(None)),
            ("10.1.0.0/24", "10.1.0.128/25", Ok(Some("10.1.0.128/25"))),
            ("10.1.0.0/24", "10.1.0.130/25", Ok(Some("10.1.0.128/25"))),
            ("10.1.0.0/24", "10.1.0.0/24", Ok(Some("10.1.0.0/24"))),
            ("10.1.0.0/24", "10.1.0.0/23", Err("10.1.0.0/23 is not in the subnet 10.1.0.0/24")),
            ("10.1.0.9/24", "10.2.0.0/28", Err("10.2.0.0/28 is not in the subnet 10.1.0.0/24")),
            ("10.1.0.0/24", "ten", Err("\"ten\" is not an IPv4 range such as 10.1.0.128/25")),
            (
                "10.1.0.0/24",
                "fd00::/80",
                Err("fd00::/80: IPv6 addresses follow from the IPv4 ones; give the range of those"),
            ),
            ("", "10.1.0.0/28", Err("10.1.0.0/28 needs an IPv4 subnet that it is in")),
        ] {
            let range = range(&spec(subnet, asked)).map_err(|error| error.to_string());
            let range = range.map(|range| range.map(|range| range.to_string()));
            let found = found.map(|range| range.map(str::to_owned)).map_err(str::to_owned);
            assert_eq!(range, found, "{subnet} {asked}");
        }
    }

    #[test]
    fn an_address_can_be_reserved_that_is_not_the_gateways() {
        for (gateway, text, words) in [
            ("", "10.1.0.5", ""),
            ("10.1.0.254", "10.1.0.1", ""),
            ("", "10.1.0.1", "10.1.0.1 is the gateway's; reserve another, or give another gateway"),
            ("10.1.0.254", "10.1.0.254", "10.1.0.254 is the gateway's"),
            ("", "10.1.1.5", "10.1.1.5 is not in the subnet 10.1.0.0/24"),
            ("", "", "\"\" is not an IPv4 address"),
        ] {
            let spec = NetworkSpec { gateway: gateway.to_owned(), ..spec("10.1.0.0/24", "") };
            let said = reserved(&spec, text).err().map(|error| error.to_string());
            let said = said.unwrap_or_default();
            assert!(said.contains(words) && said.is_empty() == words.is_empty(), "{text}: {said}");
        }
    }
}
