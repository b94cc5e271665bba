//! Errors from allocating subnets and addresses.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use shoal_proto::net::dual_stack::DualStackError;

/// A subnet or gateway that cannot be assigned to a network.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubnetError {
    #[error(
        "no free subnet in {}; specify a subnet",
        .pools.each_ref().map(Ipv4Net::to_string).join(", ")
    )]
    Exhausted { pools: [Ipv4Net; 3] },
    #[error("{0:?} is not a subnet such as 10.1.0.0/24")]
    Malformed(String),
    #[error("invalid subnet {0}: expected a /30 or larger range of usable unicast addresses")]
    Unusable(Ipv4Net),
    #[error("{subnet} overlaps {other}")]
    Overlap { subnet: Ipv4Net, other: String },
    #[error("gateway {gateway:?} is not a host address in {subnet}")]
    Gateway { gateway: String, subnet: Ipv4Net },
    #[error("subnet6: {0}")]
    InvalidIpv6(#[from] DualStackError),
    #[error("subnet6: {subnet} overlaps {other}")]
    OverlapIpv6 { subnet: Ipv6Net, other: String },
    #[error("subnet6: no free subnet in the cluster's pool {pool}")]
    ExhaustedIpv6 { pool: Ipv6Net },
}

/// A failure to allocate addresses for a network, a task or a container.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AllocationError {
    #[error("network {0} does not exist")]
    UnknownNetwork(String),
    #[error("network {0} has no subnet yet")]
    NoSubnet(String),
    #[error("network {0} is being recreated")]
    Recreating(String),
    #[error("network {network}: {source}")]
    Subnet { network: String, source: SubnetError },
    #[error("network {network} is full: {subnet} has no free address")]
    Full { network: String, subnet: IpNet },
    #[error("network {network} is full: the range {range} of {subnet} has no free address")]
    RangeFull { network: String, range: String, subnet: IpNet },
    #[error("{text:?} is not an address (network {network})")]
    Malformed { network: String, text: String },
    #[error("{text:?} is not an IPv6 address (network {network})")]
    MalformedIpv6 { network: String, text: String },
    #[error("address {address}: network {network} has no IPv6")]
    NoIpv6 { network: String, address: Ipv6Addr },
    #[error("address {address} is not in network {network} ({subnet})")]
    OutsideSubnet { network: String, address: String, subnet: IpNet },
    #[error("address {address} of network {network} {source}")]
    Unavailable { network: String, address: IpAddr, source: AddressConflict },
}

/// The reason why a requested address within the subnet is unavailable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressConflict {
    #[error("is the gateway address")]
    Gateway,
    #[error("is not a host address")]
    NotHost,
    #[error("is reserved for {purpose}")]
    Reserved { purpose: String },
    #[error("is held by {holder}")]
    Held { holder: String },
    #[error("is allocated to another task")]
    Allocated,
}
