//! Addresses of the other managers and mutual TLS connections to them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use shoal_core::dispatch::status_validation;
use shoal_lock::Mutex;
use shoal_proto::NodeId;
use shoal_rpc::dial::{Channel, Dialer, root_cause};
use tokio::sync::watch;

use crate::ca::Credentials;
use crate::raft::{Leadership, Raft};

const DIALER: Dialer = Dialer {
    connect_timeout: Duration::from_secs(1),
    ping_interval: Duration::from_secs(1),
    ping_timeout: Duration::from_secs(2),
    ping_while_idle: true,
};

/// Number of self-reported manager addresses at which those of unknown managers are evicted.
const MAX_CALLERS: usize = 64;

/// Error returned when another manager cannot be contacted.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum PeerError {
    /// The manager's address is unknown.
    #[error("the address of manager {0} is not known")]
    NoAddress(u64),
    /// The connection failed.
    #[error("the manager at {address} cannot be reached: {what}")]
    Unreachable {
        /// The manager's address.
        address: String,
        /// The underlying connection error.
        what: String,
    },
}

/// Address book and connection pool for the other managers. Clones share their state.
#[derive(Clone)]
pub(crate) struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    credentials: Credentials,
    raft: OnceLock<Raft>,
    /// Addresses that managers reported when connecting, by Raft ID.
    callers: Mutex<BTreeMap<u64, String>>,
    channels: Mutex<BTreeMap<String, Channel>>,
    /// Address of a manager that claims this node is no longer a manager.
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

    /// Sets the Raft handle. This is deferred because Raft and its transport depend on each other.
    pub(crate) fn set_raft(&self, raft: Raft) {
        // This is only called once.
        let _ = self.shared.raft.set(raft);
    }

    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.shared.raft.get()
    }

    /// Returns the ID of this manager's cluster.
    pub(crate) fn cluster_id(&self) -> String {
        self.shared.credentials.current().identity().cluster.clone()
    }

    /// Records that manager `by` claims this node is no longer a manager.
    pub(crate) fn record_dismissal(&self, by: u64) {
        self.shared.dismissal.send_replace(self.address(by));
    }

    /// Waits for such a claim and returns the claiming manager's address, where this node can
    /// confirm its role.
    pub(crate) async fn dismissed(&self) -> String {
        let mut dismissal = self.shared.dismissal.subscribe();
        // Cannot fail, because `self` holds the sender.
        let _ = dismissal.wait_for(Option::is_some).await;
        self.shared.dismissal.send_replace(None).unwrap_or_default()
    }

    /// Records the address that a connecting manager reports. A node cannot set another manager's
    /// address. A limited number of managers that are not in the store yet are accepted.
    pub(crate) fn record_caller(&self, caller: NodeId, raft_id: u64, address: &str) {
        let Some(store) = self.raft().map(Raft::store) else { return };
        let node = store.nodes().find(|node| node.raft_id.is_some_and(|id| id.get() == raft_id));
        let is_spoofed = match node {
            Some(node) => node.id != caller,
            None => store.node(caller).is_some(),
        };
        if is_spoofed || status_validation::check_name("the address", address).is_err() {
            return tracing::warn!(node.id = %caller, raft.peer = raft_id, "ignoring an invalid or spoofed manager address");
        }
        let mut callers = self.shared.callers.lock();
        if callers.len() >= MAX_CALLERS {
            callers.retain(|id, _| {
                store.nodes().any(|node| node.raft_id.is_some_and(|known| known.get() == *id))
            });
        }
        callers.insert(raft_id, address.to_owned());
    }

    /// Returns a manager's last self-reported address, or else the address in its node status.
    pub(crate) fn address(&self, raft_id: u64) -> Option<String> {
        if let Some(address) = self.shared.callers.lock().get(&raft_id) {
            return Some(address.clone());
        }
        let store = self.raft()?.store();
        let node = store.nodes().find(|node| node.raft_id.is_some_and(|id| id.get() == raft_id))?;
        Some(node.status.address.clone()).filter(|address| !address.is_empty())
    }

    /// Returns the leader's address, or `None` if this manager is the leader or no leader is known.
    pub(crate) fn leader_address(&self) -> Option<String> {
        match self.raft()?.leadership() {
            Leadership::Leader { .. } => None,
            Leadership::Follower { leader } => self.address(leader?),
        }
    }

    /// Opens a new connection to a manager, and returns it with the address used.
    pub(crate) async fn connect(&self, raft_id: u64) -> Result<(String, Channel), PeerError> {
        let address = self.address(raft_id).ok_or(PeerError::NoAddress(raft_id))?;
        let channel = self.connect_to(&address).await.inspect_err(|_| {
            // The manager may have moved, so fall back to the address in the store.
            // Keep a newer address that the manager reported during this attempt.
            self.shared.callers.lock().retain(|id, known| *id != raft_id || *known != address);
        })?;
        Ok((address, channel))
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

    /// Returns whether a call failed while reconnecting, meaning that nothing was sent.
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

    /// Returns a pooled connection to `address`, connecting if necessary.
    pub(crate) async fn pooled(&self, address: &str) -> Result<Channel, PeerError> {
        if let Some(channel) = self.shared.channels.lock().get(address) {
            return Ok(channel.clone());
        }
        let channel = self.connect_to(address).await?;
        self.shared.channels.lock().insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Evicts a failed connection from the pool.
    pub(crate) fn evict(&self, address: &str) {
        self.shared.channels.lock().remove(address);
    }
}
