//! Compares what services need from a host with the findings that nodes report.
//!
//! A node that reports nothing is assumed to have every feature.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{
    AlertCondition, EncryptionMode, Finding, FindingSeverity, HostCheck, HostFeature, NetworkSpec,
    Remedy, RemedyKind, TaskSpec,
};
use shoal_proto::{Advice, NetworkId, advice};

use crate::store::text::truncate;
use crate::store::{Node, Store};

/// Maximum number of findings of a node, and of ports in a finding.
const MAX_ITEMS: usize = 32;
/// Maximum length of a problem or fix in bytes.
const MAX_FINDING_LEN: usize = 1000;
/// Maximum number of node names in a message.
const MAX_NAMES: usize = 3;
/// Maximum number of notes in the cluster's status.
const MAX_NOTES: usize = 8;

/// Limits the size of a node's findings, and removes control characters.
#[must_use]
pub fn sanitize(findings: &[Finding]) -> Vec<Finding> {
    let line = |text: &str| truncate(text, MAX_FINDING_LEN).replace(char::is_control, " ");
    let port = |port: &String| truncate(port, "65534-65535/sctp".len());
    // A node may not send users to the page of another object.
    let remedy = |remedy: &Remedy| {
        let is_local = matches!(remedy.kind(), RemedyKind::PruneImages | RemedyKind::CheckPaths);
        let bounded = remedy.kind().with_command("", &line(&remedy.command));
        is_local.then(|| bounded.with_note(&line(&remedy.command_note)))
    };
    let sanitize = |finding: &Finding| Finding {
        problem: line(&finding.problem),
        fix: line(&finding.fix),
        blocked_ports: finding.blocked_ports.iter().take(MAX_ITEMS).map(port).collect(),
        standby_service: line(&finding.standby_service),
        remedies: finding.remedies.iter().filter_map(remedy).take(1).collect(),
        ..*finding
    };
    findings.iter().take(MAX_ITEMS).map(sanitize).collect()
}

pub(crate) fn lacks(node: &Node, feature: HostFeature) -> bool {
    node.status.findings().iter().any(|finding| finding.feature() == feature)
}

/// Returns the features without which a task cannot run. `new` has the networks that are not in
/// the store yet.
pub(crate) fn required(
    store: &Store,
    spec: &TaskSpec,
    new: &BTreeMap<NetworkId, &NetworkSpec>,
) -> BTreeSet<HostFeature> {
    let mut features = BTreeSet::new();
    if spec.container().userns_mode == "remapped" {
        features.insert(HostFeature::UserNamespaces);
    }

    let has_several_nodes = || store.nodes().nth(1).is_some();
    let find = |id: NetworkId| new.get(&id).copied().or_else(|| Some(&*store.network(id)?.spec));
    for network in
        spec.networks.iter().filter_map(|attached| find(attached.network_id.parse().ok()?))
    {
        if network.enable_ipv6 {
            features.insert(HostFeature::Ipv6);
        }
        features.extend(match &network.lan {
            Some(lan) if lan.driver == "ipvlan" => Some(HostFeature::Ipvlan),
            Some(_) => Some(HostFeature::Macvlan),
            None if has_several_nodes() => Some(HostFeature::Vxlan),
            None => None,
        });
    }
    features
}

/// Returns a phrase such as "nodes a, b, c and 2 more".
pub(crate) fn name_nodes(nodes: &[&Node]) -> String {
    let names: BTreeSet<&str> = nodes.iter().map(|node| node.spec.name.as_str()).collect();
    let first = names.into_iter().take(MAX_NAMES).collect::<Vec<_>>().join(", ");
    match nodes.len() {
        1 => format!("node {first}"),
        count if count <= MAX_NAMES => format!("nodes {first}"),
        count => format!("nodes {first} and {} more", count - MAX_NAMES),
    }
}

/// Returns the features that the cluster's services, backups and encryption need.
fn in_use(store: &Store) -> BTreeSet<HostFeature> {
    let mut used = BTreeSet::new();
    for service in store.services() {
        used.extend(required(store, service.spec.task(), &BTreeMap::new()));
    }
    let config = store.cluster().and_then(|cluster| cluster.state.backup.as_ref());
    let mut volumes = store.stacks().flat_map(|stack| &stack.spec.volumes);
    if config.is_some_and(|config| config.policy.is_some())
        || volumes.any(|volume| volume.backup.as_ref().is_some_and(|policy| !policy.disabled))
    {
        used.insert(HostFeature::Restic);
    }
    let setting = store.cluster().and_then(|cluster| cluster.state.encryption.as_ref());
    let is_encrypted = setting.is_some_and(|setting| setting.mode() == EncryptionMode::On);
    if is_encrypted && store.nodes().nth(1).is_some() {
        used.insert(HostFeature::Wireguard);
    }
    used
}

/// Returns whether the cluster's status shows a finding as a note. That includes a problem of the
/// agent until its alert is raised, which never happens if the loop that raises alerts is stalled.
fn is_note(store: &Store, node: &Node, finding: &Finding) -> bool {
    let condition = match finding.severity() {
        FindingSeverity::Note => return true,
        FindingSeverity::Unspecified => return false,
        FindingSeverity::Warning => AlertCondition::HostWarning,
        FindingSeverity::Error => AlertCondition::HostError,
    };
    if finding.check() != HostCheck::Agent {
        return false;
    }

    let id = node.id.to_string();
    !store.alerts().any(|alert| alert.condition == condition && alert.subject.id == id)
}

/// Summarizes the findings that raise no alert, for the cluster's status. Unused features are
/// omitted, except for cgroup controllers, which also measure usage.
#[must_use]
pub fn status_notes(store: &Store) -> Vec<Advice> {
    let used = in_use(store);
    let mut groups: BTreeMap<String, Vec<&Node>> = BTreeMap::new();
    for node in store.nodes().filter(|node| node.is_connected()) {
        let mut missing = Vec::new();
        let mut texts = BTreeSet::new();
        for note in node.status.findings().iter().filter(|found| is_note(store, node, found)) {
            match note.feature() {
                HostFeature::Unspecified => texts.extend([note.problem.clone()]),
                feature if note.check() == HostCheck::Cgroups || used.contains(&feature) => {
                    missing.push(feature.description())
                }
                _ => {}
            }
        }
        if !missing.is_empty() {
            texts.insert(format!("missing {}", missing.join(", ")));
        }
        texts.into_iter().for_each(|text| groups.entry(text).or_default().push(node));
    }

    let shown =
        groups.iter().take(MAX_NOTES).map(|(text, nodes)| format!("{}: {text}", name_nodes(nodes)));
    let rest = (groups.len() > MAX_NOTES).then(|| "there are more notes about hosts".to_owned());
    shown.chain(rest).map(|text| see_checks(&text)).collect()
}

/// Returns `text` with a reference to the checks of the nodes.
pub(crate) fn see_checks(text: &str) -> Advice {
    advice!("{text}; see \"{checks}\"", checks = RemedyKind::NodeChecks.of(""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, node};

    #[test]
    fn findings_of_a_node_are_bounded() {
        let all = sanitize(&vec![HostCheck::Disk.error("a\n".repeat(5000), "\x1b[2J"); 100]);
        assert_eq!((all.len(), all[0].problem.len()), (MAX_ITEMS, MAX_FINDING_LEN));
        assert_eq!(all[0].fix, " [2J");
    }

    #[test]
    fn finding_recommends_only_actions_on_its_own_node() {
        let prune = RemedyKind::PruneImages;
        for (remedy, expected) in [
            (
                prune.with_command("other", "ctl system prune"),
                vec![prune.with_command("", "ctl system prune")],
            ),
            (RemedyKind::RemoveVolume.of("db"), Vec::new()),
        ] {
            assert_eq!(sanitize(&[HostCheck::Disk.error("full", remedy)])[0].remedies, expected);
        }
    }

    #[test]
    fn nodes_share_a_note_that_omits_unused_features() {
        let mut cluster = Cluster::default();
        for mut node in (1..=5).map(node) {
            let note = |feature| HostCheck::Programs.note("", "").lacking(feature);
            node.status.warnings.get_or_insert_default().findings = vec![
                note(HostFeature::Git),
                HostCheck::Cgroups.note("", "").lacking(HostFeature::Cpusets),
            ];
            cluster.put(node);
        }
        let notes = status_notes(&cluster.store);
        assert!(notes.len() == 1 && notes[0].contains("2 more: missing cpusets;"), "{notes:?}");
    }
}
