//! The Docker Engine API, tested with real Docker clients.

pub(crate) mod build_inputs;
mod buildkit;
pub(crate) mod builds;
pub(crate) mod containers;
pub(crate) mod images;
mod network_options;
mod networks;
mod python;
mod recreate;
mod scripts;
mod socket_mount;
pub(crate) mod stack_containers;
mod streams;
pub(crate) mod swarm;
