//! Spreads tasks over topology levels: picks the group with the fewest tasks of the service at each
//! level, then the best node in that group.
//!
//! Nodes only fill up during a run, so a node that rejects one task also rejects the next.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::node_usage::{Loads, NodeLoad};
use super::task_group::Rank;
use crate::placement::Subject;

/// A service's task counts per group at each topology level.
#[derive(Debug, Default)]
pub(super) struct Groups {
    levels: Vec<Subject>,
    counts: BTreeMap<Vec<String>, usize>,
}

impl Groups {
    /// Builds the counts, using `count` for the number of tasks on each node.
    pub(super) fn new(
        levels: Vec<Subject>,
        loads: &Loads,
        count: impl Fn(&NodeLoad) -> usize,
    ) -> Self {
        let mut groups = Self { levels, counts: BTreeMap::new() };
        if !groups.levels.is_empty() {
            loads.iter().for_each(|load| groups.add(load, count(load)));
        }
        groups
    }

    /// Returns the node's value at each level. A missing label counts as an empty value.
    fn path(&self, load: &NodeLoad) -> Vec<String> {
        self.levels.iter().map(|level| level.value(&load.node).unwrap_or_default()).collect()
    }

    pub(super) fn add(&mut self, load: &NodeLoad, tasks: usize) {
        if self.levels.is_empty() {
            return;
        }
        let path = self.path(load);
        for level in 1..=path.len() {
            *self.counts.entry(path[..level].to_vec()).or_default() += tasks;
        }
    }

    /// Returns the task count of the node's group at each level.
    pub(super) fn counts(&self, load: &NodeLoad) -> Vec<usize> {
        let path = self.path(load);
        let count = |level| self.counts.get(&path[..level]).copied().unwrap_or(0);
        (1..=path.len()).map(count).collect()
    }
}

/// A priority tree of candidate nodes, which avoids scanning all nodes for each identical task.
#[derive(Debug)]
pub(super) enum Tree {
    /// A topology level, with its children ordered by (task count, child index).
    Inner { order: BTreeSet<(usize, usize)>, children: Vec<Tree> },
    /// Nodes, best first. Ranks are refreshed lazily: a stale rank is too optimistic, so it is
    /// corrected when it reaches the top.
    Leaf(BinaryHeap<Reverse<(Rank, usize)>>),
}

impl Tree {
    pub(super) fn new(groups: &Groups, nodes: Vec<(Rank, usize)>, loads: &Loads) -> Self {
        let nodes =
            nodes.into_iter().map(|(rank, index)| (groups.path(loads.at(index)), (rank, index)));
        Self::build(groups, &[], nodes.collect())
    }

    fn build(groups: &Groups, prefix: &[String], nodes: Vec<(Vec<String>, (Rank, usize))>) -> Self {
        let level = prefix.len();
        if level == groups.levels.len() {
            return Self::Leaf(nodes.into_iter().map(|(_, node)| Reverse(node)).collect());
        }
        let mut by_value: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for node in nodes {
            by_value.entry(node.0[level].clone()).or_default().push(node);
        }
        let (mut order, mut children) = (BTreeSet::new(), Vec::new());
        for (value, nodes) in by_value {
            let path: Vec<String> = prefix.iter().cloned().chain([value]).collect();
            let count = groups.counts.get(&path).copied().unwrap_or(0);
            order.insert((count, children.len()));
            children.push(Self::build(groups, &path, nodes));
        }
        Self::Inner { order, children }
    }

    /// Returns the best node that is not rejected. The node remains a candidate for later tasks.
    pub(super) fn take(
        &mut self,
        refused: &dyn Fn(usize) -> bool,
        rank: &dyn Fn(usize) -> Rank,
    ) -> Option<usize> {
        match self {
            Self::Inner { order, children } => {
                while let Some((count, child)) = order.pop_first() {
                    if let Some(index) = children[child].take(refused, rank) {
                        order.insert((count + 1, child));
                        return Some(index);
                    }
                }
                None
            }
            Self::Leaf(nodes) => {
                while let Some(Reverse((cached, index))) = nodes.pop() {
                    if refused(index) {
                        continue;
                    }
                    let current = rank(index);
                    nodes.push(Reverse((current, index)));
                    // With packing, a node's rank improves as it fills, so it stays the best.
                    if current <= cached {
                        return Some(index);
                    }
                }
                None
            }
        }
    }
}

/// Parses a service's spread preferences into topology levels.
pub(super) fn levels(service: &[String]) -> Vec<Subject> {
    service.iter().filter_map(|text| text.parse().ok()).collect()
}
