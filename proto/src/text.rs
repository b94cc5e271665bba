//! Source diagnostics, "did you mean" suggestions and wildcard patterns.
//!
//! Independent of the API messages.

pub mod diagnostic;
pub mod dockerfile_snippet;
pub mod suggest;
pub mod wildcard;
