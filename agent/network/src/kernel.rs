//! Access to the kernel's network state: netlink, conntrack, sysctls, BPF and helper commands.
//!
//! May depend on `model` and `error`.

pub(crate) mod bpf;
pub(crate) mod conntrack;
pub(crate) mod drivers;
pub(crate) mod ebpf;
pub(crate) mod link;
pub(crate) mod namespace;
pub(crate) mod neighbors;
pub(crate) mod netlink;
pub(crate) mod own_addresses;
pub(crate) mod port_owner;
pub(crate) mod route_events;
pub(crate) mod rtnl;
pub(crate) mod subprocess;
pub(crate) mod sysctl;
pub(crate) mod sysctl_config;
pub(crate) mod tc;
