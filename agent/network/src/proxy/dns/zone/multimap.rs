//! A map from keys to the values that several sources contribute.

use std::borrow::Borrow;
use std::collections::BTreeMap;

/// Sorted values by key. A value stays until it has been removed as often as it was added, and a key
/// exists while it has a value.
#[derive(Debug, PartialEq)]
pub(super) struct MultiMap<K, V>(BTreeMap<K, Vec<V>>);

impl<K, V> Default for MultiMap<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord, V: Ord> MultiMap<K, V> {
    /// Adds a value once if `is_added`, and otherwise removes it once.
    pub(super) fn count(&mut self, key: K, value: V, is_added: bool) {
        if is_added {
            let values = self.0.entry(key).or_insert_with(|| Vec::with_capacity(1));
            let index = values.partition_point(|other| *other <= value);
            values.insert(index, value);
        } else if let Some(values) = self.0.get_mut(&key)
            && let Ok(index) = values.binary_search(&value)
        {
            values.remove(index);
            if values.is_empty() {
                self.0.remove(&key);
            }
        }
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&[V]>
    where
        K: Borrow<Q>,
    {
        self.0.get(key).map(Vec::as_slice)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
