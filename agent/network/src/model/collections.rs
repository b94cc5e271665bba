//! Persistent collections for state that grows with the cluster.
//!
//! A clone takes constant time. Comparing two snapshots, with `==` or the functions here, skips the
//! tree nodes that they share, so it is cheap only if one was derived from the other by edits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

pub use imbl::{OrdMap, OrdSet};
use imbl::{ordmap, ordset};

/// Returns each key whose value differs, with its old and its new value, in key order.
pub fn map_changes<'a, K: Ord, V: PartialEq>(
    old: &'a OrdMap<K, V>,
    new: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    old.diff(new).map(|item| match item {
        ordmap::DiffItem::Add(key, new) => (key, None, Some(new)),
        ordmap::DiffItem::Update { old, new } => (new.0, Some(old.1), Some(new.1)),
        ordmap::DiffItem::Remove(key, old) => (key, Some(old), None),
    })
}

/// Returns each item that is in only one of the sets, and whether it was added.
pub fn set_changes<'a, T: Ord>(
    old: &'a OrdSet<T>,
    new: &'a OrdSet<T>,
) -> impl Iterator<Item = (&'a T, bool)> {
    old.diff(new).map(|item| match item {
        ordset::DiffItem::Add(item) => (item, true),
        ordset::DiffItem::Remove(item) => (item, false),
    })
}

/// Returns the entries that only one of the maps has, and whether each was added. For a changed
/// value, the new entry precedes the old one.
pub(crate) fn entry_changes<'a, K: Ord, V: PartialEq>(
    old: &'a OrdMap<K, V>,
    new: &'a OrdMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V, bool)> {
    map_changes(old, new).flat_map(|(key, old, new)| {
        new.map(|new| (key, new, true)).into_iter().chain(old.map(|old| (key, old, false)))
    })
}

/// Returns the items of `set` that are not in `other`.
pub(crate) fn only_in<'a, T: Ord>(
    set: &'a OrdSet<T>,
    other: &'a OrdSet<T>,
) -> impl Iterator<Item = &'a T> {
    set_changes(other, set).filter_map(|(item, is_added)| is_added.then_some(item))
}

/// Returns the keys that map to one of `values`, such as the containers on certain nodes. Reads the
/// whole map unless `values` is empty, which avoids a reverse index that every edit must maintain.
pub(crate) fn keys_with_values<'a, K: Ord, V: Ord>(
    map: &'a OrdMap<K, V>,
    values: &BTreeSet<V>,
) -> Vec<&'a K> {
    if values.is_empty() {
        return Vec::new();
    }
    map.iter().filter(|(_, value)| values.contains(*value)).map(|(key, _)| key).collect()
}

/// Sets or removes an entry. An equal value is left in place, so that snapshots keep sharing it.
pub fn set_entry<K: Ord + Clone, V: Clone + PartialEq>(
    map: &mut OrdMap<K, V>,
    key: &K,
    value: Option<V>,
) {
    if map.get(key) != value.as_ref() {
        match value {
            Some(value) => map.insert(key.clone(), value),
            None => map.remove(key),
        };
    }
}

/// A set to which several sources contribute. An item stays until it has been removed as often as it
/// was added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CountedSet<T: Ord> {
    items: OrdSet<T>,
    /// Number of additions after the first, where there are any.
    repeats: BTreeMap<T, usize>,
}

impl<T: Ord> Default for CountedSet<T> {
    fn default() -> Self {
        Self { items: OrdSet::new(), repeats: BTreeMap::new() }
    }
}

impl<T: Ord> Deref for CountedSet<T> {
    type Target = OrdSet<T>;

    fn deref(&self) -> &OrdSet<T> {
        &self.items
    }
}

impl<T: Ord + Clone> CountedSet<T> {
    /// Adds an item once if `is_added`, and otherwise removes it once.
    pub fn count(&mut self, item: T, is_added: bool) {
        match (is_added, self.repeats.get_mut(&item)) {
            (true, Some(repeats)) => *repeats += 1,
            (true, None) if self.items.contains(&item) => _ = self.repeats.insert(item, 1),
            (true, None) => _ = self.items.insert(item),
            (false, Some(1)) => _ = self.repeats.remove(&item),
            (false, Some(repeats)) => *repeats -= 1,
            (false, None) => _ = self.items.remove(&item),
        }
    }

    /// Replaces the `old` items of one source with its `new` ones.
    pub fn replace(&mut self, old: impl IntoIterator<Item = T>, new: impl IntoIterator<Item = T>) {
        new.into_iter().for_each(|item| self.count(item, true));
        old.into_iter().for_each(|item| self.count(item, false));
    }

    /// Acts like [`Self::replace`] for a source that is itself a persistent set.
    pub(crate) fn follow(&mut self, old: &OrdSet<T>, new: &OrdSet<T>) {
        set_changes(old, new).for_each(|(item, is_added)| self.count(item.clone(), is_added));
    }

    /// Returns the current items, in constant time.
    #[must_use]
    pub fn snapshot(&self) -> OrdSet<T> {
        self.items.clone()
    }
}
