//! Transports Raft messages between managers.
//!
//! Each peer has one long-lived stream. Each snapshot uses a separate RPC so that it does not delay
//! heartbeats. Messages that cannot be sent are dropped, because Raft retransmits them.

mod peer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::NodeId;
use shoal_proto::v1::raft_client::RaftClient;
use shoal_proto::v1::raft_server;
use shoal_proto::v1::{NodeRole, RaftFrame, StepResponse};
use shoal_rpc::auth::{Members, calling_node};
use shoal_rpc::identity::NodeIdentity;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_stream::StreamExt;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::join::{is_removed, missing, removed};
use crate::peers::Peers;
use crate::raft::{Leadership, Outbox, Outgoing, Raft};

/// Maximum size of a stream part, in bytes. Larger messages are split into chunks.
const MAX_PART_SIZE: usize = 1 << 20;
/// Maximum size in bytes of one message, and of all partially received messages combined.
const MAX_MESSAGE_SIZE: usize = 1 << 30;
/// Maximum number of messages queued per peer. Further messages are dropped.
const BACKLOG: usize = 4096;
/// Interval between address announcements while no leader is known.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// The Raft ID and address of the sending manager.
#[derive(Debug, Clone)]
pub(crate) struct Sender {
    pub(crate) raft_id: u64,
    pub(crate) address: watch::Receiver<String>,
}

impl Sender {
    /// Returns the first frame of a stream.
    fn hello(&self) -> RaftFrame {
        let address = self.address.borrow().clone();
        RaftFrame { from: self.raft_id, address, ..RaftFrame::default() }
    }
}

/// Tells the manager at `seed` this manager's address, until a leader is known. The store cannot
/// record new addresses without a leader, so this is how managers meet after most of them moved.
pub(crate) async fn announce(seed: String, sender: Sender, peers: Peers, raft: Raft) {
    while tokio::time::timeout(ANNOUNCE_INTERVAL, raft.stopped()).await.is_err()
        && matches!(raft.leadership(), Leadership::Follower { leader: None })
    {
        if let Ok(channel) = peers.connect_to(&seed).await {
            // The next round retries a failure.
            let _ = RaftClient::new(channel).step(tokio_stream::once(sender.hello())).await;
        }
    }
}

/// Creates the callback through which Raft sends messages. It puts each message in its peer's
/// queue.
pub(crate) fn outbox(sender: Sender, peers: Peers) -> Outbox {
    let runtime = Handle::current();
    let mut queues: BTreeMap<u64, mpsc::Sender<Outgoing>> = BTreeMap::new();
    Box::new(move |message| {
        let to = message.to;
        // Drop the closed queues of managers that were removed from the Raft group.
        queues.retain(|_, queue| !queue.is_closed());
        let queue = queues.entry(to).or_insert_with(|| {
            let (queue, inbox) = mpsc::channel(BACKLOG);
            runtime.spawn(peer::run(to, sender.clone(), peers.clone(), inbox));
            queue
        });
        if let Err(error) = queue.try_send(message) {
            report_undelivered(&peers, &error.into_inner());
        }
    })
}

/// Notifies Raft that a message could not be delivered.
fn report_undelivered(peers: &Peers, message: &Outgoing) {
    let Some(raft) = peers.raft() else { return };
    raft.unreachable(message.to);
    if message.is_snapshot() {
        raft.sent_snapshot(message.to, false);
    }
}

/// The gRPC service that receives Raft messages. Clones share state.
#[derive(Clone)]
pub(crate) struct RaftService {
    raft: Raft,
    peers: Peers,
    /// Remaining buffer budget for partially received messages, in bytes, shared by all peers.
    buffer_budget: Arc<Semaphore>,
}

impl RaftService {
    pub(crate) fn new(raft: Raft, peers: Peers) -> Self {
        Self { raft, peers, buffer_budget: Arc::new(Semaphore::new(MAX_MESSAGE_SIZE)) }
    }
}

/// Checks membership against this manager's replica of the store.
impl Members for Raft {
    /// Turns away the nodes of an isolated cluster's original, including those that joined after
    /// the backup. Any other answer could make them stop their tasks or step down.
    fn check_contact(&self, peer: &NodeIdentity) -> Result<(), Status> {
        let store = self.store();
        if store.is_isolated()
            && (store.is_isolated_from(peer.node) || store.node(peer.node).is_none())
        {
            return Err(Status::unavailable(
                "this manager was restored from a backup and has not been resumed",
            ));
        }
        Ok(())
    }

    fn check_node(&self, peer: &NodeIdentity) -> Result<(), Status> {
        let store = self.store();
        if store.node(peer.node).is_none() && is_removed(&store, peer.node) {
            return Err(removed(peer.node));
        }
        Ok(())
    }

    fn check_manager(&self, peer: &NodeIdentity) -> Result<(), Status> {
        if peer.role != NodeRole::Manager {
            return Err(Status::permission_denied("only managers may call this endpoint"));
        }
        check_role(self, peer.node)
    }
}

/// Metadata key on an error meaning that, according to the local store, the caller is no longer a
/// manager.
const DISMISSED: &str = "shoal-dismissed";

fn is_dismissal(status: &Status) -> bool {
    status.metadata().contains_key(DISMISSED)
}

/// Checks that node `id` is still a manager. A joining manager has no node list yet, so it accepts
/// any manager certificate.
fn check_role(raft: &Raft, id: NodeId) -> Result<(), Status> {
    check_stored_role(raft, id).map_err(|mut status| {
        // Do not mark the error for an unknown caller, whose role cannot be determined.
        if status.code() == Code::PermissionDenied {
            status.metadata_mut().insert(DISMISSED, MetadataValue::from_static("1"));
        }
        status
    })
}

/// Fails with `PermissionDenied` if the local store says that `id` was removed or demoted.
fn check_stored_role(raft: &Raft, id: NodeId) -> Result<(), Status> {
    let store = raft.store();
    if store.cluster().is_none() {
        return Ok(());
    }
    if is_removed(&store, id) {
        return Err(removed(id));
    }
    match store.node(id) {
        Some(node) if node.effective_role() == NodeRole::Manager => Ok(()),
        Some(_) => Err(Status::permission_denied(format!("node {id} is no longer a manager"))),
        // A node that just joined may be known only to the leader.
        None if !raft.is_leader() => Ok(()),
        None => Err(missing(&store, id)),
    }
}

#[tonic::async_trait]
impl raft_server::Raft for RaftService {
    async fn step(
        &self,
        request: Request<Streaming<RaftFrame>>,
    ) -> Result<Response<StepResponse>, Status> {
        let identity = calling_node(&request)?;
        let mut parts = request.into_inner();
        let mut buffer = Vec::new();
        let mut reserved: Option<OwnedSemaphorePermit> = None;
        let stopped = self.raft.stopped();
        tokio::pin!(stopped);

        loop {
            let part = tokio::select! {
                part = parts.next() => part.transpose()?,
                // Make the sender reconnect: this node may already have been promoted again, with a
                // new Raft instance.
                () = &mut stopped => return Err(Status::unavailable("this manager has stopped")),
            };
            let Some(part) = part else { break };

            check_role(&self.raft, identity.node)?;
            if !part.address.is_empty() {
                self.peers.record_caller(identity.node, part.from, &part.address);
            }
            for message in part.messages {
                self.raft.step(message);
            }

            if !part.fragment.is_empty() {
                let size = u32::try_from(part.fragment.len()).unwrap_or(u32::MAX);
                let permit =
                    Arc::clone(&self.buffer_budget).try_acquire_many_owned(size).map_err(|_| {
                        Status::resource_exhausted(
                            "partially received Raft messages exceed the 1 GiB limit",
                        )
                    })?;
                match &mut reserved {
                    Some(reserved) => reserved.merge(permit),
                    None => reserved = Some(permit),
                }

                buffer.extend(part.fragment);
                if part.is_last {
                    self.raft.step(std::mem::take(&mut buffer));
                    reserved = None;
                }
            }
        }
        Ok(Response::new(StepResponse {}))
    }
}
