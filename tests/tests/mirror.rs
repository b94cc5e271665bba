//! Mirrored volumes.

mod drbd;
mod simulation;
mod single_node;
