//! Interprets what nodes report about the firewalls on their hosts.

use shoal_proto::v1::{Finding, FindingSeverity, HostCheck, NodeState};

use crate::rules::edge;
use crate::store::{Node, Store};

fn findings(node: &Node) -> impl Iterator<Item = &Finding> {
    let is_up = node.status.state() != NodeState::Down;
    node.status
        .findings()
        .iter()
        .filter(move |finding| is_up && finding.check() == HostCheck::Firewall)
}

/// Returns the finding that a firewall on the node blocks `port`, such as `443/tcp`.
#[must_use]
pub fn blocking<'a>(node: &'a Node, port: &str) -> Option<&'a Finding> {
    findings(node).find(|finding| finding.blocked_ports.iter().any(|blocked| blocked == port))
}

/// Returns whether every edge node that is not down blocks `port`.
pub(crate) fn is_blocked_everywhere(store: &Store, port: &str) -> bool {
    let mut nodes =
        edge::nodes(store).filter(|node| node.status.state() != NodeState::Down).peekable();
    nodes.peek().is_some() && nodes.all(|node| blocking(node, port).is_some())
}

/// Describes the firewall problems that affect a node's containers. Probes between hosts do not
/// show them.
pub fn container_errors(node: &Node) -> impl Iterator<Item = String> {
    findings(node)
        .filter(|finding| {
            finding.severity() == FindingSeverity::Error && finding.blocked_ports.is_empty()
        })
        .map(|finding| format!("node {}: {}", node.spec.name, finding.summary()))
}
