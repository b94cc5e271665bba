//! Which addresses of a network a container may ask for, as far as the network's spec tells. The managers know who
//! else has them.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

use crate::net::{dual_stack, ip_range};
use crate::v1::NetworkSpec;

/// Why no container can have an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostAddressError {
    /// Elsewhere.
    #[error("{address} is not in {subnet}")]
    Outside {
        /// As asked for.
        address: IpAddr,
        /// The network's.
        subnet: IpNet,
    },
    /// One that means several hosts.
    #[error("{address} is no host's: it means {what}")]
    NoHost {
        /// As asked for.
        address: IpAddr,
        /// What it means.
        what: &'static str,
    },
    /// The nodes have it.
    #[error("{address} is the gateway's; take another, or give the network another gateway")]
    Gateway {
        /// As asked for.
        address: IpAddr,
    },
    /// It is kept free.
    #[error("{address} is kept free for {name} (aux_addresses)")]
    Reserved {
        /// As asked for.
        address: IpAddr,
        /// What it is kept for.
        name: String,
    },
    /// An IPv6 address of a network without.
    #[error("{address} needs enable_ipv6: true at the network")]
    Disabled {
        /// As asked for.
        address: IpAddr,
    },
}

/// Looks whether a container of the network can have the address.
///
/// # Errors
/// Whoever has it, it can't.
pub fn check(spec: &NetworkSpec, address: IpAddr) -> Result<(), HostAddressError> {
    let (subnet, meanings, gateway) = match address {
        IpAddr::V4(_) => {
            let Ok(subnet) = spec.subnet.parse::<Ipv4Net>() else { return Ok(()) };
            let meanings = vec![
                (IpAddr::V4(subnet.network()), "the network"),
                (IpAddr::V4(subnet.broadcast()), "all hosts"),
            ];
            (IpNet::V4(subnet), meanings, ip_range::gateway(spec, subnet).map(IpAddr::V4))
        }
        IpAddr::V6(_) if !spec.enable_ipv6 => return Err(HostAddressError::Disabled { address }),
        IpAddr::V6(_) => {
            // What is wrong with the range itself is for others to say.
            let Ok(Some(subnet)) = dual_stack::asked(spec) else { return Ok(()) };
            // RFC 4291, section 2.6.1.
            let meanings = vec![(IpAddr::V6(subnet.network()), "any router")];
            (IpNet::V6(subnet), meanings, dual_stack::gateway(spec).map(IpAddr::V6))
        }
    };
    if !subnet.contains(&address) {
        return Err(HostAddressError::Outside { address, subnet: subnet.trunc() });
    }
    if let Some((_, what)) = meanings.into_iter().find(|(own, _)| *own == address) {
        return Err(HostAddressError::NoHost { address, what });
    }
    if gateway == Some(address) {
        return Err(HostAddressError::Gateway { address });
    }
    let reserved = spec.aux_addresses.iter().filter(|(_, text)| text.parse() == Ok(address));
    match reserved.map(|(name, _)| name).min() {
        Some(name) => Err(HostAddressError::Reserved { address, name: name.clone() }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::AddressPair;

    #[test]
    fn an_address_that_no_container_can_have_is_refused_with_the_reason() {
        let aux_addresses = [("router".to_owned(), "10.5.0.9".to_owned())].into();
        let spec = NetworkSpec {
            subnet: "10.5.0.0/24".to_owned(),
            enable_ipv6: true,
            subnet6: "fd00:5::/64".to_owned(),
            aux_addresses,
            ..NetworkSpec::default()
        };
        let other = NetworkSpec { gateway: "10.5.0.254".to_owned(), ..spec.clone() };
        let pair =
            AddressPair { address: "10.5.0.1".to_owned(), address6: "fd00:5::99".to_owned() };
        let moved = NetworkSpec { pairs: vec![pair], ..spec.clone() };
        let only6 = NetworkSpec { subnet: String::new(), ..spec.clone() };
        let only4 = NetworkSpec { enable_ipv6: false, subnet6: String::new(), ..spec.clone() };
        for (spec, address, words) in [
            (&spec, "10.5.0.2", ""),
            (&spec, "10.5.0.1", "10.5.0.1 is the gateway's"),
            (&other, "10.5.0.1", ""),
            (&other, "10.5.0.254", "is the gateway's"),
            (&spec, "10.5.0.0", "is no host's: it means the network"),
            (&spec, "10.5.0.255", "is no host's"),
            (&spec, "10.5.1.2", "10.5.1.2 is not in 10.5.0.0/24"),
            (&spec, "10.5.0.9", "is kept free for router"),
            (&spec, "fd00:5::2", ""),
            (&spec, "fd00:5::1", "fd00:5::1 is the gateway's"),
            (&other, "fd00:5::1", ""),
            (&other, "fd00:5::fe", "is the gateway's"),
            (&moved, "fd00:5::1", ""),
            (&moved, "fd00:5::99", "is the gateway's"),
            (&only6, "fd00:5::1", "is the gateway's"),
            (&only6, "10.5.0.1", ""),
            (&spec, "fd00:5::", "is no host's: it means any router"),
            (&spec, "fd00:6::2", "fd00:6::2 is not in fd00:5::/64"),
            (&only4, "fd00:5::2", "needs enable_ipv6"),
        ] {
            let said = check(spec, address.parse().unwrap()).err().map(|error| error.to_string());
            let said = said.unwrap_or_default();
            let is_right = said.contains(words) && said.is_empty() == words.is_empty();
            assert!(is_right, "{address}: {said}");
        }
    }
}
