//! Container networking on one host and across nodes: DNS, published ports and firewalls.

mod booted_hosts;
mod clone_outbound;
mod closed_ports;
mod cloud_metadata;
mod dual_stack;
mod encryption;
mod encryption_default;
mod encryption_faults;
mod gateways;
mod host_firewalls;
mod layer2;
mod local_network;
mod names;
mod overlay;
pub(crate) mod path_check;
mod port_holders;
mod port_ranges;
mod proxy;
mod routing_mesh;
mod service_discovery;
