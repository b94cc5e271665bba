//! Evaluates a Dockerfile: schedules its stages and executes their instructions in order.
//!
//! May depend on every other part of `build`.

pub(super) mod builtin_args;
pub(super) mod solver;
pub(super) mod stage;
pub(super) mod stage_rootfs;
