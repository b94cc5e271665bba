//! The copies of project paths that tasks get from a payload.

use prost::Message;

use crate::v1::{ContainerSpec, FileTree, PayloadKind, PayloadReference};

/// Maximum size in bytes of a file tree that is copied to the nodes. It is slightly below the
/// managers' payload limit.
pub const MAX_TREE_SIZE: usize = 1000 * 1024;
/// Upper bound in bytes on the encoded metadata of an entry in such a tree, excluding its path.
pub const TREE_ENTRY_OVERHEAD: usize = 48;

/// Starts the name of a payload with newer files for a copy. Other project files are named by digest.
const UPDATE_PREFIX: &str = "update:";

/// Identifies the copies that a payload with newer files is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UpdateName<'a> {
    /// The ID of the service.
    pub service: &'a str,
    /// The ID of the payload that the service's spec names.
    pub deployed: &'a str,
    /// The mount target.
    pub target: &'a str,
}

impl<'a> UpdateName<'a> {
    /// Returns the name for the copy `used` of the service with the ID `service`.
    #[must_use]
    pub fn of(service: &'a str, used: &'a PayloadReference) -> Self {
        Self { service, deployed: &used.payload_id, target: &used.target }
    }

    /// Parses the name of a payload. Returns `None` unless it is that of an update.
    #[must_use]
    pub fn parse(name: &'a str) -> Option<Self> {
        let (service, rest) = name.strip_prefix(UPDATE_PREFIX)?.split_once(':')?;
        let (deployed, target) = rest.split_once(':')?;
        Some(Self { service, deployed, target })
    }
}

impl std::fmt::Display for UpdateName<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{UPDATE_PREFIX}{}:{}:{}", self.service, self.deployed, self.target)
    }
}

/// Returns the annotation which says that writes to the copy at `target` need not be kept.
#[must_use]
pub fn disposable_annotation(target: &str) -> String {
    format!("shoal.disposable:{target}")
}

impl PayloadReference {
    /// Returns whether each task gets a copy of the project files in this payload.
    #[must_use]
    pub fn is_file_copy(&self) -> bool {
        self.kind() == PayloadKind::Files && !self.merge && self.image.is_empty()
    }
}

impl ContainerSpec {
    /// Returns whether a task's writes to the copy `used` are data.
    #[must_use]
    pub fn keeps_writes_to(&self, used: &PayloadReference) -> bool {
        used.writable && !self.annotations.contains_key(&disposable_annotation(&used.target))
    }
}

impl FileTree {
    /// Returns what the tree's digest covers. Timestamps are excluded so that a fresh checkout has the
    /// same digest.
    #[must_use]
    pub fn encode_without_times(&self) -> Vec<u8> {
        let mut tree = self.clone();
        tree.entries.iter_mut().for_each(|entry| entry.modified_at = None);
        tree.encode_to_vec()
    }
}
