//! Derives the state of the node's network and HTTP ingress from its assignments.
//!
//! [`network_state`] tracks what a change affects. The other modules convert single objects.

mod desired_network;
mod encryption;
mod http_ingress;
mod network_state;
mod outbound;
mod stable_address;

pub(crate) use desired_network::mtu;
pub(super) use desired_network::{configured_mtu, network, port_holder};
pub(super) use network_state::NetworkState;

#[cfg(test)]
mod tests;
