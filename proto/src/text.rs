//! Source diagnostics, "did you mean" suggestions, the names of secrets and wildcard patterns.
//!
//! Independent of the API messages.

pub mod diagnostic;
pub mod dockerfile_snippet;
pub mod secret;
pub mod suggest;
pub mod wildcard;

/// Formats bytes as lowercase hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
