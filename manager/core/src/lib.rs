//! The cluster's core logic: the store and the control loops that operate on it.
//!
//! This crate is pure: it uses no clocks, sockets, files or randomness, and never blocks. Time and
//! random bits are passed in, and changes are returned. The loops never call each other; they
//! communicate through the store ([`control_loops`] runs them in sequence over a shared view).
//!
//! The modules form layers without an import cycle, which `scripts/layers.py` lists and enforces
//! (docs/internals/code-map.md#layers).

pub mod access;
pub mod alert;
pub mod allocator;
pub mod backup;
pub mod backup_policy;
pub mod clock_random;
pub mod conflict;
pub mod consequence;
pub mod control_loops;
pub mod deploy;
pub mod dispatch;
pub mod git_source;
pub mod image;
pub mod ingress;
pub mod mirror;
pub mod network;
pub mod node;
pub mod operation;
pub mod orchestrator;
pub mod restore;
pub mod rules;
pub mod scheduler;
pub mod secrets_configs;
pub mod stack;
pub mod standalone_container;
pub mod store;
pub mod view;
pub mod volume;
pub mod volume_operation;
pub mod watch;

#[cfg(test)]
mod testing;
