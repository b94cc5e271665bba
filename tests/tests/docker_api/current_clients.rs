//! Current releases of third-party clients, which `make acceptance` installs.

mod ansible;
mod build_inputs;
mod builds;
mod compose;
mod swarm;
