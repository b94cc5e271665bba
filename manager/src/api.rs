//! The control API: checks what it is asked, commits it as one change, and tells what there is.

mod cluster;
mod control;
mod error;
mod events;
mod info;
mod logs;
mod networks;
mod nodes;
mod payloads;
mod rollout;
mod services;
mod stacks;
mod view;
mod watch;

use std::sync::Arc;

use shoal_core::context::Context;
use shoal_core::store::{Changes, Store};
use shoal_proto::NodeId;
use shoal_proto::v1::Author;
use tonic::{Request, Status};

pub use info::NodeInfo;

use crate::join::NodeCa;
use crate::logs::LogBroker;
use crate::raft::Raft;
use crate::{linearizable_read, transaction};

/// A request's metadata may say how fresh an answer has to be.
const READ: &str = "shoal-read";
/// As old as what this manager knows, even when it is cut off from the others.
const STALE: &str = "stale";

/// The service; clones share it.
#[derive(Clone)]
pub(crate) struct Api {
    shared: Arc<Shared>,
    /// Who asks.
    author: Option<Author>,
}

struct Shared {
    raft: Raft,
    broker: Arc<LogBroker>,
    node: NodeId,
    info: NodeInfo,
    join: NodeCa,
}

impl Api {
    pub(crate) fn new(
        raft: Raft,
        broker: Arc<LogBroker>,
        node: NodeId,
        info: NodeInfo,
        join: NodeCa,
    ) -> Self {
        Self { shared: Arc::new(Shared { raft, broker, node, info, join }), author: None }
    }

    /// The same for one who asks.
    pub(crate) fn by(&self, author: Option<Author>) -> Self {
        Self { shared: Arc::clone(&self.shared), author }
    }

    /// The state with everything committed before the request.
    async fn store(&self) -> Result<Store, Status> {
        linearizable_read::barrier(&self.shared.raft).await
    }

    /// The same, or what is known here when the request says that this will do.
    async fn store_for<T>(&self, request: &Request<T>) -> Result<Store, Status> {
        match request.metadata().get(READ) {
            None => self.store().await,
            Some(value) if value == STALE => Ok(self.shared.raft.store()),
            Some(value) => Err(Status::invalid_argument(format!(
                "{READ} is {value:?}; it can be {STALE:?}, or left out"
            ))),
        }
    }

    /// Commits what `decide` makes of the newest state; again when someone was faster.
    async fn change<T>(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<T, Status>,
    ) -> Result<(T, Store), Status> {
        let (author, raft) = (self.author.as_ref(), &self.shared.raft);
        transaction::commit_for(author, raft, self.store().await?, decide).await
    }
}
