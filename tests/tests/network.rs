//! Container networking on one host and across nodes: DNS, published ports and firewalls.

mod cloud_metadata;
pub(crate) mod dual_stack;
pub(crate) mod encryption;
pub(crate) mod host_firewalls;
pub(crate) mod local_network;
pub(crate) mod overlay;
pub(crate) mod path_check;
pub(crate) mod port_holders;
pub(crate) mod proxy;
pub(crate) mod routing_mesh;
