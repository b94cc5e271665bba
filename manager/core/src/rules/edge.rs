//! Edge nodes: the nodes that open ingress-mode ports and run the HTTP(S) ingress. By default, these
//! are all nodes. With constraints, the other nodes are private
//! (docs/internals/networking.md#edge-nodes).
//!
//! Edge nodes receive the keys of all certificates, so only attributes that an operator controls
//! can select them.

mod outages;

use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::v1::{EdgeNodes, FormerNode, NodeState, PublishMode};

use crate::rules::placement::{Constraint, ConstraintError, PlacementRules};
use crate::store::{Changes, Node, Object, Service, Store};

pub(crate) use outages::unserved;

const MAX_CONSTRAINT_LEN: usize = 1024;
/// Maximum number of node names in a summary or an error.
const MAX_NAMES: usize = 10;

/// Error returned when the edge nodes cannot be changed as requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EdgeError {
    /// A constraint cannot be parsed.
    #[error("cannot select edge nodes (example: node.labels.edge==true): {0}")]
    Syntax(#[from] ConstraintError),
    /// A constraint is too long or has control characters.
    #[error("invalid edge constraint: expected one line of at most {MAX_CONSTRAINT_LEN} bytes")]
    TooLarge,
    /// A constraint uses an attribute that a node can forge.
    #[error(
        "cannot select edge nodes with {0:?}: nodes report that attribute themselves, so any node \
         could obtain the TLS keys; use node.labels.NAME, node.role or node.id"
    )]
    SelfReported(String),
    /// The constraints select no node that is ready.
    #[error(
        "no ready node matches {0}, so published ports and routes would be unreachable; label a \
         node first with \"ctl node update --label-add NAME=VALUE NODE\""
    )]
    NoMatch(String),
    /// The remaining edge nodes cannot open a port that is served now.
    #[error(
        "none of the remaining edge nodes can serve {0}; \"ctl service ps\" and \"ctl ingress ls\" \
         show why. Free the port there first, or select other nodes"
    )]
    Unserved(String),
    /// A change to a node would leave no edge node in its place.
    #[error(
        "node {name} is an edge node and no other is ready, so published ports and routes would \
         be unreachable; first make another node match {constraints}, or run \"ctl cluster update \
         --edge-nodes all\""
    )]
    LastNode {
        /// The node.
        name: String,
        /// The cluster's constraints.
        constraints: String,
    },
}

/// Returns the constraints that select the edge nodes.
#[must_use]
pub fn constraints(store: &Store) -> &[String] {
    store.cluster().map_or(&[], |cluster| cluster.state.edge_constraints.as_slice())
}

/// Returns whether the cluster limits its edge nodes.
pub(crate) fn is_limited(store: &Store) -> bool {
    !constraints(store).is_empty()
}

/// Returns whether `node` is an edge node.
#[must_use]
pub fn includes(store: &Store, node: &Node) -> bool {
    !is_limited(store) || selects(&PlacementRules::from_constraints(constraints(store)), node)
}

/// Applies the rules. The stand-in of a lost node must also match with that node's labels, because
/// it would otherwise satisfy a negative constraint by lacking them.
fn selects(rules: &PlacementRules, node: &Node) -> bool {
    let with_labels = |former: &FormerNode| {
        let mut labeled = node.clone();
        labeled.spec.labels.clone_from(&former.labels);
        labeled.spec.labels.extend(node.spec.labels.clone());
        labeled
    };
    let matches = |node: &Node| rules.violation(node).is_none();
    matches(node) && node.spec.stands_in_for.iter().all(|former| matches(&with_labels(former)))
}

/// Returns the edge nodes, including those that are down.
pub fn nodes(store: &Store) -> impl Iterator<Item = &Arc<Node>> {
    matching(store, PlacementRules::from_constraints(constraints(store)))
}

fn matching(store: &Store, rules: PlacementRules) -> impl Iterator<Item = &Arc<Node>> {
    let matching = store.nodes().filter(move |node| selects(&rules, node));
    matching.filter(move |node| !store.is_isolated_from(node.id))
}

/// Returns whether the node serves clients. It still does while only its agent restarts.
fn is_ready(node: &Node) -> bool {
    node.status.state() == NodeState::Ready && !node.is_shutting_down()
}

/// Summarizes the edge nodes, or returns `None` if the cluster does not limit them.
#[must_use]
pub fn summary(store: &Store) -> Option<EdgeNodes> {
    let mut all: Vec<_> = is_limited(store).then(|| nodes(store).collect())?;
    all.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
    Some(EdgeNodes {
        constraints: constraints(store).to_vec(),
        total: all.len() as u32,
        ready: all.iter().filter(|node| is_ready(node)).count() as u32,
        names: all.iter().take(MAX_NAMES).map(|node| node.spec.name.clone()).collect(),
    })
}

/// Describes the ingress-mode ports that no node opens, because only private nodes have their host
/// address. This is not an error, because a floating address can move to an edge node.
pub fn port_warnings<'a>(
    store: &Store,
    services: impl Iterator<Item = &'a Arc<Service>>,
) -> Vec<String> {
    if !is_limited(store) {
        return Vec::new();
    }

    let mut warnings = Vec::new();
    for service in services {
        for port in service.spec.ports.iter().filter(|port| port.mode() == PublishMode::Ingress) {
            let Ok(address) = port.host_ip.parse::<IpAddr>() else { continue };
            let address = address.to_string();
            let has_address = |node: &Node| node.status.host_addresses.contains(&address);
            if !nodes(store).any(|node| has_address(node))
                && let Some(node) = store.nodes().find(|node| has_address(node))
            {
                warnings.push(format!(
                    "{} is not reachable at {address}, because {} is not an edge node; publish \
                     the port with \"mode: host\", or on an address of an edge node",
                    service.spec.name, node.spec.name
                ));
            }
        }
    }
    warnings.dedup();
    warnings
}

/// Checks new constraints. An empty list selects every node and is always valid.
///
/// # Errors
///
/// Returns an error if a constraint is invalid or unsafe, or no ready node that can serve the ports
/// matches.
pub fn check_constraints(store: &Store, texts: &[String]) -> Result<(), EdgeError> {
    if texts.is_empty() {
        return Ok(());
    }
    let fits = |text: &String| text.len() <= MAX_CONSTRAINT_LEN && !text.contains(char::is_control);
    if !texts.iter().all(fits) {
        return Err(EdgeError::TooLarge);
    }
    for text in texts {
        if text.parse::<Constraint>()?.is_self_reported() {
            return Err(EdgeError::SelfReported(text.clone()));
        }
    }
    let selected = || matching(store, PlacementRules::from_constraints(texts));
    if !selected().any(|node| is_ready(node)) {
        return Err(EdgeError::NoMatch(texts.join(" and ")));
    }
    check_ports(store, selected())
}

/// Returns whether a ready node that was private `before` has ports to open `after` a change.
#[must_use]
pub fn opens_ports(before: &Store, after: &Store) -> bool {
    let was_private = |node: &Node| before.node(node.id).is_some_and(|old| !includes(before, old));
    is_limited(before)
        && nodes(after).any(|node| is_ready(node) && was_private(node))
        && (after.dashboard_domain().is_some()
            || after.services().any(|service| service.is_published() && !service.is_stopped()))
}

/// Names a port, or the HTTP routes, that an edge node served `before` and that none serves `after`.
#[must_use]
pub fn lost_port(before: &Store, after: &Store) -> Option<String> {
    (&unserved(after, nodes(after)) - &unserved(before, nodes(before))).pop_first()
}

/// Checks that the `remaining` nodes serve everything that the present edge nodes serve.
fn check_ports<'a>(
    store: &Store,
    remaining: impl Iterator<Item = &'a Arc<Node>>,
) -> Result<(), EdgeError> {
    let mut lost = &unserved(store, remaining) - &unserved(store, nodes(store));
    lost.pop_first().map_or(Ok(()), |port| Err(EdgeError::Unserved(port)))
}

/// Checks that another edge node remains if `old` becomes `new` or, without `new`, is removed. The
/// commit then depends on that node, so that concurrent changes cannot remove both.
pub(crate) fn check_change(
    store: &Store,
    old: &Node,
    new: Option<&Node>,
    changes: &mut Changes,
) -> Result<(), EdgeError> {
    if !is_limited(store) || !includes(store, old) || new.is_some_and(|new| includes(store, new)) {
        return Ok(());
    }
    let others = || nodes(store).filter(|other| other.id != old.id);
    // Only a ready node needs a ready replacement.
    let other = others().find(|other| is_ready(other) || !is_ready(old));
    let other = other.ok_or_else(|| EdgeError::LastNode {
        name: old.spec.name.clone(),
        constraints: constraints(store).join(" and "),
    })?;
    changes.expect(&Object::Node(Arc::clone(other)));
    check_ports(store, others())
}

#[cfg(test)]
mod tests;
