//! Warns about services that need a feature which some of their possible nodes lack, or an
//! address that no edge node has.

use std::collections::BTreeMap;

use shoal_proto::v1::{BackupPolicy, HostFeature, Mount, MountType, NodeAvailability, Remedy};

use crate::backup_policy::cluster_policy;
use crate::rules::host_features::{lacks, name_nodes, required, see_checks};
use crate::rules::placement::PlacementRules;
use crate::store::{Change, Changes, Node, Object, Store};

/// Returns the warnings for the services that `changes` creates or updates, and adds their actions
/// to `remedies`.
pub(super) fn collect(store: &Store, changes: &Changes, remedies: &mut Vec<Remedy>) -> Vec<String> {
    let mut services = BTreeMap::new();
    let mut networks = BTreeMap::new();
    let mut policies = BTreeMap::new();
    for change in changes.as_slice() {
        let Change::Put { object, .. } = change else { continue };
        match object {
            Object::Service(service) if !service.removing => {
                services.insert(&service.spec.name, service);
            }
            Object::Network(network) => {
                networks.insert(network.id, &*network.spec);
            }
            Object::Stack(stack) => {
                let volumes = stack.spec.volumes.iter();
                policies
                    .extend(volumes.filter_map(|volume| {
                        Some((volume.name.as_str(), volume.backup.as_ref()?))
                    }));
            }
            _ => {}
        }
    }

    let is_backed_up = |mount: &Mount| {
        let declared: Option<&BackupPolicy> = policies.get(mount.source.as_str()).copied();
        mount.r#type() == MountType::Volume
            && !mount.source.is_empty()
            && declared.or(cluster_policy(store)).is_some_and(|policy| !policy.disabled)
    };
    let ports = crate::rules::edge::port_warnings(store, services.values().copied());

    // Services with the same problem share a warning.
    let mut problems: BTreeMap<(String, &str), Vec<&str>> = BTreeMap::new();
    for (name, service) in services {
        let task = service.spec.task();
        let container = task.container();
        let rules = PlacementRules::from_spec(task);

        let limits = container
            .limit_features()
            .into_iter()
            .map(|feature| (feature, "will run there without them"));
        let mut required = required(store, task, &networks);
        // The scheduler has its own filter for encryption.
        if required.contains(&HostFeature::Vxlan) && crate::rules::encryption::is_on(store) {
            required.insert(HostFeature::Wireguard);
        }
        let required = required.into_iter().map(|feature| (feature, "cannot run there"));
        let backups = container.mounts.iter().any(is_backed_up);
        let backups = backups.then_some((HostFeature::Restic, "cannot be backed up there"));

        for (feature, effect) in limits.chain(required).chain(backups) {
            if let Some(cause) = describe_lacking_nodes(store, &rules, feature) {
                problems.entry((cause, effect)).or_default().push(name);
            }
        }
    }

    let warnings = problems.into_iter().map(|((cause, effect), names)| {
        see_checks(&format!("{cause}, so {} {effect}", names.join(", "))).into_text(remedies)
    });
    warnings.chain(ports).collect()
}

/// Names the nodes that satisfy `rules` but lack `feature`. Returns `None` if there are none.
fn describe_lacking_nodes(
    store: &Store,
    rules: &PlacementRules,
    feature: HostFeature,
) -> Option<String> {
    let is_affected = |node: &&Node| {
        lacks(node, feature)
            && node.spec.availability() != NodeAvailability::Drain
            && rules.violation(node).is_none()
    };
    let nodes: Vec<&Node> = store.nodes().map(|node| &**node).filter(is_affected).collect();
    if nodes.is_empty() {
        return None;
    }

    let verb = if nodes.len() == 1 { "lacks" } else { "lack" };
    Some(format!("{} {verb} {}", name_nodes(&nodes), feature.description()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_proto::v1::HostCheck;

    use super::*;
    use crate::store::Service;
    use crate::testing::{Cluster, attached, network, node, service, task_spec_of};

    #[test]
    fn deploy_warns_only_about_features_that_a_possible_node_lacks() {
        let (mut cluster, mut host) = (Cluster::default(), node(1));
        host.spec.name = "pi".to_owned();
        let missing = [HostFeature::MemoryLimits, HostFeature::Ipv6, HostFeature::Restic];
        host.status.warnings.get_or_insert_default().findings =
            missing.map(|feature| HostCheck::Kernel.note("", "").lacking(feature)).to_vec();
        cluster.put(host);
        let mut new = network(1, "net", "10.0.0.0/24");
        Arc::make_mut(&mut new.spec).enable_ipv6 = true;
        let mut warnings = |service: &Service| {
            cluster.with(|store, context| {
                let mut changes = Changes::default();
                changes.put(context, new.clone());
                changes.put(context, service.clone());
                collect(store, &changes, &mut Vec::new()).join("\n")
            })
        };
        let mut web = service(1, "web", 1);
        assert_eq!(warnings(&web), "");

        let task = task_spec_of(&mut web);
        task.container.get_or_insert_default().limits.get_or_insert_default().memory_bytes = 1;
        task.networks.push(attached(&new));
        let text = warnings(&web);
        assert!(text.contains("node pi lacks IPv6, so web cannot run there"), "{text}");
        assert!(text.contains("lacks memory limits, so web will run there without"), "{text}");

        let placement = task_spec_of(&mut web).placement.get_or_insert_default();
        placement.constraints.push("node.labels.size==large".to_owned());
        assert_eq!(warnings(&web), "");
    }
}
