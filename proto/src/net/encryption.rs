//! Interprets the encryption state that nodes report.

use crate::v1::{EncryptionMode, NodeStatus};

/// Maximum number of outstanding handshakes in a node's report.
pub const MAX_UNVERIFIED_PEERS: usize = 8;

impl NodeStatus {
    /// Returns why the node cannot encrypt although the cluster requires it.
    #[must_use]
    pub fn encryption_error(&self) -> Option<&str> {
        let report =
            self.encryption.as_ref().filter(|report| report.mode() == EncryptionMode::On)?;
        Some(report.error.as_str()).filter(|error| !error.is_empty())
    }
}
