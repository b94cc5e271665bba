//! Which managers there are to ask.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_proto::v1::Standing;
use tokio::sync::watch;

/// Where the managers are, and what they make of this node. Clones share it.
#[derive(Clone)]
pub(crate) struct Managers {
    shared: Arc<Shared>,
}

struct Shared {
    addresses: Mutex<Addresses>,
    standing: watch::Sender<Option<Standing>>,
    removed: AtomicBool,
    /// Where this node is to be found.
    advertise: String,
}

#[derive(Default)]
struct Addresses {
    known: Vec<String>,
    /// This node is a manager itself: it is asked too, where it is now.
    own: Option<String>,
    /// Which to try next.
    turn: usize,
    /// Where a manager has sent this node.
    redirect: Option<String>,
}

impl Addresses {
    fn all(&self) -> Vec<String> {
        let own = self.own.iter().filter(|own| !self.known.contains(own));
        own.chain(&self.known).cloned().collect()
    }
}

impl Managers {
    /// `advertise` is where this node is to be found.
    pub(crate) fn new(advertise: String) -> Self {
        let (addresses, standing) = (Mutex::default(), watch::channel(None).0);
        let removed = AtomicBool::new(false);
        Self { shared: Arc::new(Shared { addresses, standing, removed, advertise }) }
    }

    /// Where this node is to be found.
    pub(crate) fn own_address(&self) -> &str {
        &self.shared.advertise
    }

    fn lock(&self) -> MutexGuard<'_, Addresses> {
        self.shared.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.lock().all()
    }

    /// Those to ask what this node is: itself last, since a manager that the others have let go finds
    /// nobody to lead and waits.
    pub(crate) fn judges(&self) -> Vec<String> {
        let mut all = self.addresses();
        all.sort_by_key(|address| *address == self.shared.advertise);
        all
    }

    /// Whether this node is a manager itself.
    pub(crate) fn set_own(&self, is_manager: bool) {
        self.lock().own = is_manager.then(|| self.shared.advertise.clone());
    }

    pub(crate) fn set_addresses(&self, addresses: Vec<String>) {
        self.lock().known = addresses;
    }

    /// From now on that manager's word counts, and nothing that others have said.
    pub(crate) fn go_over_to(&self, address: String) {
        self.set_addresses(vec![address]);
        self.shared.standing.send_replace(None);
    }

    /// The cluster does not have this node any more.
    pub(crate) fn is_removed(&self) -> bool {
        self.shared.removed.load(Ordering::Relaxed)
    }

    pub(crate) fn note_removed(&self, is_removed: bool) {
        self.shared.removed.store(is_removed, Ordering::Relaxed);
    }

    /// What the managers have last said of this node.
    pub(crate) fn standing(&self) -> watch::Receiver<Option<Standing>> {
        self.shared.standing.subscribe()
    }

    /// Takes in what they say now; true when there are other addresses to keep.
    pub(crate) fn take(&self, standing: &Standing) -> bool {
        let mut addresses = self.lock();
        let differ = !standing.managers.is_empty() && addresses.known != standing.managers;
        if differ {
            addresses.known.clone_from(&standing.managers);
        }
        drop(addresses);
        self.shared.standing.send_replace(Some(standing.clone()));
        differ
    }

    /// Where a manager has sent this node, else the next of those that are known.
    pub(crate) fn next(&self) -> Option<String> {
        let mut addresses = self.lock();
        if let Some(address) = addresses.redirect.take() {
            return Some(address);
        }
        let turn = addresses.turn;
        addresses.turn = turn.wrapping_add(1);
        let all = addresses.all();
        (!all.is_empty()).then(|| all[turn % all.len()].clone())
    }

    /// A manager has said which to ask next; none: no longer.
    pub(crate) fn redirect(&self, address: Option<String>) {
        self.lock().redirect = address;
    }
}
