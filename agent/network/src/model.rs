//! The desired state of a node's network, and the names and values derived from it.
//!
//! Performs no I/O and depends on no other module of this crate.

pub(crate) mod desired;
pub(crate) mod firewall;
pub(crate) mod marks;
pub(crate) mod masquerade;
pub(crate) mod name;
pub(crate) mod session_affinity;

/// The port on the gateway addresses; away from 53, which belongs to the host. Below 1024: a login that has the same number at
/// any other address can send from the gateway's (`IP_PKTINFO`), and would answer in the node's name.
pub(crate) const DNS_PORT: u16 = 453;
