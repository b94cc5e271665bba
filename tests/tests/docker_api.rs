//! The Docker Engine API, tested with real Docker clients.

mod build_inputs;
mod buildkit;
mod builds;
mod containers;
mod current_clients;
mod images;
mod network_options;
mod networks;
mod python;
mod recreate;
mod scripts;
mod socket_mount;
pub(crate) mod stack_containers;
mod streams;
mod swarm;
