//! Mirrored volumes.

mod drbd;
mod exhaustive;
mod simulation;
mod single_node;
