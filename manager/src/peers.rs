//! Where the other managers are, and connections to them that show this manager's certificate.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use shoal_core::dispatch::status_validation;
use shoal_proto::NodeId;
use shoal_rpc::dial::{Dialer, root_cause};
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::ca::Credentials;
use crate::raft::{Leadership, Raft};

const DIALER: Dialer = Dialer {
    connect_timeout: Duration::from_secs(1),
    ping_interval: Duration::from_secs(1),
    ping_timeout: Duration::from_secs(2),
    ping_while_idle: true,
};

/// Managers whose own word of where they are is remembered; there are fewer, but for some that have gone.
const MOST_CALLERS: usize = 64;

/// Why a manager is not spoken to.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum PeerError {
    /// It has told nobody where it is.
    #[error("the address of manager {0} is not known")]
    NoAddress(u64),
    /// It does not answer.
    #[error("the manager at {address} can't be reached: {what}")]
    Unreachable {
        /// Where.
        address: String,
        /// What the connection says.
        what: String,
    },
}

/// Clones share it.
#[derive(Clone)]
pub(crate) struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    credentials: Credentials,
    raft: OnceLock<Raft>,
    /// As they have said themselves when they called.
    callers: Mutex<BTreeMap<u64, String>>,
    channels: Mutex<BTreeMap<String, Channel>>,
    /// Where another manager says that this one is none any more.
    dismissal: watch::Sender<Option<String>>,
}

impl Peers {
    pub(crate) fn new(credentials: Credentials) -> Self {
        let shared = Shared {
            credentials,
            raft: OnceLock::new(),
            callers: Mutex::default(),
            channels: Mutex::default(),
            dismissal: watch::Sender::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Raft needs its transport first, and the transport raft.
    pub(crate) fn set_raft(&self, raft: Raft) {
        // Only the first one counts, and there is one.
        let _ = self.shared.raft.set(raft);
    }

    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.shared.raft.get()
    }

    /// Returns the ID of this manager's cluster.
    pub(crate) fn cluster_id(&self) -> String {
        self.shared.credentials.current().identity().cluster.clone()
    }

    /// A manager of this one's group says that this one is none any more.
    pub(crate) fn note_dismissal(&self, by: u64) {
        self.shared.dismissal.send_replace(self.address(by));
    }

    /// Returns when a manager has said so: where it is, so that it can be asked what this node is.
    pub(crate) async fn dismissed(&self) -> String {
        let mut dismissal = self.shared.dismissal.subscribe();
        // The sender is here.
        let _ = dismissal.wait_for(Option::is_some).await;
        self.shared.dismissal.send_replace(None).unwrap_or_default()
    }

    /// A manager has called from there. Nobody speaks for another one; of those that the store does not
    /// know yet, a few are believed.
    pub(crate) fn note_caller(&self, caller: NodeId, raft_id: u64, address: &str) {
        let Some(store) = self.raft().map(Raft::store) else { return };
        let node = store.nodes().find(|node| node.raft_id.is_some_and(|id| id.get() == raft_id));
        let is_other = match node {
            Some(node) => node.id != caller,
            None => store.node(caller).is_some(),
        };
        if is_other || status_validation::check_name("the address", address).is_err() {
            return tracing::warn!(node.id = %caller, raft.peer = raft_id, "not where that manager is");
        }
        let mut callers = lock(&self.shared.callers);
        if callers.len() >= MOST_CALLERS {
            callers.retain(|id, _| {
                store.nodes().any(|node| node.raft_id.is_some_and(|known| known.get() == *id))
            });
        }
        callers.insert(raft_id, address.to_owned());
    }

    /// Where a manager is: as it said when it last called, or as its node says.
    pub(crate) fn address(&self, raft_id: u64) -> Option<String> {
        if let Some(address) = lock(&self.shared.callers).get(&raft_id) {
            return Some(address.clone());
        }
        let store = self.raft()?.store();
        let node = store.nodes().find(|node| node.raft_id.is_some_and(|id| id.get() == raft_id))?;
        Some(node.status.address.clone()).filter(|address| !address.is_empty())
    }

    /// Where the leader is; none when it is this manager, or nobody is known to lead.
    pub(crate) fn leader_address(&self) -> Option<String> {
        match self.raft()?.leadership() {
            Leadership::Leader { .. } => None,
            Leadership::Follower { leader } => self.address(leader?),
        }
    }

    /// A connection that has been opened: nothing has been sent over it when this fails.
    pub(crate) async fn connect(&self, raft_id: u64) -> Result<Channel, PeerError> {
        let address = self.address(raft_id).ok_or(PeerError::NoAddress(raft_id))?;
        self.connect_to(&address).await.inspect_err(|_| {
            // It may have moved: its node says where to.
            lock(&self.shared.callers).remove(&raft_id);
        })
    }

    pub(crate) async fn connect_to(&self, address: &str) -> Result<Channel, PeerError> {
        let unreachable = |error: tonic::transport::Error| PeerError::Unreachable {
            address: address.to_owned(),
            what: root_cause(&error),
        };
        let tls = self.shared.credentials.current().client_config();
        let endpoint = DIALER.endpoint(address, tls).map_err(unreachable)?;
        endpoint.connect().await.map_err(unreachable)
    }

    /// Whether nothing was sent when a call failed: the connection could not be made again.
    pub(crate) fn is_unsent(error: &tonic::transport::Error) -> bool {
        let mut inner: Option<&dyn std::error::Error> = Some(error);
        while let Some(error) = inner {
            if error.is::<tonic::ConnectError>() {
                return true;
            }
            inner = error.source();
        }
        false
    }

    /// A connection that is kept and used again.
    pub(crate) async fn kept(&self, address: &str) -> Result<Channel, PeerError> {
        if let Some(channel) = lock(&self.shared.channels).get(address) {
            return Ok(channel.clone());
        }
        let channel = self.connect_to(address).await?;
        lock(&self.shared.channels).insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// A kept connection has failed.
    pub(crate) fn forget(&self, address: &str) {
        lock(&self.shared.channels).remove(address);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
