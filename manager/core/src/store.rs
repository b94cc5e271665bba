//! The in-memory cluster state: typed tables and their indexes.
//!
//! The store is the Raft state machine. [`Store::apply`] is deterministic, so every manager derives
//! the same state from the log. The store is a persistent data structure: clones are cheap
//! snapshots, so readers and control loops each work on their own view.
//!
//! All invariants are enforced here: object versions, monotonic task states and cross-object rules
//! ([`invariants`]). Callers validate beforehand only to give better error messages.

mod alert;
mod apply;
mod archive;
mod auth_services;
mod backup_run;
mod certificate;
mod change;
mod convert;
mod events;
mod git_source;
mod index;
mod invariants;
mod kind;
mod object;
mod old_formats;
mod queries;
mod raft_snapshot;
mod recovery;
mod reference;
mod reservations;
mod restore;
mod routes;
mod snapshot_record;
mod stack_revision;
pub(crate) mod text;
mod token;
mod unique_keys;
mod volume;
mod volume_index;

pub use alert::{Alert, Notifier};
pub use archive::{JobRun, PastAlert};
pub use backup_run::BackupRun;
pub use certificate::Certificate;
pub use change::{Change, Changes, Conflict, Event, Observation, Stamped};
pub use convert::ConvertError;
pub use events::{DENIED_ACTION, Origin, api_event, removed_image};
pub use git_source::GitSource;
pub use kind::{Key, Object, SingletonId};
pub use object::{
    Attachment, Cluster, ColocatedTask, Container, Meta, Network, Node, Payload, Predecessor,
    Revision, RevisionId, Service, ServiceMode, Slot, Stack, Task, Vip,
};
pub use queries::cluster_protocol;
pub use recovery::PausedError;
pub use reservations::Reserved;
pub use restore::Restore;
pub use snapshot_record::SnapshotRecord;
pub use stack_revision::{RevisionKind, StackRevision, StackRevisionId};
pub use token::{Token, USER_PREFIX};
pub use unique_keys::Claim;
pub use volume::Volume;

pub(crate) use apply::is_update;
pub(crate) use object::{container_name, is_implicit};
pub(crate) use reference::for_object as references;
pub(crate) use reservations::subtract_ranges;
pub(crate) use routes::hosts_overlap;

use events::History;
use index::Indexes;
use kind::Tables;
use reference::UsedBy;
use unique_keys::Claims;
use volume_index::VolumeIndex;

/// The objects of the cluster as of one raft index.
#[derive(Debug, Clone, Default)]
pub struct Store {
    version: u64,
    tables: Tables,
    indexes: Indexes,
    claims: Claims,
    used_by: UsedBy,
    volume_index: VolumeIndex,
    history: History,
}

#[cfg(test)]
mod tests;
