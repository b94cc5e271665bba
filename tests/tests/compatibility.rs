//! Files and commands that work with Docker Compose give the same results here.

mod addresses;
mod mounts;
mod semantics;
