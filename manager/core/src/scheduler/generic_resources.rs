//! What tasks hold of a node's generic resources, and what a task gets of the rest.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::GenericResource;

use super::node_usage::count_down;

/// All that is held of one node, by kind.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Held {
    kinds: BTreeMap<String, Kind>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Kind {
    /// Of those without names.
    count: u64,
    /// Those with names, and how many hold each: one that takes over has it together with the one
    /// before it.
    names: BTreeMap<String, usize>,
}

impl Held {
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

    /// How many of what the node has of a kind nobody holds; less than none when it has fewer by now.
    pub(super) fn free(&self, total: &GenericResource) -> i64 {
        let held = self.kinds.get(&total.kind);
        let sum = |count: u64, names: usize| {
            i64::try_from(count.saturating_add(names as u64)).unwrap_or(i64::MAX)
        };
        let held = held.map_or(0, |held| sum(held.count, held.names.len()));
        sum(total.count, total.names.len()) - held
    }

    /// So many of what the node has of a kind, the lowest names first; none when too few are free.
    /// What is handed over, of the same kind, counts as free.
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
