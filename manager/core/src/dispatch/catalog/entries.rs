//! What nodes are told under one topic, and what has become of it lately: what is new for a session costs as much
//! as has changed, however much there is.

use std::collections::BTreeMap;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use prost::bytes::Bytes;

use crate::store::{Key, Only};

/// So many changes are remembered of each topic, and one more for so many things under it.
const FEW: usize = 64;
const PART: usize = 16;

/// No key comes before it.
const FIRST: Key = Key::Cluster(Only);

/// One thing, as an encoded [`AssignmentChange`](shoal_proto::v1::AssignmentChange). All clones are the same bytes,
/// and mostly known to be by their place.
#[derive(Debug, Clone)]
pub(crate) struct Entry(pub(crate) Bytes);

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        let is_same = self.0.as_ptr() == other.0.as_ptr() && self.0.len() == other.0.len();
        is_same || self.0 == other.0
    }
}

/// All things under a topic. A clone costs a few pointers and stays as it was.
#[derive(Debug, Clone, Default)]
pub(crate) struct Entries {
    all: OrdMap<Key, Entry>,
    /// Of the last commit that has changed any.
    version: u64,
    /// What commits have changed lately, by their versions.
    changes: OrdMap<(u64, Key), Changed>,
    /// Of the last commit that `changes` may lack something of.
    forgotten: u64,
}

#[derive(Debug, Clone)]
struct Changed {
    /// None: it is gone.
    now: Option<Entry>,
    /// More than once in that commit: it may be what it was before.
    again: bool,
}

/// Nodes are told the same, whatever has led there.
impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.all == other.all
    }
}

impl Entries {
    /// Nothing yet, as of that commit.
    pub(super) fn begin(version: u64) -> Self {
        Self { version, forgotten: version, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether nothing has changed between the two, by a look at a pointer.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.all.ptr_eq(&other.all)
    }

    pub(crate) fn get(&self, key: Key) -> Option<&Entry> {
        self.all.get(&key)
    }

    /// That one, and all that come after it.
    pub(super) fn keys_from(&self, first: Key) -> impl Iterator<Item = Key> + '_ {
        self.all.range(first..).map(|(key, _)| *key)
    }

    /// Puts a thing there with that commit, or takes it away.
    pub(super) fn set(&mut self, version: u64, key: Key, entry: Option<Entry>) {
        match &entry {
            Some(entry) => drop(self.all.insert(key, entry.clone())),
            None => drop(self.all.remove(&key)),
        }
        self.version = version;
        if version > self.forgotten {
            let again = self.changes.contains_key(&(version, key));
            self.changes.insert((version, key), Changed { now: entry, again });
        }
        while self.changes.len() > FEW + self.all.len() / PART {
            let Some(oldest) = self.changes.get_min().map(|(oldest, _)| *oldest) else { break };
            self.changes.remove(&oldest);
            self.forgotten = oldest.0;
        }
    }

    /// What has changed since `before`, each with what it is now; without an entry: it is gone from here. A
    /// comparison of the two would find the same, by a look at the neighbours of all that has changed.
    pub(crate) fn since<'a>(&'a self, before: &'a Self) -> Differences<'a> {
        if !(self.forgotten..=self.version).contains(&before.version) {
            return Box::new(before.compare(self));
        }
        let (mut changed, mut again) = (BTreeMap::new(), Vec::new());
        for ((_, key), one) in self.changes.range((before.version + 1, FIRST)..) {
            if changed.insert(*key, one.now.as_ref()).is_some() || one.again {
                again.push(*key);
            }
        }
        // Those may have become what they were.
        for key in again {
            if changed.get(&key) == Some(&before.get(key)) {
                changed.remove(&key);
            }
        }
        Box::new(changed.into_iter())
    }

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
    fn what_is_remembered_is_what_a_comparison_finds() {
        let mut random = crate::testing::Lcg(1);
        let mut now = Entries::begin(5);
        let mut all = vec![now.clone()];
        for version in 6..600 {
            for _ in 0..=random.below(4) {
                let (key, content) = (key(random.below(40)), random.below(4) as usize);
                let entry = (content > 0).then(|| Entry(Bytes::from(vec![1; content])));
                if now.get(key) != entry.as_ref() {
                    now.set(version, key, entry);
                }
            }
            for before in &all {
                let told: Vec<_> = now.since(before).collect();
                assert_eq!(told, before.compare(&now).collect::<Vec<_>>(), "{version}");
            }
            all.push(now.clone());
            if all.len() > 100 {
                all.remove(0);
            }
        }
        assert!(now.changes.len() <= FEW + 40 / PART && now.forgotten > 500);
        // Not of this line: it was emptied, or is another manager's.
        let mut anew = Entries::begin(700);
        anew.set(700, key(1), Some(Entry(Bytes::from_static(b"new"))));
        assert_eq!(anew.since(&now).count(), now.compare(&anew).count());
        assert_eq!(Entries::default().since(&now).count(), now.all.len());
    }
}
