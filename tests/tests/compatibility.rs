//! Files and commands that work with Docker Compose give the same results here.

mod addresses;
mod layer2;
mod mounts;
pub(crate) mod names;
mod port_ranges;
mod semantics;
