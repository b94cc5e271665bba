//! Network settings shared by the CLI, managers and agents: addresses, ports, MTU and DNS.
//!
//! Performs no I/O. May depend on the API messages, `units` and `text`.

pub mod dual_stack;
pub mod interface;
pub mod ip_range;
pub mod lan;
pub mod mac;
pub mod mtu;
pub mod port;
pub mod resolver;
pub mod static_ip;
