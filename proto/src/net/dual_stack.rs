//! Networks that have IPv6 beside IPv4: nothing more is given out. Each address has a second one that
//! is as far from the start of the IPv6 range as it is from the start of the IPv4 range, so that both
//! belong to one holder.

mod address_pairs;

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};

pub use address_pairs::{Pairs, pair};

use crate::net::ip_range;
use crate::v1::{AddressPair, NetworkSpec};

/// The longest prefix of an IPv6 range beside an IPv4 range that the cluster chooses: that has far fewer addresses.
const LONGEST_PREFIX: u8 = 112;
/// Ranges whose addresses are not for interfaces, or mean something on one link or host alone
/// (RFC 4291, section 2.4).
const SPECIAL: [(Ipv6Net, &str); 4] = [
    (Ipv6Net::new_assert(Ipv6Addr::LOCALHOST, 128), "the loopback address"),
    (Ipv6Net::new_assert(Ipv6Addr::new(0, 0, 0, 0, 0, 0xffff, 0, 0), 96), "IPv4-mapped addresses"),
    (Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10), "link-local addresses"),
    (Ipv6Net::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8), "multicast addresses"),
];

/// What an IPv6 range or address that is asked for breaks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DualStackError {
    /// The network is to have none.
    #[error("{text} has no effect without enable_ipv6")]
    Disabled {
        /// The range as given.
        text: String,
    },
    /// No range.
    #[error("{text:?} is not an IPv6 subnet such as fd00:1::/64")]
    Subnet {
        /// As given.
        text: String,
    },
    /// Too few addresses for anybody.
    #[error("{subnet} is too narrow: want /112 or wider")]
    Narrow {
        /// The range.
        subnet: Ipv6Net,
    },
    /// Some addresses of the IPv4 range would have no second one.
    #[error("{subnet} has fewer addresses than {first}: want /{longest} or wider")]
    Few {
        /// The range.
        subnet: Ipv6Net,
        /// The IPv4 range.
        first: Ipv4Net,
        /// Prefix length that just does.
        longest: u8,
    },
    /// Addresses that containers can't have.
    #[error("{subnet} has {what} in it ({range}), which containers can't have")]
    Special {
        /// The range.
        subnet: Ipv6Net,
        /// What those addresses are.
        what: &'static str,
        /// Their range.
        range: Ipv6Net,
    },
    /// A gateway without the range that it is in.
    #[error("{gateway} has no subnet; give the IPv6 subnet that it is in")]
    NoSubnet {
        /// As given.
        gateway: String,
    },
    /// The IPv4 gateway's place in its range is not known.
    #[error(
        "{gateway} goes with the IPv4 gateway by its place in the IPv4 subnet: give that subnet too, or \
         leave the IPv6 gateway out"
    )]
    NoFirst {
        /// As given.
        gateway: String,
    },
    /// Another gateway than the first address, of a range that the cluster chooses.
    #[error("{gateway} does not go with the IPv4 gateway; {expected} does; leave it out")]
    Gateway {
        /// As given.
        gateway: String,
        /// The one that follows.
        expected: Ipv6Addr,
    },
    /// Two addresses that can't go together.
    #[error("{address} and {address6} can't go together: {rule}")]
    Pair {
        /// The IPv4 address as given.
        address: String,
        /// The IPv6 address as given.
        address6: String,
        /// Why not.
        rule: String,
    },
}

/// The IPv6 address at the same place as one of the network's IPv4 addresses; [`Pairs`] may have another. None for one that is not in
/// the subnet, or that the IPv6 range is too narrow for.
#[must_use]
pub fn second(subnet: Ipv4Net, subnet6: Ipv6Net, address: Ipv4Addr) -> Option<Ipv6Addr> {
    if !subnet.contains(&address) {
        return None;
    }
    let offset = u32::from(address) - u32::from(subnet.network());
    let second = u128::from(subnet6.network()).checked_add(offset.into())?;
    Some(Ipv6Addr::from(second)).filter(|second| subnet6.contains(second))
}

/// The IPv4 address at the same place as an IPv6 one: the inverse of [`second`].
#[must_use]
pub fn first(subnet: Ipv4Net, subnet6: Ipv6Net, address: Ipv6Addr) -> Option<Ipv4Addr> {
    if !subnet6.contains(&address) {
        return None;
    }
    let offset = u128::from(address) - u128::from(subnet6.network());
    let first = u32::from(subnet.network()).checked_add(u32::try_from(offset).ok()?)?;
    Some(Ipv4Addr::from(first)).filter(|first| subnet.contains(first))
}

/// The IPv6 range that a network asks for, without host bits; none when it has none, or leaves it to
/// the cluster.
///
/// # Errors
/// It is no range that a network can have, whatever the others have.
pub fn asked(spec: &NetworkSpec) -> Result<Option<Ipv6Net>, DualStackError> {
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
    if let Some((range, what)) = SPECIAL.into_iter().find(|(range, _)| overlaps(range)) {
        return Err(DualStackError::Special { subnet, what, range });
    }
    match spec.subnet.parse::<Ipv4Net>() {
        Ok(first) if subnet.prefix_len() > 96 + first.prefix_len() => {
            Err(DualStackError::Few { subnet, first, longest: 96 + first.prefix_len() })
        }
        Err(_) if subnet.prefix_len() > LONGEST_PREFIX => Err(DualStackError::Narrow { subnet }),
        _ => Ok(Some(subnet)),
    }
}

/// What a network has to know to have an IPv6 gateway, for which its spec has no place: the address that goes
/// with the IPv4 gateway is it.
///
/// # Errors
/// It is no address that the network can have, or the IPv4 gateway is not known.
pub fn gateway_pair(
    spec: &NetworkSpec,
    gateway: &str,
) -> Result<Option<AddressPair>, DualStackError> {
    let text = || gateway.to_owned();
    let Some(subnet6) = asked(spec)? else {
        return Err(DualStackError::NoSubnet { gateway: text() });
    };
    match spec.subnet.parse::<Ipv4Net>() {
        Ok(subnet) => {
            let first = ip_range::gateway(spec, subnet);
            let first = first.ok_or_else(|| DualStackError::NoFirst { gateway: text() })?;
            let follows = second(subnet, subnet6, first).map(|follows| follows.to_string());
            let asked = gateway.parse().map(|asked: Ipv6Addr| asked.to_string());
            let address6 = asked.unwrap_or_else(|_| text());
            let pair = AddressPair { address: first.to_string(), address6 };
            if follows.as_ref() == Some(&pair.address6) {
                return Ok(None);
            }
            let alone = NetworkSpec { pairs: vec![pair.clone()], ..spec.clone() };
            Pairs::of(&alone).map(|_| Some(pair))
        }
        // Of a range that the cluster chooses it is the first.
        Err(_) if spec.gateway.is_empty() => match first_host(subnet6) {
            expected if gateway.parse() == Ok(expected) => Ok(None),
            expected => Err(DualStackError::Gateway { gateway: text(), expected }),
        },
        Err(_) => Err(DualStackError::NoFirst { gateway: text() }),
    }
}

/// The gateway's IPv6 address, as far as the spec tells it.
pub(crate) fn gateway(spec: &NetworkSpec) -> Option<Ipv6Addr> {
    let subnet6 = asked(spec).ok()??;
    match spec.subnet.parse::<Ipv4Net>() {
        Ok(subnet) => {
            Pairs::of(spec).ok()?.second(subnet, subnet6, ip_range::gateway(spec, subnet)?)
        }
        Err(_) => spec.gateway.is_empty().then(|| first_host(subnet6)),
    }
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
    fn each_address_has_one_second_address_and_leads_back_from_it() {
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
                let second = second(subnet, subnet6, address).unwrap();
                assert!(subnet6.contains(&second), "{address} {second}");
                assert_eq!(first(subnet, subnet6, second), Some(address));
            }
        }
        let (subnet, subnet6) =
            ("10.1.0.0/24".parse().unwrap(), "fd00:1::/64".parse::<Ipv6Net>().unwrap());
        let at = |text: &str| second(subnet, subnet6, text.parse().unwrap());
        assert_eq!(at("10.1.0.9"), "fd00:1::9".parse().ok());
        assert_eq!(at("10.1.0.16"), "fd00:1::10".parse().ok(), "by its number, not its digits");
        assert_eq!(at("10.1.1.0"), None);
        let back = |text: &str| first(subnet, subnet6, text.parse().unwrap());
        assert_eq!(back("fd00:1::ff"), "10.1.0.255".parse().ok());
        assert_eq!(back("fd00:1::100"), None, "the IPv4 range is over");
        assert_eq!(back("fd00:1::1:0:0"), None);
        assert_eq!(back("fd00:2::1"), None);
    }

    #[test]
    fn a_range_that_containers_can_not_have_is_refused_with_the_rule() {
        for (subnet, subnet6, words) in [
            ("", "fd00:1::/64", ""),
            ("", "2001:db8:1::/112", ""),
            ("10.0.0.0/8", "fd00:1::/104", ""),
            ("10.42.42.0/24", "fd00:42::/120", ""),
            ("", "10.1.0.0/24", "\"10.1.0.0/24\" is not an IPv6 subnet"),
            ("", "fd00:1::", "is not an IPv6 subnet"),
            ("", "fd00:1::/113", "fd00:1::/113 is too narrow: want /112 or wider"),
            ("10.0.0.0/8", "fd00:1::/105", "fewer addresses than 10.0.0.0/8: want /104 or wider"),
            ("", "ff05::/64", "multicast addresses"),
            ("", "fe80::/64", "link-local addresses"),
            ("", "::1/128", "the loopback address"),
            ("", "::/64", "the loopback address"),
            ("", "::/0", "the loopback address"),
            ("", "::ffff:10.0.0.0/112", "IPv4-mapped addresses"),
        ] {
            let said = asked(&spec(subnet, "", subnet6)).err().map(|error| error.to_string());
            let said = said.unwrap_or_default();
            assert!(
                said.contains(words) && said.is_empty() == words.is_empty(),
                "{subnet6}: {said}"
            );
        }
        let off = NetworkSpec { enable_ipv6: false, ..spec("", "", "fd00:1::/64") };
        let said = asked(&off).unwrap_err().to_string();
        assert_eq!(said, "fd00:1::/64 has no effect without enable_ipv6");
        let host_bits = asked(&spec("", "", "fd00:1::7/64")).unwrap();
        assert_eq!(host_bits, "fd00:1::/64".parse().ok());
        assert_eq!(asked(&spec("", "", "")), Ok(None), "it is left to the cluster");
    }

    #[test]
    fn a_gateway_goes_with_the_ipv4_one() {
        for (subnet, first, subnet6, gateway, words) in [
            ("10.1.0.0/24", "", "fd00:1::/64", "fd00:1::1", ""),
            ("10.1.0.0/24", "10.1.0.254", "fd00:1::/64", "fd00:1:0::fe", ""),
            ("", "", "fd00:1::/64", "fd00:1::1", ""),
            ("10.1.0.0/24", "", "fd00:1::/64", "fd00:2::1", "fd00:2::1 is no host's"),
            ("10.1.0.0/24", "", "fd00:1::/64", "gate", "gate is no host's"),
            ("", "", "fd00:1::/64", "fd00:1::2", "fd00:1::1 does"),
            ("", "10.1.0.1", "fd00:1::/64", "fd00:1::1", "give that subnet too"),
            ("10.1.0.0/24", "", "", "fd00:1::1", "give the IPv6 subnet"),
        ] {
            let checked = gateway_pair(&spec(subnet, first, subnet6), gateway);
            assert_ne!(checked.as_ref().ok().map(Option::is_some), Some(true), "{gateway}");
            let said = checked.err().map(|error| error.to_string()).unwrap_or_default();
            assert!(said.contains(words) && said.is_empty() == words.is_empty(), "{said}");
        }
    }
}
