//! The source address that tasks see for remote clients of the proxy.
//!
//! Applications trust the gateway, the node and private ranges as neighbors, so a remote client must
//! not arrive from one of them. The firewall translates the proxy's source to an address that no
//! host has. Other nodes treat it as any external client, and reply through this node.

use std::net::Ipv4Addr;

/// The IPv4 dummy address (RFC 7600, section 4.8).
pub(crate) const SOURCE: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// The TTL by which the firewall recognizes these connections. The proxy lacks the privilege to set
/// a mark.
pub(crate) const TTL: u32 = 99;
