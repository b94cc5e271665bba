//! An index that finds the port ranges that overlap a given range.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::model::desired::{Protocol, PublishedPort};
use crate::model::port_range::PortRange;

/// Ports of one protocol, on any address.
pub(crate) type Ports = (Protocol, PortRange);

/// Largest distance between the first and the last port in each size class. It bounds how far before
/// a port an overlapping range of that class can start.
const SIZE_CLASSES: [u16; 4] = [0, 15, 255, u16::MAX];

/// Protocol, size class and ports.
type Key = (Protocol, u16, PortRange);

/// Values by their ports. Ranges may overlap and repeat.
#[derive(Debug, Clone)]
pub(crate) struct PortIndex<T>(BTreeMap<Key, Vec<T>>);

impl<T> Default for PortIndex<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> PortIndex<T> {
    pub(crate) fn insert(&mut self, (protocol, ports): Ports, value: T) {
        let class = SIZE_CLASSES.into_iter().find(|class| ports.last - ports.first <= *class);
        let key = (protocol, class.unwrap_or(u16::MAX), ports);
        self.0.entry(key).or_insert_with(|| Vec::with_capacity(1)).push(value);
    }

    /// Returns the values that have any of `ports`, those of single ports first.
    pub(crate) fn overlapping(&self, ports: Ports) -> impl Iterator<Item = &T> {
        self.entries(ports).flat_map(|(_, values)| values)
    }

    /// Removes and returns the values that have any of `ports`.
    pub(crate) fn take_overlapping(&mut self, ports: Ports) -> Vec<T> {
        let keys: Vec<Key> = self.entries(ports).map(|(key, _)| *key).collect();
        keys.iter().filter_map(|key| self.0.remove(key)).flatten().collect()
    }

    fn entries(&self, ports: Ports) -> impl Iterator<Item = (&Key, &Vec<T>)> {
        let near = SIZE_CLASSES.into_iter().flat_map(move |class| self.0.range(keys(ports, class)));
        near.filter(move |(key, _)| key.2.overlaps(ports.1))
    }
}

/// Returns the keys of a size class that may overlap `ports`.
fn keys((protocol, ports): Ports, class: u16) -> RangeInclusive<Key> {
    let first = PortRange::from(ports.first.saturating_sub(class));
    (protocol, class, first)..=(protocol, class, PortRange { first: ports.last, last: u16::MAX })
}

impl PublishedPort {
    /// Returns the key of this mapping in a [`PortIndex`].
    pub(crate) fn index_key(&self) -> Ports {
        (self.protocol, self.host_range())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_exactly_the_overlapping_ranges() {
        let ends = [1, 2, 16, 17, 256, 257, 9000, u16::MAX];
        let all = ends.into_iter().flat_map(|first| ends.map(|last| PortRange { first, last }));
        let all: Vec<_> = all.filter(|range| range.first <= range.last).collect();
        let mut index = PortIndex::default();
        all.iter().for_each(|range| index.insert((Protocol::Tcp, *range), *range));
        for &wanted in &all {
            let mut found = index.clone().take_overlapping((Protocol::Tcp, wanted));
            found.sort();
            assert!(found.iter().eq(all.iter().filter(|ports| ports.overlaps(wanted))), "{wanted}");
            assert_eq!(index.overlapping((Protocol::Udp, wanted)).count(), 0);
        }
    }
}
