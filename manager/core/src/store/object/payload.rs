//! Secrets, configs and other immutable payloads as store objects.

use std::sync::Arc;

use shoal_proto::v1::{PayloadKind, PayloadSpec};
use shoal_proto::{PayloadId, StackId};

use super::Meta;

/// One immutable version of a secret, config, project file tree, credential, or cluster registry
/// user, manifest or tag.
#[derive(Debug, Clone, PartialEq)]
pub struct Payload {
    /// The ID of this version.
    pub id: PayloadId,
    /// Version and timestamps.
    pub meta: Meta,
    /// Kind, name and labels.
    pub spec: Arc<PayloadSpec>,
    /// Version number among payloads with this name, starting at 1.
    pub number: u64,
    /// The payload contents.
    pub data: Arc<[u8]>,
    /// The owning stack, if any.
    pub stack: Option<StackId>,
}

impl Payload {
    /// Returns the payload kind.
    #[must_use]
    pub fn kind(&self) -> PayloadKind {
        self.spec.kind()
    }
}

/// Returns whether payloads of this kind are created implicitly and deleted with their last user.
pub(crate) fn is_implicit(kind: PayloadKind) -> bool {
    matches!(kind, PayloadKind::Files | PayloadKind::ServiceLogin)
}
