//! What strangers may have of the proxy's open files. Each connection and each question takes some while it
//! lasts; who would take more than a share is refused, so that there are always files for the next.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A number of files that many use. Each may have one part in so many of what the others leave: however many
/// are greedy, something remains for the next.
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

/// Files that are taken until this is dropped.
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

    /// None when it would be too much.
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

    /// Whether nobody has any.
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

/// How many files this process may have open. The lower limit that a shell sets is for programs that use
/// select(2); it is raised as far as it goes.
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
    fn nobody_has_more_than_a_share_and_something_is_left_for_the_next() {
        let share = Share::new(16, 2);
        let first = share.take('a', 5).unwrap();
        let second = share.take('a', 3).unwrap();
        assert!(share.take('a', 1).is_none(), "more than its own");
        let other = share.take('b', 4).unwrap();
        assert!(share.take('b', 1).is_none(), "more than half of what is left");
        assert!(share.take('c', 2).is_some(), "two greedy ones have not all");
        drop((first, second));
        assert!(share.take('b', 4).is_some());
        assert!(share.take('a', 6).is_some());
        drop(other);
        assert!(locked(&share.taken).by.is_empty() && locked(&share.taken).all == 0);
    }
}
