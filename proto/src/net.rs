//! Network settings shared by the CLI, managers and agents: addresses, ports, MTU and DNS.
//!
//! Performs no I/O. May depend on the API messages, `units` and `text`.

pub mod bridge;
pub mod cloud_metadata;
pub mod dual_stack;
pub mod encryption;
pub mod firewall;
pub mod interface;
pub mod ip_range;
pub mod lan;
pub mod mac;
pub mod mtu;
mod network;
pub mod port;
pub mod resolver;
pub mod static_ip;

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// Subnet of the nodes' addresses inside the overlay. Networks cannot use link-local subnets, and
/// this part of the range avoids the addresses of cloud services.
pub const NODE_SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 192, 0), 19);

/// UDP port of the WireGuard tunnel between nodes.
pub const WIREGUARD_PORT: u16 = 2378;

/// Returns the value of a network driver option if it is Swarm's `encrypted` option.
#[must_use]
pub fn encrypted_option(name: &str, value: &str) -> Option<bool> {
    (name == "encrypted").then_some(!matches!(value, "false" | "0"))
}
