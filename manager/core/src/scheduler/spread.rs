//! Spreads tasks over topology levels: picks the group with the fewest tasks of the service at each
//! level, then the best node in that group.
//!
//! Nodes only fill up during a run, so a node that rejects one task also rejects the next.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::node_usage::{Loads, NodeLoad};
use super::task_group::Rank;
use crate::rules::placement::Subject;

/// Index of the group, or branch, that contains all nodes.
const ROOT: usize = 0;

/// A service's task counts per group at each topology level.
#[derive(Debug)]
pub(super) struct Groups {
    levels: Vec<Subject>,
    /// The index of each group in `counts`, by the index of its parent and its own value.
    indexes: BTreeMap<(usize, String), usize>,
    counts: Vec<usize>,
}

impl Groups {
    /// Builds the counts, using `count` for the number of tasks on each node.
    pub(super) fn new(
        levels: Vec<Subject>,
        loads: &Loads,
        count: impl Fn(&NodeLoad) -> usize,
    ) -> Self {
        let mut groups = Self { levels, indexes: BTreeMap::new(), counts: vec![0] };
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
        let mut group = ROOT;
        for value in self.path(load) {
            group = *self.indexes.entry((group, value)).or_insert_with(|| {
                self.counts.push(0);
                self.counts.len() - 1
            });
            self.counts[group] += tasks;
        }
    }

    /// Returns the task count of the node's group at each level.
    pub(super) fn counts(&self, load: &NodeLoad) -> Vec<usize> {
        let mut group = Some(ROOT);
        let mut counts = Vec::new();
        for value in self.path(load) {
            group = group.and_then(|parent| self.indexes.get(&(parent, value)).copied());
            counts.push(group.map_or(0, |group| self.counts[group]));
        }
        counts
    }
}

/// A priority tree of candidate nodes, which avoids scanning all nodes for each identical task.
#[derive(Debug)]
pub(super) struct Tree {
    branches: Vec<Branch>,
}

/// A group of nodes. Only the groups of the last level hold the nodes themselves.
#[derive(Debug, Default)]
struct Branch {
    /// The groups of the next level, as (task count, branch index).
    children: BTreeSet<(usize, usize)>,
    /// Nodes, best first. Ranks are refreshed lazily: a stale rank is too optimistic, so it is
    /// corrected when it reaches the top.
    nodes: BinaryHeap<Reverse<(Rank, usize)>>,
}

impl Tree {
    pub(super) fn new(groups: &Groups, nodes: Vec<(Rank, usize)>, loads: &Loads) -> Self {
        // In the order of their paths, so that groups with equal counts are tried by value.
        let mut by_path: BTreeMap<Vec<String>, Vec<(Rank, usize)>> = BTreeMap::new();
        for (rank, index) in nodes {
            by_path.entry(groups.path(loads.at(index))).or_default().push((rank, index));
        }

        let mut branches = vec![Branch::default()];
        let mut indexes: BTreeMap<(usize, String), usize> = BTreeMap::new();
        for (path, nodes) in by_path {
            let counts = groups.counts(loads.at(nodes[0].1));
            let mut branch = ROOT;
            for (value, count) in path.into_iter().zip(counts) {
                let parent = branch;
                branch = *indexes.entry((parent, value)).or_insert_with(|| {
                    branches.push(Branch::default());
                    branches.len() - 1
                });
                branches[parent].children.insert((count, branch));
            }
            branches[branch].nodes = nodes.into_iter().map(Reverse).collect();
        }
        Self { branches }
    }

    /// Returns the best node that is not rejected. The node remains a candidate for later tasks.
    pub(super) fn take(
        &mut self,
        refused: &dyn Fn(usize) -> bool,
        rank: &dyn Fn(usize) -> Rank,
    ) -> Option<usize> {
        // The branches that lead to `current`, as (parent, task count, child). Each child is taken
        // out of its parent, and returns only if it has a node.
        let mut trail = Vec::new();
        let mut current = ROOT;
        let node = loop {
            if let Some((count, child)) = self.branches[current].children.pop_first() {
                trail.push((current, count, child));
                current = child;
            } else if let Some(node) = self.branches[current].best_node(refused, rank) {
                break node;
            } else {
                (current, _, _) = trail.pop()?;
            }
        };

        for (parent, count, child) in trail {
            self.branches[parent].children.insert((count + 1, child));
        }
        Some(node)
    }
}

impl Branch {
    fn best_node(
        &mut self,
        refused: &dyn Fn(usize) -> bool,
        rank: &dyn Fn(usize) -> Rank,
    ) -> Option<usize> {
        while let Some(Reverse((cached, index))) = self.nodes.pop() {
            if refused(index) {
                continue;
            }
            let current = rank(index);
            self.nodes.push(Reverse((current, index)));
            // With packing, a node's rank improves as it fills, so it stays the best.
            if current <= cached {
                return Some(index);
            }
        }
        None
    }
}
