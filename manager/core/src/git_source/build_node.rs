//! Chooses the node that builds the images of a source.

use shoal_proto::api::git_source::BuildNode;
use shoal_proto::v1::{NodeAvailability, NodeState};
use shoal_proto::{NodeId, stable_hash};

use crate::rules::placement::PlacementRules;
use crate::store::{Node, Store};

/// Chooses a node that meets all `constraints` for the builds of `stack`, and those that an admin
/// has `imposed` on its source. Without either, the `leader` builds.
///
/// The choice does not depend on load, so a stack keeps its node and with it its build cache. A hash
/// spreads the stacks, and moves only those of a node that leaves (rendezvous hashing).
#[must_use]
pub fn choose(
    store: &Store,
    stack: &str,
    constraints: &[String],
    imposed: &[String],
    leader: Option<NodeId>,
) -> BuildNode {
    if constraints.is_empty() && imposed.is_empty() {
        return BuildNode::Leader;
    }

    // An image is built for its node's platform, unless the project names another.
    let usual_platform = leader.and_then(|id| store.node(id)?.description.platform.as_ref());
    let rank = |node: &Node| {
        let has_other_platform = node.description.platform.as_ref() != usual_platform;
        let is_leader = Some(node.id) == leader;
        let hash = stable_hash(format!("{stack} {}", node.id));
        (has_other_platform, node.condition().is_some(), is_leader, node.raft_id.is_some(), hash)
    };

    let rules = PlacementRules::from_constraints(constraints);
    let imposed_rules = PlacementRules::from_imposed(imposed);
    let allowed = store.nodes().filter(|node| imposed_rules.violation(node).is_none());
    let matching = allowed.filter(|node| rules.violation(node).is_none());
    match matching.filter(|node| can_build(store, node)).min_by_key(|node| rank(node)) {
        None => BuildNode::Unavailable { constraints: [constraints, imposed].concat() },
        Some(node) if Some(node.id) == leader => BuildNode::Leader,
        Some(node) => BuildNode::Other {
            id: node.id.to_string(),
            name: node.spec.name.clone(),
            platform: node.description.platform.clone().unwrap_or_default(),
        },
    }
}

/// Returns whether a node takes builds. A paused node does, so that it can be kept free of tasks.
fn can_build(store: &Store, node: &Node) -> bool {
    node.status.state() == NodeState::Ready
        && node.spec.availability() != NodeAvailability::Drain
        && !node.is_shutting_down()
        && !store.is_isolated_from(node.id)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::num::NonZeroU64;

    use super::*;
    use crate::testing::{Cluster, node};

    /// Returns a cluster with the leader 1, the manager 2, and the workers 3 and 4.
    fn cluster(change_last: fn(&mut Node)) -> Cluster {
        let mut cluster = Cluster::default();
        for number in 1..=4_u64 {
            let mut node = node(number.into());
            node.raft_id = NonZeroU64::new(number).filter(|_| number <= 2);
            node.spec.labels.insert("number".to_owned(), number.to_string());
            if number == 4 {
                change_last(&mut node);
            }
            cluster.put(node);
        }
        cluster
    }

    /// Returns the nodes that 32 stacks build on.
    fn chosen(cluster: &Cluster, constraints: &[&str]) -> String {
        let constraints: Vec<String> =
            constraints.iter().map(|rule| format!("node.labels.number{rule}")).collect();
        let mut names = BTreeSet::new();
        for stack in 0..32 {
            let leader = Some(NodeId::from_bits(1));
            names.insert(
                match choose(&cluster.store, &stack.to_string(), &constraints, &[], leader) {
                    BuildNode::Leader => "leader".to_owned(),
                    BuildNode::Other { name, .. } => name,
                    BuildNode::Unavailable { .. } => "none".to_owned(),
                },
            );
        }
        Vec::from_iter(names).join(" ")
    }

    #[test]
    fn all_constraints_apply_and_workers_come_before_managers() {
        let cluster = cluster(|_| ());
        assert_eq!(chosen(&cluster, &[]), "leader");
        assert_eq!(chosen(&cluster, &[">0"]), "node-3 node-4");
        assert_eq!(chosen(&cluster, &["<3"]), "node-2");
        assert_eq!(chosen(&cluster, &["<2"]), "leader");
        assert_eq!(chosen(&cluster, &[">2", "!=3"]), "node-4");
        assert_eq!(chosen(&cluster, &[">2", "<3"]), "none");
    }

    #[test]
    fn source_cannot_choose_a_node_against_an_imposed_constraint() {
        let cluster = cluster(|_| ());
        let (imposed, leader) = (["node.role==worker".to_owned()], Some(NodeId::from_bits(1)));
        let choose_with = |own: &[String]| choose(&cluster.store, "app", own, &imposed, leader);

        assert!(matches!(choose_with(&[]), BuildNode::Other { .. }));
        let managers = ["node.role==manager".to_owned()];
        assert!(matches!(choose_with(&managers), BuildNode::Unavailable { .. }));
    }

    #[test]
    fn leader_does_not_stand_in_for_a_node_that_cannot_build() {
        let with = |change: fn(&mut Node)| chosen(&cluster(change), &["==4"]);
        assert_eq!(with(|node| node.spec.set_availability(NodeAvailability::Pause)), "node-4");
        assert_eq!(with(|node| node.spec.set_availability(NodeAvailability::Drain)), "none");
        assert_eq!(with(|node| node.status.set_state(NodeState::Down)), "none");
    }
}
