//! The control API: serves cluster state, and validates each write and commits it as one change
//! set.

mod cluster;
mod control;
mod error;
mod events;
mod info;
mod logs;
mod networks;
mod nodes;
mod rollout;
mod secrets_configs;
mod services;
mod stacks;
mod view;
mod watch;

use std::sync::Arc;

use shoal_core::clock_random::Context;
use shoal_core::store::{Changes, Store};
use shoal_proto::NodeId;
use shoal_proto::v1::Author;
use tokio::sync::watch::Receiver;
use tonic::{Request, Status};

pub use info::NodeInfo;

use crate::join::NodeCa;
use crate::logs::LogBroker;
use crate::raft::Raft;
use crate::{linearizable_read, transaction};

/// Request metadata key that selects the read consistency.
const READ_CONSISTENCY_KEY: &str = "shoal-read";
/// Metadata value that allows reading this manager's local state, even during a partition.
const STALE: &str = "stale";

/// The control API service. Clones share their state.
#[derive(Clone)]
pub(crate) struct Api {
    shared: Arc<Shared>,
    /// The requesting user.
    author: Option<Author>,
}

struct Shared {
    raft: Raft,
    broker: Arc<LogBroker>,
    node: NodeId,
    info: NodeInfo,
    /// The advertised address of the local node.
    address: Receiver<String>,
    join: NodeCa,
}

impl Api {
    pub(crate) fn new(
        raft: Raft,
        broker: Arc<LogBroker>,
        node: NodeId,
        info: NodeInfo,
        address: Receiver<String>,
        join: NodeCa,
    ) -> Self {
        Self { shared: Arc::new(Shared { raft, broker, node, info, address, join }), author: None }
    }

    /// Returns a handle that attributes changes to `author`.
    pub(crate) fn with_author(&self, author: Option<Author>) -> Self {
        Self { shared: Arc::clone(&self.shared), author }
    }

    /// Returns a linearizable snapshot that includes everything committed before the call.
    async fn store(&self) -> Result<Store, Status> {
        linearizable_read::barrier(&self.shared.raft).await
    }

    /// Returns a linearizable snapshot, or the local state if the request allows stale reads.
    async fn store_for<T>(&self, request: &Request<T>) -> Result<Store, Status> {
        match request.metadata().get(READ_CONSISTENCY_KEY) {
            None => self.store().await,
            Some(value) if value == STALE => Ok(self.shared.raft.store()),
            Some(value) => Err(Status::invalid_argument(format!(
                "invalid {READ_CONSISTENCY_KEY} value {value:?}: use {STALE:?} or omit it"
            ))),
        }
    }

    /// Runs `decide` on the latest state and commits its changes, retrying on conflicts.
    async fn change<T>(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, Status>,
    ) -> Result<(T, Store), Status> {
        let (author, raft) = (self.author.as_ref(), &self.shared.raft);
        transaction::commit_for(author, raft, self.store().await?, decide).await
    }
}
