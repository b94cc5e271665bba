//! The rules for copies of volumes on which the managers and the nodes must agree.

pub mod copy_id;
pub mod node_copy;
pub mod recovery_key;

/// Returns "volume NAME" or "path PATH".
#[must_use]
pub fn describe(name: &str) -> String {
    format!("{} {name}", if name.starts_with('/') { "path" } else { "volume" })
}

impl crate::v1::StackVolume {
    /// Returns whether the entry is not a volume, but holds the backup policy of a bind mount.
    #[must_use]
    pub fn is_path(&self) -> bool {
        self.name.starts_with('/')
    }
}
