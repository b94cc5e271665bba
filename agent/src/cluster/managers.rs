//! Tracks the managers that this node can connect to.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use shoal_lock::Mutex;
use shoal_proto::v1::{NodeCondition, NodeMembership, NodeRole, UnschedulableReason};
use tokio::sync::watch;

/// How long a stopping agent waits for the managers to commit its announcement. Covers an election.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(3);

/// Manager addresses and this node's last reported membership. Clones share state.
#[derive(Clone)]
pub(crate) struct Managers {
    shared: Arc<Shared>,
}

/// Metrics of this node's sessions. Clones share state.
#[derive(Clone, Default)]
pub(crate) struct SessionCounters {
    /// Sessions that began with a full snapshot.
    pub(crate) full: Counter,
    /// Sessions that began with a delta.
    pub(crate) resumed: Counter,
    pub(crate) assignment_bytes: Counter,
}

struct Shared {
    counters: SessionCounters,
    addresses: Mutex<Addresses>,
    membership: watch::Sender<Option<NodeMembership>>,
    removed: AtomicBool,
    announcement: watch::Sender<Option<UnschedulableReason>>,
    /// This node's advertised address.
    advertise: watch::Receiver<String>,
}

#[derive(Default)]
struct Addresses {
    known: Vec<String>,
    /// Whether this node is a manager itself.
    is_manager: bool,
    /// Round-robin index of the next manager to try.
    next_index: usize,
    /// Address that a manager redirected this node to.
    redirect: Option<String>,
}

impl Addresses {
    /// Returns the known managers, and `own` if this node is a manager.
    fn all(&self, own: String) -> Vec<String> {
        let own = Some(own).filter(|own| self.is_manager && !self.known.contains(own));
        own.into_iter().chain(self.known.iter().cloned()).collect()
    }
}

impl Managers {
    /// Creates an empty list for the node with the advertised address `advertise`.
    pub(crate) fn new(advertise: watch::Receiver<String>) -> Self {
        let addresses = Mutex::default();
        let membership = watch::channel(None).0;
        let removed = AtomicBool::new(false);
        let announcement = watch::Sender::default();
        let counters = SessionCounters::default();
        let shared = Shared { counters, addresses, membership, removed, announcement, advertise };
        Self { shared: Arc::new(shared) }
    }

    pub(crate) fn session_counters(&self) -> &SessionCounters {
        &self.shared.counters
    }

    /// Returns this node's advertised address.
    fn own_address(&self) -> String {
        self.shared.advertise.borrow().clone()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.shared.addresses.lock().all(self.own_address())
    }

    /// Returns the managers to try for certificate renewal. This node comes last, because a removed
    /// manager has no leader and would block.
    pub(crate) fn renewal_addresses(&self) -> Vec<String> {
        let mut all = self.addresses();
        all.sort_by_key(|address| *address == self.own_address());
        all
    }

    /// Records whether this node is a manager.
    pub(crate) fn set_is_manager(&self, is_manager: bool) {
        self.shared.addresses.lock().is_manager = is_manager;
    }

    pub(crate) fn set_addresses(&self, addresses: Vec<String>) {
        self.shared.addresses.lock().known = addresses;
    }

    /// Switches to a single manager and discards the membership reported by the previous ones.
    pub(crate) fn switch_to(&self, address: String) {
        self.set_addresses(vec![address]);
        self.shared.membership.send_replace(None);
    }

    /// Returns whether this node was removed from the cluster.
    pub(crate) fn is_removed(&self) -> bool {
        self.shared.removed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_removed(&self, is_removed: bool) {
        self.shared.removed.store(is_removed, Ordering::Relaxed);
    }

    /// Subscribes to this node's membership as reported by the managers.
    pub(crate) fn membership(&self) -> watch::Receiver<Option<NodeMembership>> {
        self.shared.membership.subscribe()
    }

    /// Subscribes to the announcement of a restart or host shutdown, which the session reports
    /// instead of any other condition.
    pub(crate) fn announcement(&self) -> watch::Receiver<Option<UnschedulableReason>> {
        self.shared.announcement.subscribe()
    }

    /// Tells the managers that the agent stops while its containers keep running, and waits briefly
    /// for their confirmation.
    pub(crate) async fn announce_restart(&self) {
        let is_useful = self.membership().borrow().as_ref().is_some_and(|known| {
            // No other node could mark the only manager down.
            let is_only_manager = known.role() == NodeRole::Manager && known.manager_ids.len() == 1;
            !is_only_manager
        });
        if !is_useful || self.is_removed() {
            return;
        }
        let reason = NodeCondition::Restarting
            .with_message("the agent stopped cleanly, and its containers keep running");
        self.announce(reason).await;
    }

    /// Tells the managers that the host shuts down, and waits briefly for their confirmation.
    pub(crate) async fn announce_host_shutdown(&self) {
        let reason = NodeCondition::HostShutdown
            .with_message("the node stops its containers and is expected to return");
        let had_session = self.membership().borrow().is_some();
        if had_session && !self.is_removed() {
            self.announce(reason).await;
        } else {
            self.shared.announcement.send_replace(Some(reason));
        }
    }

    /// Returns whether the managers have committed this node's announcement.
    pub(crate) fn has_confirmed(&self) -> bool {
        self.shared.membership.borrow().as_ref().is_some_and(|known| known.restarting)
    }

    async fn announce(&self, reason: UnschedulableReason) {
        self.shared.announcement.send_replace(Some(reason));
        let mut membership = self.membership();
        let confirmed =
            membership.wait_for(|known| known.as_ref().is_some_and(|known| known.restarting));
        if tokio::time::timeout(ANNOUNCE_TIMEOUT, confirmed).await.is_err() {
            tracing::warn!("no manager confirmed the planned stop; this node may be marked down");
        }
    }

    /// Records a membership update. Returns whether the manager addresses changed.
    pub(crate) fn update(&self, membership: &NodeMembership) -> bool {
        let mut addresses = self.shared.addresses.lock();
        let has_changed = !membership.managers.is_empty() && addresses.known != membership.managers;
        if has_changed {
            addresses.known.clone_from(&membership.managers);
        }
        drop(addresses);
        self.shared.membership.send_replace(Some(membership.clone()));
        has_changed
    }

    /// Returns the pending redirect, or else the next manager in round-robin order.
    pub(crate) fn next(&self) -> Option<String> {
        let mut addresses = self.shared.addresses.lock();
        if let Some(address) = addresses.redirect.take() {
            return Some(address);
        }
        let index = addresses.next_index;
        addresses.next_index = index.wrapping_add(1);
        let all = addresses.all(self.own_address());
        (!all.is_empty()).then(|| all[index % all.len()].clone())
    }

    /// Moves `leader` to the end of the round, because most sessions end when their leader fails.
    pub(crate) fn try_last(&self, leader: &str) {
        if let Some(index) = self.addresses().iter().position(|address| address == leader) {
            self.shared.addresses.lock().next_index = index + 1;
        }
    }

    /// Sets or clears the manager to try next.
    pub(crate) fn redirect(&self, address: Option<String>) {
        self.shared.addresses.lock().redirect = address;
    }
}
