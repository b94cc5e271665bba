//! Shares the proxy's memory and file descriptors between clients.
//!
//! Connections and requests are charged an estimate of their memory. Nothing is refused: when the
//! budget is exceeded, [`FairSlots`] selects what to close, starting with the busiest client.
//! Charging and refunding take no lock.

use std::net::IpAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::{Arc, Weak};

use shoal_lock::Mutex;
use shoal_rpc::limit::preauth::FairSlots;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::backoff::Backoff;

const BUDGET_BYTES: usize = 384 << 20;
/// Usage after an eviction. Evicting in batches bounds the time spent on ranking clients.
const TARGET_BYTES: usize = BUDGET_BYTES / 8 * 7;
/// The connections of trusted proxies carry the requests of many clients, so they are evicted only
/// if they hold more than this by themselves.
const MAX_PROXY_BYTES: usize = BUDGET_BYTES / 4 * 3;
/// Memory of an idle connection, or of a small request and its connection to a task.
const BASE_BYTES: usize = 24 << 10;
/// An account of this size has had many requests at once, which also cost much CPU time.
const HEAVY_BYTES: usize = 1 << 20;
/// Number of new accounts after which closed accounts are removed.
const PRUNE_THRESHOLD: usize = 4096;
/// The balance of an evicted account. All its charges have been refunded.
const EVICTED: usize = usize::MAX;

pub(super) struct Budget {
    /// The minimum charge. Each charge stands for at most one file descriptor.
    base_bytes: usize,
    used_bytes: AtomicUsize,
    evictions_in_progress: AtomicUsize,
    accounts: Mutex<Accounts>,
}

struct Accounts {
    clients: FairSlots<Weak<Account>>,
    proxies: FairSlots<Weak<Account>>,
    /// Number of accounts opened since closed accounts were last removed.
    opened: usize,
    backoff: Backoff,
}

/// The unit of eviction: a connection with its requests, or one request from a trusted proxy.
pub(super) struct Account {
    budget: Arc<Budget>,
    client: IpAddr,
    bytes: AtomicUsize,
    /// Canceled when everything that is charged to the account must be closed.
    pub(super) eviction: CancellationToken,
}

/// The memory of one connection or request. It is refunded on drop.
pub(super) struct Charge {
    pub(super) account: Arc<Account>,
    extra_bytes: AtomicUsize,
}

impl Budget {
    /// Creates a budget that has room for at most `max_sockets` charges.
    pub(super) fn new(max_sockets: usize) -> Arc<Self> {
        let [clients, proxies] = [(); 2].map(|()| FairSlots::new(usize::MAX));
        Arc::new(Self {
            base_bytes: BASE_BYTES.max(BUDGET_BYTES / max_sockets.max(1)),
            used_bytes: AtomicUsize::new(0),
            evictions_in_progress: AtomicUsize::new(0),
            accounts: Mutex::new(Accounts {
                clients,
                proxies,
                opened: 0,
                backoff: Backoff::default(),
            }),
        })
    }

    /// Opens an account for a client, or for a connection of a trusted proxy.
    pub(super) fn open(
        self: &Arc<Self>,
        address: IpAddr,
        is_proxy: bool,
        eviction: CancellationToken,
    ) -> Arc<Account> {
        let account =
            Arc::new(Account { budget: self.clone(), client: address, bytes: 0.into(), eviction });
        let Accounts { clients, proxies, opened, .. } = &mut *self.accounts.lock();
        *opened = (*opened + 1) % PRUNE_THRESHOLD;
        if *opened == 0 {
            clients.remove_if(|account| account.strong_count() == 0);
            proxies.remove_if(|account| account.strong_count() == 0);
        }
        let slots = if is_proxy { proxies } else { clients };
        slots.add(address, Arc::downgrade(&account));
        account
    }

    /// Returns when to start serving a new connection from `client`, if it must wait.
    pub(super) fn delayed_start(&self, client: IpAddr) -> Option<Instant> {
        self.accounts.lock().backoff.next_start(client, Instant::now())
    }

    /// Returns whether evicted connections may still hold their memory. No input may be read in
    /// that time, or many connections could each allocate megabytes before the first is closed.
    pub(super) fn is_evicting(&self) -> bool {
        self.evictions_in_progress.load(Relaxed) > 0
    }

    /// Returns whether there is ample room for memory that a request can do without.
    pub(super) fn is_half_free(&self) -> bool {
        self.used_bytes.load(Relaxed) <= BUDGET_BYTES / 2
    }

    /// Returns how many more idle connections fit without an eviction.
    pub(super) fn free_sockets(&self) -> usize {
        BUDGET_BYTES.saturating_sub(self.used_bytes.load(Relaxed)) / self.base_bytes
    }

    /// Closes accounts until the usage is back at [`TARGET_BYTES`], and delays the next connections
    /// of heavy clients.
    fn evict(self: &Arc<Self>) {
        let Accounts { clients, proxies, backoff, .. } = &mut *self.accounts.lock();
        if self.used_bytes.load(Relaxed) <= BUDGET_BYTES {
            return;
        }
        let weight = |account: &Weak<Account>| {
            let bytes = account.upgrade().map(|account| account.bytes.load(Relaxed));
            bytes.filter(|bytes| *bytes != EVICTED).unwrap_or(0)
        };
        let mut evicted = proxies.evict_to(MAX_PROXY_BYTES, weight);
        let client_bytes = TARGET_BYTES.saturating_sub(proxies.iter().map(weight).sum());
        evicted.extend(clients.evict_to(client_bytes, weight));

        let now = Instant::now();
        backoff.remove_expired(now);
        for account in evicted.iter().filter_map(Weak::upgrade) {
            let bytes = account.bytes.swap(EVICTED, AcqRel);
            self.used_bytes.fetch_sub(bytes, Relaxed);
            if bytes >= HEAVY_BYTES {
                backoff.add(account.client, now);
            }
            account.eviction.cancel();
        }

        self.evictions_in_progress.fetch_add(1, Relaxed);
        let budget = self.clone();
        // The runtime is first in, first out. The connections close before this task starts, and
        // their streams and their connections to tasks in the next two rounds.
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
            budget.evictions_in_progress.fetch_sub(1, Relaxed);
        });
    }
}

impl Account {
    /// Charges a connection or request that holds `extra_bytes` more than the minimum.
    pub(super) fn charge(self: Arc<Self>, extra_bytes: usize) -> Charge {
        self.add(self.budget.base_bytes + extra_bytes);
        Charge { account: self, extra_bytes: extra_bytes.into() }
    }

    pub(super) fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.bytes.load(Relaxed) == EVICTED
    }

    fn add(&self, bytes: usize) {
        // The total grows first, so that a concurrent eviction cannot make it negative.
        let used = self.budget.used_bytes.fetch_add(bytes, Relaxed) + bytes;
        let is_charged = self.update(|balance| balance + bytes);
        if !is_charged {
            self.budget.used_bytes.fetch_sub(bytes, Relaxed);
        } else if used > BUDGET_BYTES {
            self.budget.evict();
        }
    }

    fn refund(&self, bytes: usize) {
        if self.update(|balance| balance - bytes) {
            self.budget.used_bytes.fetch_sub(bytes, Relaxed);
        }
    }

    /// Changes the balance, unless the account has been evicted. Returns whether it changed.
    fn update(&self, change: impl Fn(usize) -> usize) -> bool {
        let unless_evicted = |balance| (balance != EVICTED).then(|| change(balance));
        self.bytes.fetch_update(AcqRel, Acquire, unless_evicted).is_ok()
    }
}

impl Charge {
    pub(super) fn extra_bytes(&self) -> usize {
        self.extra_bytes.load(Relaxed)
    }

    /// Changes the charge above the minimum. Only one task may call this.
    pub(super) fn set_extra_bytes(&self, bytes: usize) {
        let old = self.extra_bytes.swap(bytes, Relaxed);
        if bytes > old {
            self.account.add(bytes - old);
        } else if bytes < old {
            self.account.refund(old - bytes);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.refund(self.account.budget.base_bytes + self.extra_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn evicts_the_client_with_the_most_memory_and_spares_proxies() {
        let budget = Budget::new(usize::MAX);
        let charge = |host: u8, is_proxy, bytes| {
            budget.open([192, 0, 2, host].into(), is_proxy, CancellationToken::new()).charge(bytes)
        };
        let proxy = charge(1, true, BUDGET_BYTES / 2);
        let modest: Vec<_> = (0..100).map(|_| charge(2, false, 0)).collect();
        let greedy = charge(3, false, BUDGET_BYTES / 4);
        assert!(!budget.is_evicting());
        greedy.set_extra_bytes(BUDGET_BYTES / 2);
        assert!(greedy.account.eviction.is_cancelled() && budget.is_evicting());
        assert!(budget.delayed_start([192, 0, 2, 3].into()).is_some());
        assert!(budget.delayed_start([192, 0, 2, 2].into()).is_none());
        assert!(!modest.iter().chain([&proxy]).any(|charge| charge.account.is_evicted()));
        proxy.set_extra_bytes(BUDGET_BYTES);
        assert!(proxy.account.is_evicted());
        greedy.set_extra_bytes(0);
        drop((proxy, modest, greedy));
        assert_eq!(budget.used_bytes.load(Relaxed), 0);
    }
}
