//! Tracks and allocates a node's generic resources.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::GenericResource;

use super::node_usage::count_down;

/// The allocated generic resources of one node, by kind.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct GenericAllocations {
    kinds: BTreeMap<String, Kind>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Kind {
    /// Number of allocated unnamed units.
    count: u64,
    /// Number of holders of each named resource. A replacement task temporarily shares it with its
    /// predecessor.
    names: BTreeMap<String, usize>,
}

impl GenericAllocations {
    pub(super) fn add(&mut self, resources: &[GenericResource]) {
        for resource in resources {
            let kind = self.kinds.entry(resource.kind.clone()).or_default();
            kind.count = kind.count.saturating_add(resource.count);
            for name in &resource.names {
                *kind.names.entry(name.clone()).or_default() += 1;
            }
        }
    }

    /// Undoes [`Self::add`].
    pub(super) fn remove(&mut self, resources: &[GenericResource]) {
        for resource in resources {
            let Some(kind) = self.kinds.get_mut(&resource.kind) else { continue };
            kind.count = kind.count.saturating_sub(resource.count);
            resource.names.iter().for_each(|name| count_down(&mut kind.names, name));
        }
    }

    /// Returns the number of free units of a resource. Negative if the node now has fewer than are
    /// allocated.
    pub(super) fn free(&self, total: &GenericResource) -> i64 {
        let held = self.kinds.get(&total.kind);
        let sum = |count: u64, names: usize| {
            i64::try_from(count.saturating_add(names as u64)).unwrap_or(i64::MAX)
        };
        let held = held.map_or(0, |held| sum(held.count, held.names.len()));
        sum(total.count, total.names.len()) - held
    }

    /// Selects `count` free units, lowest names first, or returns `None` if there are too few.
    /// Resources in `handed_over` count as free.
    pub(super) fn pick(
        &self,
        total: &GenericResource,
        count: u64,
        handed_over: &[&GenericResource],
    ) -> Option<GenericResource> {
        let held = self.kinds.get(&total.kind);
        let kind = total.kind.clone();
        if total.names.is_empty() {
            let own = handed_over.iter().fold(0, |sum: u64, part| sum.saturating_add(part.count));
            let others = held.map_or(0, |held| held.count).saturating_sub(own);
            let is_enough = count <= total.count.saturating_sub(others);
            return is_enough.then(|| GenericResource { kind, count, names: Vec::new() });
        }
        let is_free = |name: &&String| {
            let holders = held.and_then(|held| held.names.get(*name)).copied().unwrap_or(0);
            let own = handed_over.iter().filter(|part| part.names.contains(*name)).count();
            holders <= own
        };
        let free: BTreeSet<&String> = total.names.iter().filter(is_free).collect();
        let wanted = usize::try_from(count).ok().filter(|wanted| *wanted <= free.len())?;
        let names = free.into_iter().take(wanted).cloned().collect();
        Some(GenericResource { kind, count: 0, names })
    }
}

#[cfg(test)]
mod tests;
