//! Address mapping for dual-stack networks. The owner of an IPv4 address also owns one IPv6 address:
//! the address at the same offset, unless [`AddressPairs`] has an exception.

mod address_pairs;

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};

pub use address_pairs::{AddressPairs, pair};

use crate::net::ip_range;
use crate::v1::NetworkSpec;

/// Maximum IPv6 prefix length, which leaves room for a gateway and containers.
const MAX_PREFIX_LEN: u8 = 126;
/// Ranges that cannot be assigned to interfaces or that have link or host scope (RFC 4291, section
/// 2.4).
const SPECIAL_RANGES: [(Ipv6Net, &str); 4] = [
    (Ipv6Net::new_assert(Ipv6Addr::LOCALHOST, 128), "the loopback address"),
    (Ipv6Net::new_assert(Ipv6Addr::new(0, 0, 0, 0, 0, 0xffff, 0, 0), 96), "IPv4-mapped addresses"),
    (Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10), "link-local addresses"),
    (Ipv6Net::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8), "multicast addresses"),
];

/// An invalid IPv6 subnet, gateway or address pair.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DualStackError {
    /// An IPv6 subnet was specified but IPv6 is disabled.
    #[error("{text} has no effect without enable_ipv6")]
    Disabled {
        /// The requested subnet.
        text: String,
    },
    /// The string is not an IPv6 CIDR.
    #[error("{text:?} is not an IPv6 subnet such as fd00:1::/64")]
    Subnet {
        /// The invalid input.
        text: String,
    },
    /// The IPv6 subnet is smaller than /126.
    #[error("subnet {subnet} is too small: expected /{MAX_PREFIX_LEN} or larger")]
    TooSmall {
        /// The IPv6 subnet.
        subnet: Ipv6Net,
    },
    /// The subnet overlaps a special-purpose range.
    #[error("subnet {subnet} includes {what} ({range}), which cannot be assigned to containers")]
    Special {
        /// The IPv6 subnet.
        subnet: Ipv6Net,
        /// Description of the special-purpose range.
        what: &'static str,
        /// The special-purpose range.
        range: Ipv6Net,
    },
    /// An IPv6 address or range was specified without an IPv6 subnet.
    #[error("{text} has no subnet; specify the IPv6 subnet that contains it")]
    NoSubnet {
        /// The address or range.
        text: String,
    },
    /// An address or range is malformed or outside the subnet.
    #[error("{text} is not a {what} in {subnet}")]
    Outside {
        /// The invalid input.
        text: String,
        /// The kind of value that was expected.
        what: &'static str,
        /// The IPv6 subnet.
        subnet: Ipv6Net,
    },
    /// An IPv4 and an IPv6 address cannot be paired.
    #[error("cannot pair {address} with {address6}: {rule}")]
    Pair {
        /// The IPv4 address as given.
        address: String,
        /// The IPv6 address as given.
        address6: String,
        /// The reason why the pair is invalid.
        rule: String,
    },
}

/// Maps an IPv4 address to the IPv6 address at the same offset, ignoring any [`AddressPairs`].
/// Returns `None` if `address` is outside `subnet` or `subnet6` is too small.
#[must_use]
pub fn to_ipv6(subnet: Ipv4Net, subnet6: Ipv6Net, address: Ipv4Addr) -> Option<Ipv6Addr> {
    if !subnet.contains(&address) {
        return None;
    }
    let offset = u32::from(address) - u32::from(subnet.network());
    let mapped = u128::from(subnet6.network()).checked_add(offset.into())?;
    Some(Ipv6Addr::from(mapped)).filter(|mapped| subnet6.contains(mapped))
}

/// Maps an IPv6 address to the IPv4 address at the same offset. This is the inverse of [`to_ipv6`].
#[must_use]
pub fn to_ipv4(subnet: Ipv4Net, subnet6: Ipv6Net, address: Ipv6Addr) -> Option<Ipv4Addr> {
    if !subnet6.contains(&address) {
        return None;
    }
    let offset = u128::from(address) - u128::from(subnet6.network());
    let mapped = u32::from(subnet.network()).checked_add(u32::try_from(offset).ok()?)?;
    Some(Ipv4Addr::from(mapped)).filter(|mapped| subnet.contains(mapped))
}

/// Returns the IPv6 subnet requested by `spec` with host bits cleared, or `None` if it specifies
/// none.
///
/// # Errors
///
/// Returns an error if IPv6 is disabled or the subnet is malformed, too small or special-purpose.
/// Overlap with other networks is not checked.
pub fn requested_subnet(spec: &NetworkSpec) -> Result<Option<Ipv6Net>, DualStackError> {
    let text = spec.subnet6.clone();
    if text.is_empty() {
        return Ok(None);
    }
    if !spec.enable_ipv6 {
        return Err(DualStackError::Disabled { text });
    }

    let Ok(subnet) = text.parse::<Ipv6Net>() else {
        return Err(DualStackError::Subnet { text });
    };
    let subnet = subnet.trunc();

    let overlaps = |other: &Ipv6Net| other.contains(&subnet) || subnet.contains(other);
    if let Some((range, what)) = SPECIAL_RANGES.into_iter().find(|(range, _)| overlaps(range)) {
        return Err(DualStackError::Special { subnet, what, range });
    }
    match subnet.prefix_len() > MAX_PREFIX_LEN {
        true => Err(DualStackError::TooSmall { subnet }),
        false => Ok(Some(subnet)),
    }
}

/// Parses a gateway or a reserved address.
///
/// # Errors
///
/// Returns an error unless `text` is a host address in the spec's IPv6 subnet.
pub fn host_address(spec: &NetworkSpec, text: &str) -> Result<Ipv6Addr, DualStackError> {
    let subnet = subnet_for(spec, text)?;
    let is_host = |address: &Ipv6Addr| subnet.contains(address) && *address != subnet.network();
    let outside =
        || DualStackError::Outside { text: text.to_owned(), what: "host address", subnet };
    text.parse().ok().filter(is_host).ok_or_else(outside)
}

/// Returns the range that IPv6 addresses are allocated from, or `None` for the whole subnet.
///
/// # Errors
///
/// Returns an error if the range is malformed or outside the spec's IPv6 subnet.
pub fn range(spec: &NetworkSpec) -> Result<Option<Ipv6Net>, DualStackError> {
    let text = &spec.ip_range6;
    if text.is_empty() {
        return Ok(None);
    }
    let subnet = subnet_for(spec, text)?;
    match text.parse::<Ipv6Net>() {
        Ok(range) if subnet.contains(&range) => Ok(Some(range.trunc())),
        _ => Err(DualStackError::Outside { text: text.clone(), what: "range", subnet }),
    }
}

/// Returns the IPv6 subnet that the address or range `text` needs. `text` is only for the error.
fn subnet_for(spec: &NetworkSpec, text: &str) -> Result<Ipv6Net, DualStackError> {
    requested_subnet(spec)?.ok_or_else(|| DualStackError::NoSubnet { text: text.to_owned() })
}

/// Sets the IPv6 gateway of a spec that already has its subnets and its IPv4 gateway. Uses the form
/// of an address pair wherever there is one, so that the spec equals those that are stored.
///
/// # Errors
///
/// Returns an error unless `text` is a host address in the spec's IPv6 subnet.
pub fn set_gateway(spec: &mut NetworkSpec, text: &str) -> Result<(), DualStackError> {
    let subnet6 = subnet_for(spec, text)?;
    let wanted = host_address(spec, text)?;

    // Prefer pairing the address with the IPv4 gateway to setting `gateway6`.
    if let Ok(subnet) = spec.subnet.parse::<Ipv4Net>()
        && let Some(ipv4) = ip_range::gateway(spec, subnet)
    {
        spec.pairs.extend(pair(subnet, subnet6, ipv4, wanted));
    } else if gateway(spec) != Some(wanted) {
        spec.gateway6 = wanted.to_string();
    }
    Ok(())
}

/// Returns the IPv6 gateway, if the spec determines it.
#[must_use]
pub fn gateway(spec: &NetworkSpec) -> Option<Ipv6Addr> {
    let subnet6 = requested_subnet(spec).ok()??;
    match spec.subnet.parse::<Ipv4Net>() {
        Ok(subnet) => Some(gateway_in(spec, subnet, subnet6)),
        // In a cluster-allocated subnet, the gateway is the first host address.
        Err(_) => {
            spec.gateway6.parse().ok().or(spec.gateway.is_empty().then(|| first_host(subnet6)))
        }
    }
}

/// Returns the IPv6 gateway of a network with these subnets. The allocation range does not move it.
#[must_use]
pub fn gateway_in(spec: &NetworkSpec, subnet: Ipv4Net, subnet6: Ipv6Net) -> Ipv6Addr {
    let derived = || {
        let ipv4 = ip_range::gateway(spec, subnet)?;
        match spec.pairs.iter().find(|pair| pair.address.parse() == Ok(ipv4)) {
            Some(pair) => pair.address6.parse().ok(),
            None => to_ipv6(subnet, subnet6, ipv4),
        }
    };
    spec.gateway6.parse().ok().or_else(derived).unwrap_or_else(|| first_host(subnet6))
}

fn first_host(subnet: Ipv6Net) -> Ipv6Addr {
    Ipv6Addr::from(u128::from(subnet.network()) + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(subnet: &str, gateway: &str, subnet6: &str) -> NetworkSpec {
        NetworkSpec {
            subnet: subnet.to_owned(),
            gateway: gateway.to_owned(),
            enable_ipv6: true,
            subnet6: subnet6.to_owned(),
            ..NetworkSpec::default()
        }
    }

    #[test]
    fn address_mapping_round_trips() {
        for (subnet, subnet6) in [
            ("10.1.0.0/24", "fd00:1::/64"),
            ("10.1.0.128/25", "fd00:1::/112"),
            ("10.1.0.0/16", "fd00:1::abcd:0/112"),
            ("255.255.255.0/24", "fd00::/8"),
        ] {
            let subnet: Ipv4Net = subnet.parse().unwrap();
            let subnet6: Ipv6Net = subnet6.parse().unwrap();
            let all = [subnet.network(), subnet.broadcast()].into_iter().chain(subnet.hosts());
            for address in all {
                let mapped = to_ipv6(subnet, subnet6, address).unwrap();
                assert!(subnet6.contains(&mapped), "{address} {mapped}");
                assert_eq!(to_ipv4(subnet, subnet6, mapped), Some(address));
            }
        }
        let (subnet, subnet6) =
            ("10.1.0.0/24".parse().unwrap(), "fd00:1::/64".parse::<Ipv6Net>().unwrap());
        let at = |text: &str| to_ipv6(subnet, subnet6, text.parse().unwrap());
        assert_eq!(at("10.1.0.9"), "fd00:1::9".parse().ok());
        assert_eq!(
            at("10.1.0.16"),
            "fd00:1::10".parse().ok(),
            "mapping uses the numeric offset, not the digits"
        );
        assert_eq!(at("10.1.1.0"), None);
        let back = |text: &str| to_ipv4(subnet, subnet6, text.parse().unwrap());
        assert_eq!(back("fd00:1::ff"), "10.1.0.255".parse().ok());
        assert_eq!(back("fd00:1::100"), None, "offset is beyond the IPv4 subnet");
        assert_eq!(back("fd00:1::1:0:0"), None);
        assert_eq!(back("fd00:2::1"), None);
    }

    #[test]
    fn rejects_invalid_ipv6_subnets() {
        for (subnet, subnet6, expected) in [
            ("", "fd00:1::/64", ""),
            ("", "2001:db8:1::/112", ""),
            ("10.0.0.0/8", "fd00:1::/104", ""),
            ("10.42.42.0/24", "fd00:42::/120", ""),
            ("", "10.1.0.0/24", "\"10.1.0.0/24\" is not an IPv6 subnet"),
            ("", "fd00:1::", "is not an IPv6 subnet"),
            ("", "fd00:1::/127", "fd00:1::/127 is too small: expected /126 or larger"),
            ("10.0.0.0/8", "fd00:1::/124", ""),
            ("", "ff05::/64", "multicast addresses"),
            ("", "fe80::/64", "link-local addresses"),
            ("", "::1/128", "the loopback address"),
            ("", "::/64", "the loopback address"),
            ("", "::/0", "the loopback address"),
            ("", "::ffff:10.0.0.0/112", "IPv4-mapped addresses"),
        ] {
            let message =
                requested_subnet(&spec(subnet, "", subnet6)).err().map(|error| error.to_string());
            let message = message.unwrap_or_default();
            assert!(
                message.contains(expected) && message.is_empty() == expected.is_empty(),
                "{subnet6}: {message}"
            );
        }
        let off = NetworkSpec { enable_ipv6: false, ..spec("", "", "fd00:1::/64") };
        let message = requested_subnet(&off).unwrap_err().to_string();
        assert_eq!(message, "fd00:1::/64 has no effect without enable_ipv6");
        let host_bits = requested_subnet(&spec("", "", "fd00:1::7/64")).unwrap();
        assert_eq!(host_bits, "fd00:1::/64".parse().ok());
        assert_eq!(
            requested_subnet(&spec("", "", "")),
            Ok(None),
            "the cluster allocates the subnet"
        );
    }

    #[test]
    fn any_host_address_can_be_the_ipv6_gateway() {
        for (subnet, first, subnet6, gateway, expected) in [
            ("10.1.0.0/24", "", "fd00:1::/64", "fd00:1::1", ""),
            ("10.1.0.0/24", "10.1.0.254", "fd00:1::/64", "fd00:1:0::fe", ""),
            ("", "", "fd00:1::/64", "fd00:1::1", ""),
            ("10.1.0.0/24", "", "fd00:1::/64", "fd00:2::1", "fd00:2::1 is not a host address"),
            ("10.1.0.0/24", "", "fd00:1::/64", "gate", "gate is not a host address"),
            ("", "", "fd00:1::/64", "fd00:1::2", ""),
            ("", "10.1.0.1", "fd00:1::/64", "fd00:1::1", ""),
            ("10.1.0.0/24", "10.1.0.254", "fd00:1::/124", "fd00:1::9", ""),
            ("10.1.0.0/24", "", "", "fd00:1::1", "specify the IPv6 subnet"),
        ] {
            let mut spec = spec(subnet, first, subnet6);
            let checked = set_gateway(&mut spec, gateway);
            assert!(checked.is_err() || super::gateway(&spec) == gateway.parse().ok(), "{gateway}");
            let message = checked.err().map(|error| error.to_string()).unwrap_or_default();
            assert!(
                message.contains(expected) && message.is_empty() == expected.is_empty(),
                "{message}"
            );
        }
    }
}
