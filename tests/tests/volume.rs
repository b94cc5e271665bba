//! Volumes and bind mounts. A task never starts on empty, stale or another slot's data unless the
//! operator asked for it.

mod bind_mounts;
mod clones;
mod host_data;
mod lifecycle;
mod local;
mod move_faults;
mod moves;
mod network_volumes;
mod node_loss;
pub(crate) mod project;
mod replicas;
mod stack_data;
mod undeclared;
mod undeclared_run;
mod writers;
