//! File descriptor quotas for untrusted clients of the proxy. Connections and queries over quota
//! are rejected, so that descriptors remain available for other clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shoal_lock::{Mutex, MutexGuard};

/// A shared pool of file descriptors. Each key may use a fixed fraction of what the other keys
/// leave free, so greedy users cannot exhaust the pool.
pub(crate) struct FdQuota<K> {
    capacity: usize,
    /// A key may use the capacity that the other keys leave free, divided by this value.
    divisor: usize,
    usage: Arc<Mutex<Usage<K>>>,
}

#[derive(Default)]
struct Usage<K> {
    total: usize,
    by_key: BTreeMap<K, usize>,
}

/// A reservation of file descriptors, released on drop.
pub(crate) struct FdPermit<K: Ord> {
    key: K,
    count: usize,
    usage: Arc<Mutex<Usage<K>>>,
}

impl<K: Ord + Copy> FdQuota<K> {
    pub(crate) fn new(capacity: usize, divisor: usize) -> Self {
        let usage = Usage { total: 0, by_key: BTreeMap::new() };
        Self { capacity, divisor, usage: Arc::new(Mutex::new(usage)) }
    }

    /// Reserves `count` descriptors for a key. Returns `None` if that would exceed its quota.
    pub(crate) fn try_acquire(&self, key: K, count: usize) -> Option<FdPermit<K>> {
        let mut usage = locked(&self.usage);
        let before = usage.by_key.get(&key).copied().unwrap_or_default();
        let own = before + count;
        let others = usage.total - before;
        if own > self.capacity.saturating_sub(others) / self.divisor {
            return None;
        }
        usage.total += count;
        usage.by_key.insert(key, own);
        Some(FdPermit { key, count, usage: Arc::clone(&self.usage) })
    }

    /// Returns whether no descriptors are reserved.
    pub(crate) fn is_unused(&self) -> bool {
        locked(&self.usage).total == 0
    }
}

impl<K: Ord> Drop for FdPermit<K> {
    fn drop(&mut self) {
        let mut usage = locked(&self.usage);
        usage.total -= self.count;
        if let Some(own) = usage.by_key.get_mut(&self.key) {
            *own -= self.count;
            if *own == 0 {
                usage.by_key.remove(&self.key);
            }
        }
    }
}

fn locked<K>(usage: &Mutex<Usage<K>>) -> MutexGuard<'_, Usage<K>> {
    usage.lock()
}

/// Raises the soft RLIMIT_NOFILE to the hard limit and returns the effective limit. The low default
/// only matters for select(2).
pub(crate) fn raise_fd_limit() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = if raised.is_ok() { maximum } else { current };
    files.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_each_key_and_leaves_capacity_for_others() {
        let share = FdQuota::new(16, 2);
        let first = share.try_acquire('a', 5).unwrap();
        let second = share.try_acquire('a', 3).unwrap();
        assert!(share.try_acquire('a', 1).is_none(), "exceeds the key's quota");
        let other = share.try_acquire('b', 4).unwrap();
        assert!(share.try_acquire('b', 1).is_none(), "more than half of what is left");
        assert!(share.try_acquire('c', 2).is_some(), "two greedy users must not exhaust the pool");
        drop((first, second));
        assert!(share.try_acquire('b', 4).is_some());
        assert!(share.try_acquire('a', 6).is_some());
        drop(other);
        assert!(locked(&share.usage).by_key.is_empty() && locked(&share.usage).total == 0);
    }
}
