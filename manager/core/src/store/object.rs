//! Store objects with parsed IDs and states. The `shoal.v1` messages are their wire and disk format
//! ([`super::convert`]).

mod cluster;
mod container;
mod network;
mod node;
mod payload;
mod revision;
mod service;
mod stack;
mod task;

use shoal_proto::Timestamp;

pub use cluster::Cluster;
pub use container::Container;
pub use network::{Attachment, Network};
pub use node::Node;
pub use payload::Payload;
pub use revision::{Revision, RevisionId};
pub use service::{Service, ServiceMode, Vip};
pub use stack::Stack;
pub use task::{ColocatedTask, Predecessor, Slot, Task};

pub(crate) use payload::is_implicit;
pub(crate) use service::container_name;

/// Metadata common to all objects.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Meta {
    /// Raft index of the last change by a manager; 0 before the first commit.
    pub version: u64,
    /// Raft index of the first commit, or 0 before it. Used to order objects by age, because
    /// managers' clocks are unreliable.
    pub created_version: u64,
    /// Time of the first commit, by the proposer's clock.
    pub created_at: Timestamp,
    /// Time of the last change by a manager, by the proposer's clock.
    pub updated_at: Timestamp,
}
