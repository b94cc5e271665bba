//! File descriptor quotas for untrusted clients of the proxy. Connections and queries over quota
//! are rejected, so that descriptors remain available for other clients.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A shared pool of file descriptors. Each key may use a fixed fraction of what the other keys
/// leave free, so greedy users cannot exhaust the pool.
pub(crate) struct Share<K> {
    all: usize,
    part: usize,
    taken: Arc<Mutex<Taken<K>>>,
}

#[derive(Default)]
struct Taken<K> {
    all: usize,
    by: BTreeMap<K, usize>,
}

/// A reservation of file descriptors, released on drop.
pub(crate) struct Files<K: Ord> {
    by: K,
    count: usize,
    taken: Arc<Mutex<Taken<K>>>,
}

impl<K: Ord + Copy> Share<K> {
    pub(crate) fn new(all: usize, part: usize) -> Self {
        let taken = Taken { all: 0, by: BTreeMap::new() };
        Self { all, part, taken: Arc::new(Mutex::new(taken)) }
    }

    /// Reserves `count` descriptors for a key. Returns `None` if that would exceed its quota.
    pub(crate) fn take(&self, by: K, count: usize) -> Option<Files<K>> {
        let mut taken = locked(&self.taken);
        let before = taken.by.get(&by).copied().unwrap_or_default();
        let own = before + count;
        let others = taken.all - before;
        if own > self.all.saturating_sub(others) / self.part {
            return None;
        }
        taken.all += count;
        taken.by.insert(by, own);
        Some(Files { by, count, taken: Arc::clone(&self.taken) })
    }

    /// Returns whether no descriptors are reserved.
    pub(crate) fn is_whole(&self) -> bool {
        locked(&self.taken).all == 0
    }
}

impl<K: Ord> Drop for Files<K> {
    fn drop(&mut self) {
        let mut taken = locked(&self.taken);
        taken.all -= self.count;
        if let Some(own) = taken.by.get_mut(&self.by) {
            *own -= self.count;
            if *own == 0 {
                taken.by.remove(&self.by);
            }
        }
    }
}

fn locked<K>(taken: &Mutex<Taken<K>>) -> MutexGuard<'_, Taken<K>> {
    taken.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Raises the soft RLIMIT_NOFILE to the hard limit and returns the effective limit. The low default
/// only matters for select(2).
pub(crate) fn limit() -> usize {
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
        let share = Share::new(16, 2);
        let first = share.take('a', 5).unwrap();
        let second = share.take('a', 3).unwrap();
        assert!(share.take('a', 1).is_none(), "exceeds the key's quota");
        let other = share.take('b', 4).unwrap();
        assert!(share.take('b', 1).is_none(), "more than half of what is left");
        assert!(share.take('c', 2).is_some(), "two greedy users must not exhaust the pool");
        drop((first, second));
        assert!(share.take('b', 4).is_some());
        assert!(share.take('a', 6).is_some());
        drop(other);
        assert!(locked(&share.taken).by.is_empty() && locked(&share.taken).all == 0);
    }
}
