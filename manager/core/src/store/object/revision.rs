//! The recorded versions of a service's spec as store objects.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use shoal_proto::v1::ServiceSpec;
use shoal_proto::{IdError, ServiceId};

use super::Meta;

/// ID of a service revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevisionId {
    /// The owning service.
    pub service: ServiceId,
    /// Revision number within the service, starting at 1.
    pub number: u64,
}

impl fmt::Display for RevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.service, self.number)
    }
}

impl FromStr for RevisionId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let error = || IdError { text: text.to_owned() };
        let (service, number) = text.split_once('.').ok_or_else(error)?;
        Ok(Self { service: service.parse()?, number: number.parse().map_err(|_| error())? })
    }
}

/// A recorded version of a service's spec. It is deleted with its service, and keeps the objects
/// that it references alive.
#[derive(Debug, Clone, PartialEq)]
pub struct Revision {
    /// The revision ID.
    pub id: RevisionId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The spec. Its replica count is ignored.
    pub spec: Arc<ServiceSpec>,
    /// Spec version of the tasks created from this revision.
    pub spec_version: u64,
    /// Human-readable cause of the revision.
    pub origin: String,
    /// The number of the revision that this revision has restored, if it is a rollback.
    pub restored: Option<u64>,
    /// Whether the revision had failed tasks and no working tasks when it was superseded.
    pub failed: bool,
    /// Whether the revision adds ingress ports, and has not yet converged without a conflict for
    /// them after the nodes have tried them.
    pub has_new_ports: bool,
    /// The requesting user. Empty if the change was automatic, or if the user is unknown.
    pub user: String,
    /// The revision of the service's stack that created this revision, if a deploy did.
    pub stack_revision: Option<u64>,
}
