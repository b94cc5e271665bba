//! The cluster's core logic: the store and the control loops that operate on it.
//!
//! This crate is pure: it uses no clocks, sockets, files or randomness, and never blocks. Time and
//! random bits are passed in, and changes are returned. The loops never call each other; they
//! communicate through the store ([`control_loops`] runs them in sequence over a shared view).
//!
//! The modules form five layers, store < rules < loops < operations < access, and no import cycle.
//! `scripts/layers.py` lists and enforces them.

pub mod access;
pub mod alert;
pub mod allocator;
pub mod clock_random;
mod colocation;
pub mod control_loops;
pub mod cron_schedule;
pub mod cutover;
pub mod deploy;
pub mod dispatch;
pub mod edge;
pub mod encryption;
pub mod floating_address;
pub mod git_source;
pub mod host_features;
pub mod host_firewall;
pub mod image;
mod image_policy;
pub mod image_update;
pub mod ingress;
pub mod lookup;
pub mod mirror;
mod name;
pub mod network;
mod network_change;
pub mod network_path;
pub mod node;
pub mod node_shutdown;
pub mod orchestrator;
mod payload_version;
pub mod placement;
pub mod raft_membership;
pub mod recovery;
pub mod restore_point;
pub mod revision;
pub mod scheduler;
pub mod secrets_configs;
pub mod settings;
pub mod stack_clone;
pub mod stack_history;
pub mod stack_restore;
pub mod stack_rollout;
pub mod standalone_container;
pub mod store;
mod text;
pub mod upgrade;
pub mod view;
pub mod volume;
pub mod volume_operation;
pub mod watch;

#[cfg(test)]
mod testing;
