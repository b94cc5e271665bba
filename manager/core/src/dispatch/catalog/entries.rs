//! The entries of one topic, with a log of recent changes so that the cost of a delta is
//! proportional to its size.

use std::collections::BTreeMap;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use prost::bytes::Bytes;

use crate::dispatch::resume::Digest;
use crate::store::{Key, SingletonId};

/// Base length of a topic's change log. The log grows by one for every `ENTRIES_PER_LOG_SLOT`
/// entries.
const MIN_LOG_LEN: usize = 64;
const ENTRIES_PER_LOG_SLOT: usize = 16;

/// The smallest possible key.
const MIN_KEY: Key = Key::Cluster(SingletonId);

/// An encoded [`AssignmentChange`](shoal_proto::v1::AssignmentChange) and its digest. Clones share
/// their buffer.
#[derive(Debug, Clone)]
pub(crate) struct Entry(pub(crate) Bytes, pub(crate) Digest);

impl Entry {
    pub(super) fn new(encoded: Bytes) -> Self {
        let digest = Digest::of_encoded(&encoded);
        Self(encoded, digest)
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.1 == other.1
    }
}

/// All entries of a topic. Clones are cheap, immutable snapshots.
#[derive(Debug, Clone, Default)]
pub(crate) struct Entries {
    all: OrdMap<Key, Entry>,
    /// Version of the last commit that changed an entry.
    version: u64,
    /// Recent changes, ordered by commit version.
    changes: OrdMap<(u64, Key), Changed>,
    /// Version of the latest commit for which `changes` may be incomplete.
    truncated_at: u64,
}

#[derive(Debug, Clone)]
struct Changed {
    /// The new entry, or `None` if it was removed.
    now: Option<Entry>,
    /// Whether the entry changed more than once in the commit, possibly back to its original value.
    repeated: bool,
}

/// Compares only the current entries, not the change log.
impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.all == other.all
    }
}

impl Entries {
    /// Creates an empty topic at `version`.
    pub(super) fn new(version: u64) -> Self {
        Self { version, truncated_at: version, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns whether both snapshots share the same map, using a pointer comparison.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        self.all.ptr_eq(&other.all)
    }

    pub(crate) fn get(&self, key: Key) -> Option<&Entry> {
        self.all.get(&key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Entry> {
        self.all.values()
    }

    /// Returns the keys from `first` onward.
    pub(super) fn keys_from(&self, first: Key) -> impl Iterator<Item = Key> + '_ {
        self.all.range(first..).map(|(key, _)| *key)
    }

    /// Inserts or removes an entry as part of commit `version`.
    pub(super) fn set(&mut self, version: u64, key: Key, entry: Option<Entry>) {
        match &entry {
            Some(entry) => drop(self.all.insert(key, entry.clone())),
            None => drop(self.all.remove(&key)),
        }
        self.version = version;
        if version > self.truncated_at {
            let repeated = self.changes.contains_key(&(version, key));
            self.changes.insert((version, key), Changed { now: entry, repeated });
        }
        while self.changes.len() > MIN_LOG_LEN + self.all.len() / ENTRIES_PER_LOG_SLOT {
            let Some(oldest) = self.changes.get_min().map(|(oldest, _)| *oldest) else { break };
            self.changes.remove(&oldest);
            self.truncated_at = oldest.0;
        }
    }

    /// Keeps the contents, but records them as changes that commit `version` made to `before`.
    pub(super) fn rebase(&mut self, before: &Self, version: u64) {
        if version > before.version {
            let target = std::mem::replace(self, before.clone());
            before.compare(&target).for_each(|(key, entry)| self.set(version, key, entry.cloned()));
        }
    }

    /// Returns the entries changed since `before`, with `None` for removals. Uses the change log if
    /// possible, which is cheaper than diffing the maps.
    pub(crate) fn since<'a>(&'a self, before: &'a Self) -> Differences<'a> {
        if !(self.truncated_at..=self.version).contains(&before.version) {
            return Box::new(before.compare(self));
        }

        let mut changed = BTreeMap::new();
        let mut repeated = Vec::new();
        for ((_, key), change) in self.changes.range((before.version + 1, MIN_KEY)..) {
            if changed.insert(*key, change.now.as_ref()).is_some() || change.repeated {
                repeated.push(*key);
            }
        }

        // Entries that changed repeatedly may be back to their original value.
        for key in repeated {
            if changed.get(&key) == Some(&before.get(key)) {
                changed.remove(&key);
            }
        }
        Box::new(changed.into_iter())
    }

    /// Returns the entries that differ in `now`, by diffing the maps.
    fn compare<'a>(&'a self, now: &'a Self) -> impl Iterator<Item = (Key, Option<&'a Entry>)> + 'a {
        self.all.diff(&now.all).map(|difference| match difference {
            DiffItem::Add(key, entry) | DiffItem::Update { new: (key, entry), .. } => {
                (*key, Some(entry))
            }
            DiffItem::Remove(key, _) => (*key, None),
        })
    }
}

pub(crate) type Differences<'a> = Box<dyn Iterator<Item = (Key, Option<&'a Entry>)> + 'a>;

#[cfg(test)]
mod tests {
    use shoal_proto::TaskId;

    use super::*;

    fn key(number: u64) -> Key {
        Key::Task(TaskId::from_bits(number.into()))
    }

    #[test]
    fn change_log_matches_full_diff() {
        let mut random = crate::testing::Lcg(1);
        let mut now = Entries::new(5);
        let mut all = vec![now.clone()];
        for version in 6..600 {
            for _ in 0..=random.below(4) {
                let (key, content) = (key(random.below(40)), random.below(4) as usize);
                let entry = (content > 0).then(|| Entry::new(Bytes::from(vec![1; content])));
                if now.get(key) != entry.as_ref() {
                    now.set(version, key, entry);
                }
            }
            for before in &all {
                let delta: Vec<_> = now.since(before).collect();
                assert_eq!(delta, before.compare(&now).collect::<Vec<_>>(), "{version}");
            }
            all.push(now.clone());
            if all.len() > 100 {
                all.remove(0);
            }
        }
        assert!(
            now.changes.len() <= MIN_LOG_LEN + 40 / ENTRIES_PER_LOG_SLOT && now.truncated_at > 500
        );
        // Unrelated history: the topic was recreated or comes from another manager.
        let mut recreated = Entries::new(700);
        recreated.set(700, key(1), Some(Entry::new(Bytes::from_static(b"new"))));
        assert_eq!(recreated.since(&now).count(), now.compare(&recreated).count());
        assert_eq!(Entries::default().since(&now).count(), now.all.len());
    }
}
