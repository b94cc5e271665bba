//! The desired state of a node's network, and the names and values derived from it.
//!
//! Performs no I/O and depends on no other module of this crate.

pub(crate) mod desired;
pub(crate) mod firewall;
pub(crate) mod marks;
pub(crate) mod masquerade;
pub(crate) mod name;
pub(crate) mod session_affinity;
