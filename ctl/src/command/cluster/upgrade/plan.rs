//! Decides whether the versions permit an upgrade, and in which order the nodes are upgraded.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use semver::Version;
use shoal_proto::v1::{Node, NodeRole};
use shoal_proto::{OLDEST_NODE_PROTOCOL, PROTOCOL_VERSION};

use super::VERSION;
use super::health::Snapshot;

/// Finds a node by its name or full ID.
pub(super) fn find<'a>(nodes: &'a [Node], name: &str) -> anyhow::Result<&'a Node> {
    let by_id = nodes.iter().find(|node| node.id == name);
    let node = by_id.or_else(|| nodes.iter().find(|node| node.spec().name == name));
    node.with_context(|| format!("no such node: {name}; see \"ctl node ls\""))
}

pub(super) fn is_upgraded(node: &Node) -> bool {
    node.description().agent_version == VERSION
}

/// Returns the nodes to upgrade: the workers, the other managers, and then the leader.
pub(super) fn pending<'a>(nodes: &'a [Node], skipped: &BTreeSet<String>) -> Vec<&'a Node> {
    let mut pending: Vec<&Node> =
        nodes.iter().filter(|node| !is_upgraded(node) && !skipped.contains(&node.id)).collect();
    pending.sort_by_key(|&node| {
        (node.leader, node.spec().role() == NodeRole::Manager, &node.spec().name)
    });
    pending
}

/// Rejects a downgrade to `target`, and an upgrade that mixes releases that are not adjacent.
pub(super) fn check_versions(
    nodes: &[Node],
    skipped: &BTreeSet<String>,
    target: &str,
) -> anyhow::Result<()> {
    // A node that has never connected has no version.
    for node in nodes.iter().filter(|node| node.description().protocol != 0) {
        let name = &node.spec().name;
        let protocol = node.description().protocol;
        let version = &node.description().agent_version;
        let is_newer = protocol > PROTOCOL_VERSION || is_later(version, target);
        ensure!(
            !is_newer || skipped.contains(&node.id),
            "node {name} runs {version}, and this ctl would downgrade it to {target}; use the ctl of {version} or later"
        );
        ensure!(
            protocol >= OLDEST_NODE_PROTOCOL,
            "node {name} runs {version}, which this ctl cannot upgrade to {target}; upgrade one minor release at a time, each with its own ctl, or in a cluster of one node, install the package of {target} on it; remove a lost node with \"ctl node rm\""
        );
    }
    Ok(())
}

/// Returns whether `version` follows `target` (SemVer, item 11). Text that is no version does not.
fn is_later(version: &str, target: &str) -> bool {
    let both = Version::parse(version).ok().zip(Version::parse(target).ok());
    both.is_some_and(|(version, target)| version.cmp_precedence(&target).is_gt())
}

/// Lists what the operator should know before confirming.
pub(super) fn warnings(cluster: &Snapshot) -> Vec<String> {
    let alerts = cluster.status.alerts.iter();
    let mut warnings: Vec<String> = alerts.map(|alert| alert.summary.clone()).collect();
    if cluster.status.managers.unwrap_or_default().total < 3 {
        warnings.push("with fewer than three managers, the API pauses while a manager restarts; containers keep running".to_owned());
    }

    let specs = cluster.services().map(|(service, _)| service.spec());
    let fenced: Vec<&str> =
        specs.filter(|spec| spec.task().fenced).map(|spec| spec.name.as_str()).collect();
    if !fenced.is_empty() {
        warnings.push(format!(
            "these fenced services stop if an agent's restart outlasts their lease: {}; to extend it, run \"ctl cluster update --fencing-lease 1m\"",
            fenced.join(", ")
        ));
    }

    if cluster.nodes.iter().any(|node| node.description().protocol < PROTOCOL_VERSION) {
        warnings.push(format!(
            "an upgraded node cannot return to its old version; read the release notes of {VERSION} first"
        ));
    }
    warnings
}
