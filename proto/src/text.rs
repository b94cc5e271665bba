//! Building blocks for error messages: source diagnostics and "did you mean" suggestions.
//!
//! Independent of the API messages.

pub mod diagnostic;
pub mod dockerfile_snippet;
pub mod suggest;
