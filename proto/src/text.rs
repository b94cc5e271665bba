//! Source diagnostics, "did you mean" suggestions, the names of secrets and wildcard patterns.
//!
//! Independent of the API messages.

pub mod diagnostic;
pub mod dockerfile_snippet;
pub mod secret;
pub mod suggest;
pub mod wildcard;
