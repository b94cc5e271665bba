//! The cluster's core logic: the store and the control loops that operate on it.
//!
//! This crate is pure: it uses no clocks, sockets, files or randomness, and never blocks. Time and
//! random bits are passed in, and changes are returned. The loops never call each other; they
//! communicate through the store ([`control`] runs them in sequence over a shared view).

pub mod allocator;
mod colocation;
pub mod container;
pub mod context;
pub mod control;
pub mod cron_schedule;
pub mod deploy;
pub mod dispatch;
pub mod image;
pub mod lookup;
mod name;
pub mod network;
pub mod node;
pub mod orchestrator;
pub mod payload;
pub mod placement;
pub mod raft_membership;
pub mod revision;
pub mod scheduler;
pub mod settings;
pub mod store;

#[cfg(test)]
mod testing;
