//! Validates a network's allocation range and reserved addresses (compose specification, "ipam":
//! `ip_range` and `aux_addresses`).

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::v1::NetworkSpec;

/// An invalid allocation range or reserved address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IpRangeError {
    /// The string is not an IPv4 CIDR.
    #[error("{text:?} is not an IPv4 range such as 10.1.0.128/25")]
    Range {
        /// The invalid input.
        text: String,
    },
    /// The string is not an IPv4 address.
    #[error("{text:?} is not an IPv4 address")]
    Address {
        /// The invalid input.
        text: String,
    },
    /// The network does not specify an IPv4 subnet.
    #[error("{text} needs an IPv4 subnet that contains it")]
    NoSubnet {
        /// The range or address.
        text: String,
    },
    /// The range or address is outside the subnet.
    #[error("{text} is not in the subnet {subnet}")]
    Outside {
        /// The range or address.
        text: String,
        /// The network's subnet.
        subnet: Ipv4Net,
    },
    /// The reserved address is the network's gateway.
    #[error("{address} is the gateway address; reserve another address or change the gateway")]
    Gateway {
        /// The address.
        address: Ipv4Addr,
    },
}

/// Returns the range that addresses are allocated from, or `None` for the whole subnet.
///
/// # Errors
///
/// Returns an error if the range is not an IPv4 CIDR within the subnet.
pub fn range(spec: &NetworkSpec) -> Result<Option<Ipv4Net>, IpRangeError> {
    let text = &spec.ip_range;
    if text.is_empty() {
        return Ok(None);
    }
    let Ok(range) = text.parse::<Ipv4Net>() else {
        return Err(IpRangeError::Range { text: text.clone() });
    };
    let range = range.trunc();
    let subnet = subnet(spec, text)?;
    match subnet.contains(&range) {
        true => Ok(Some(range)),
        false => Err(IpRangeError::Outside { text: range.to_string(), subnet }),
    }
}

/// Parses an address to exclude from allocation.
///
/// # Errors
///
/// Returns an error if the address is malformed, outside the subnet or the gateway.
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

/// Returns the network's gateway, which defaults to the first host address in `subnet`.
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
    fn range_must_be_within_subnet() {
        for (subnet, requested, expected) in [
            ("10.1.0.0/24", "", Ok(None)),
            ("", "", Ok(None)),
            ("10.1.0.0/24", "10.1.0.128/25", Ok(Some("10.1.0.128/25"))),
            ("10.1.0.0/24", "10.1.0.130/25", Ok(Some("10.1.0.128/25"))),
            ("10.1.0.0/24", "10.1.0.0/24", Ok(Some("10.1.0.0/24"))),
            ("10.1.0.0/24", "10.1.0.0/23", Err("10.1.0.0/23 is not in the subnet 10.1.0.0/24")),
            ("10.1.0.9/24", "10.2.0.0/28", Err("10.2.0.0/28 is not in the subnet 10.1.0.0/24")),
            ("10.1.0.0/24", "ten", Err("\"ten\" is not an IPv4 range such as 10.1.0.128/25")),
            ("", "10.1.0.0/28", Err("10.1.0.0/28 needs an IPv4 subnet that contains it")),
        ] {
            let range = range(&spec(subnet, requested)).map_err(|error| error.to_string());
            let range = range.map(|range| range.map(|range| range.to_string()));
            let expected = expected.map(|range| range.map(str::to_owned)).map_err(str::to_owned);
            assert_eq!(range, expected, "{subnet} {requested}");
        }
    }

    #[test]
    fn validates_reserved_addresses() {
        for (gateway, text, expected) in [
            ("", "10.1.0.5", ""),
            ("10.1.0.254", "10.1.0.1", ""),
            (
                "",
                "10.1.0.1",
                "10.1.0.1 is the gateway address; reserve another address or change the gateway",
            ),
            ("10.1.0.254", "10.1.0.254", "10.1.0.254 is the gateway address"),
            ("", "10.1.1.5", "10.1.1.5 is not in the subnet 10.1.0.0/24"),
            ("", "", "\"\" is not an IPv4 address"),
        ] {
            let spec = NetworkSpec { gateway: gateway.to_owned(), ..spec("10.1.0.0/24", "") };
            let message = reserved(&spec, text).err().map(|error| error.to_string());
            let message = message.unwrap_or_default();
            assert!(
                message.contains(expected) && message.is_empty() == expected.is_empty(),
                "{text}: {message}"
            );
        }
    }
}
