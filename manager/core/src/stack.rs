//! The revisions of stacks: their history, plans, drift and rollback.
//!
//! These modules may depend on [`crate::deploy`] and the layers below it, but not on
//! [`crate::access`] or [`crate::operation`].

pub mod history;
