//! The revisions of stacks: their commit, history, plans, drift and rollback.
//!
//! These modules may depend on [`crate::deploy`] and the layers below it, but not on
//! [`crate::access`] or [`crate::operation`].

pub mod built_images;
mod commit;
pub mod history;
pub mod rollout;

pub use commit::{Action, Commit, commit};
