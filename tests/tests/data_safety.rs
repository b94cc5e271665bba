//! A task never starts on empty, stale or another slot's data unless the operator asked for it.

pub(crate) mod backup_runs;
pub(crate) mod backups;
mod bind_mounts;
mod capture;
mod clones;
pub(crate) mod dumps;
mod host_data;
mod lifecycle;
pub(crate) mod moves;
mod node_loss;
pub(crate) mod project;
mod recovery;
mod replicas;
mod snapshots;
