//! Rollouts and clones of stacks, and the listing and cancellation of operations of every kind.
//!
//! This is the top layer. An operation may act on behalf of a user, so it may depend on
//! [`crate::access`] and on every layer below it. No other module of this crate depends on it.

pub mod canary;
pub mod control;
pub mod stack_clone;
pub mod stack_rollout;
