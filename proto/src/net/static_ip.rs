//! Validates a container's static IP address against the network spec. The managers separately
//! check whether the address is in use.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};

use crate::net::{dual_stack, ip_range};
use crate::v1::NetworkSpec;

/// The reason why an address cannot be assigned to a container.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HostAddressError {
    /// The address is outside the subnet.
    #[error("{address} is not in {subnet}")]
    Outside {
        /// The requested address.
        address: IpAddr,
        /// The network's subnet.
        subnet: IpNet,
    },
    /// The address is a network, broadcast or anycast address.
    #[error("{address} is not a host address: it is {what}")]
    NoHost {
        /// The requested address.
        address: IpAddr,
        /// Description of the address's special purpose.
        what: &'static str,
    },
    /// The address is the network's gateway.
    #[error(
        "{address} is the gateway address; choose another address or change the network's gateway"
    )]
    Gateway {
        /// The requested address.
        address: IpAddr,
    },
    /// The address is reserved in `aux_addresses`.
    #[error("{address} is reserved for {name} (aux_addresses)")]
    Reserved {
        /// The requested address.
        address: IpAddr,
        /// Name of the reservation.
        name: String,
    },
    /// An IPv6 address was requested on a network without IPv6.
    #[error("{address} needs enable_ipv6: true on the network")]
    Disabled {
        /// The requested address.
        address: IpAddr,
    },
}

/// Checks that `address` can be assigned to a container on the network.
///
/// # Errors
///
/// Returns an error if the address is outside the network's subnets, is not a host address, or is
/// the gateway or a reserved address.
pub fn check(spec: &NetworkSpec, address: IpAddr) -> Result<(), HostAddressError> {
    let (subnet, special, gateway) = match address {
        IpAddr::V4(_) => {
            let Ok(subnet) = spec.subnet.parse::<Ipv4Net>() else { return Ok(()) };
            let special = vec![
                (IpAddr::V4(subnet.network()), "the network address"),
                (IpAddr::V4(subnet.broadcast()), "the broadcast address"),
            ];
            (IpNet::V4(subnet), special, ip_range::gateway(spec, subnet).map(IpAddr::V4))
        }
        IpAddr::V6(_) if !spec.enable_ipv6 => return Err(HostAddressError::Disabled { address }),
        IpAddr::V6(_) => {
            // An invalid subnet is reported by network validation.
            let Ok(Some(subnet)) = dual_stack::requested_subnet(spec) else { return Ok(()) };
            // RFC 4291, section 2.6.1.
            let special = vec![(IpAddr::V6(subnet.network()), "the subnet-router anycast address")];
            (IpNet::V6(subnet), special, dual_stack::gateway(spec).map(IpAddr::V6))
        }
    };
    if !subnet.contains(&address) {
        return Err(HostAddressError::Outside { address, subnet: subnet.trunc() });
    }
    if let Some((_, what)) = special.into_iter().find(|(own, _)| *own == address) {
        return Err(HostAddressError::NoHost { address, what });
    }
    if gateway == Some(address) {
        return Err(HostAddressError::Gateway { address });
    }
    let reserved = spec
        .aux_addresses
        .iter()
        .chain(&spec.aux_addresses6)
        .filter(|(_, text)| text.parse() == Ok(address));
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
    fn rejects_unassignable_addresses() {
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
        for (spec, address, expected) in [
            (&spec, "10.5.0.2", ""),
            (&spec, "10.5.0.1", "10.5.0.1 is the gateway address"),
            (&other, "10.5.0.1", ""),
            (&other, "10.5.0.254", "is the gateway address"),
            (&spec, "10.5.0.0", "is not a host address: it is the network address"),
            (&spec, "10.5.0.255", "is not a host address"),
            (&spec, "10.5.1.2", "10.5.1.2 is not in 10.5.0.0/24"),
            (&spec, "10.5.0.9", "is reserved for router"),
            (&spec, "fd00:5::2", ""),
            (&spec, "fd00:5::1", "fd00:5::1 is the gateway address"),
            (&other, "fd00:5::1", ""),
            (&other, "fd00:5::fe", "is the gateway address"),
            (&moved, "fd00:5::1", ""),
            (&moved, "fd00:5::99", "is the gateway address"),
            (&only6, "fd00:5::1", "is the gateway address"),
            (&only6, "10.5.0.1", ""),
            (&spec, "fd00:5::", "is not a host address: it is the subnet-router anycast address"),
            (&spec, "fd00:6::2", "fd00:6::2 is not in fd00:5::/64"),
            (&only4, "fd00:5::2", "needs enable_ipv6"),
        ] {
            let message =
                check(spec, address.parse().unwrap()).err().map(|error| error.to_string());
            let message = message.unwrap_or_default();
            let is_right = message.contains(expected) && message.is_empty() == expected.is_empty();
            assert!(is_right, "{address}: {message}");
        }
    }
}
