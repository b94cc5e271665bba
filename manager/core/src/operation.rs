//! Procedures that change whole stacks or the cluster: rollouts, restores, clones, Git syncs, image
//! updates and recovery.
//!
//! This is the top layer. An operation may act on behalf of a user, so it may depend on
//! [`crate::access`] and on every layer below it. No other module of this crate depends on it.

pub mod admission;
pub mod control;
#[cfg(test)]
mod design_page_tests;
pub mod git_source;
pub mod image_update;
#[cfg(test)]
mod pair_tests;
pub mod recovery;
pub mod restore_point;
pub mod stack_clone;
pub mod stack_restore;
pub mod stack_rollout;
