//! The desired state of a node's network, and the names and values derived from it.
//!
//! Performs no I/O and depends on no other module of this crate.

pub(crate) mod collections;
pub(crate) mod conntrack_marks;
pub(crate) mod desired;
pub(crate) mod effective;
pub(crate) mod encryption;
pub(crate) mod firewall;
pub(crate) mod lan;
pub(crate) mod masquerade;
pub(crate) mod name;
pub(crate) mod port_holders;
pub(crate) mod port_index;
pub(crate) mod port_range;
pub(crate) mod relay;
pub(crate) mod session_affinity;
pub(crate) mod switch_port;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod traffic;

/// DNS listening port on the gateway addresses. Port 53 is left to the host. The port must be
/// privileged: a local user who binds it on any other address could spoof responses from the
/// gateway address (`IP_PKTINFO`).
pub(crate) const DNS_PORT: u16 = 453;

/// Address of Docker's embedded DNS server, which configuration files often hard-code.
pub(crate) const DOCKER_RESOLVER: std::net::Ipv4Addr = std::net::Ipv4Addr::new(127, 0, 0, 11);
