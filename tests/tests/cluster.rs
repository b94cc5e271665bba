//! Nodes and managers: joining, failover and draining, and the simulation of the control plane.

mod addresses;
pub(crate) mod managers;
mod nodes;
mod remote_names;
pub(crate) mod simulation;
mod single_node;
