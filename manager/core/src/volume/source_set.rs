//! An index of mount sources that finds overlaps without comparing each pair of paths.

use std::path::Path;
use std::rc::Rc;

/// A set of volume names and host paths. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct SourceSet {
    /// Sorted by key, so that the contents of a directory follow it.
    entries: Rc<[Entry]>,
}

#[derive(Debug)]
struct Entry {
    key: String,
    source: String,
    /// Index of the nearest entry that contains this entry.
    parent: Option<usize>,
}

/// Returns a string that starts with the key of each directory that contains `source`. Comparing
/// keys is much faster than comparing the components of deep paths.
fn key_of(source: &str) -> String {
    let mut key = String::with_capacity(source.len() + 2);
    for component in Path::new(source).components() {
        key.push_str(&component.as_os_str().to_string_lossy());
        key.push('/');
    }
    key
}

impl FromIterator<String> for SourceSet {
    fn from_iter<I: IntoIterator<Item = String>>(sources: I) -> Self {
        let entry = |source: String| Entry { key: key_of(&source), source, parent: None };
        let mut entries: Vec<Entry> = sources.into_iter().map(entry).collect();
        entries.sort_by(|left, right| left.key.cmp(&right.key));
        entries.dedup_by(|left, right| left.key == right.key);

        for index in 1..entries.len() {
            entries[index].parent = nearest_container(&entries, index - 1, &entries[index].key);
        }
        Self { entries: entries.into() }
    }
}

/// Returns the innermost entry that contains `key`. Such an entry is, or contains, the entry at
/// `previous`, which is the last one that sorts before `key`.
fn nearest_container(entries: &[Entry], previous: usize, key: &str) -> Option<usize> {
    let mut candidates = std::iter::successors(Some(previous), |index| entries[*index].parent);
    candidates.find(|index| key.starts_with(&entries[*index].key))
}

impl SourceSet {
    /// Returns the sources that equal `source`, contain it or are below it.
    pub(crate) fn overlapping(&self, source: &str) -> Vec<&str> {
        self.search(&key_of(source)).map(|index| self.entries[index].source.as_str()).collect()
    }

    /// Returns whether a source of this set overlaps with a source of `other`.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let is_smaller = self.entries.len() <= other.entries.len();
        let (small, large) = if is_smaller { (self, other) } else { (other, self) };
        small.entries.iter().any(|entry| large.search(&entry.key).next().is_some())
    }

    /// Returns the indexes of the entries that overlap with `key`.
    fn search<'a>(&'a self, key: &'a str) -> impl Iterator<Item = usize> + 'a {
        let entries = &*self.entries;
        let position = entries.partition_point(|entry| entry.key.as_str() < key);
        let previous = position.checked_sub(1);
        let nearest = previous.and_then(|previous| nearest_container(entries, previous, key));

        let above = std::iter::successors(nearest, move |index| entries[*index].parent);
        let is_below = move |index: &usize| entries[*index].key.starts_with(key);
        above.chain((position..entries.len()).take_while(is_below))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::mounts::overlap;

    #[test]
    fn agrees_with_comparing_each_pair() {
        let sources = ["/", "/a", "/a-b", "/a/b", "/a/b/c", "/a/d", "/ab", "/b/c", "a", "ab"];
        for members in 0..1_u32 << sources.len() {
            let chosen = sources.iter().enumerate().filter(|(bit, _)| (members >> *bit) & 1 == 1);
            let chosen: Vec<&str> = chosen.map(|(_, source)| *source).collect();
            let set: SourceSet = chosen.iter().map(|source| (*source).to_owned()).collect();

            for source in sources.into_iter().chain(["/a/c", "/a//b/", "/b"]) {
                let mut expected = chosen.clone();
                expected.retain(|other| overlap(source, other));
                let mut found = set.overlapping(source);
                found.sort_unstable();
                assert_eq!(found, expected, "{source} in {chosen:?}");
            }
        }
    }
}
