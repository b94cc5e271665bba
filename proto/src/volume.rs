//! The rules for copies of volumes on which the managers and the nodes must agree.

pub mod copy_id;
pub mod node_copy;

/// Returns "volume NAME" or "path PATH".
#[must_use]
pub fn describe(name: &str) -> String {
    format!("{} {name}", if name.starts_with('/') { "path" } else { "volume" })
}
