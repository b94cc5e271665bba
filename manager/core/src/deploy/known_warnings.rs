//! Omits the warnings about a stack's settings that its previous deploy has already given.
//!
//! They are found by checking the deployed stack again. Warnings about what a deploy does are given
//! each time, and those about what the cluster lacks are given again after a node has changed.

use super::{DeploySummary, WriterOptions, check_writers, host_warnings, sharing, traefik};
use crate::backup_policy;
use crate::clock_random::Context;
use crate::store::{Changes, Service, Stack, Store};

/// Removes the warnings from `summary` that also apply to the deployed stack `name`.
pub(super) fn remove(
    store: &Store,
    name: &str,
    summary: &mut DeploySummary,
    context: &mut Context<'_>,
) {
    let Some(stack) = store.stack_by_name(name).filter(|stack| !stack.is_implicit()) else {
        return;
    };
    if summary.warnings.is_empty() {
        return;
    }

    let spec = &*stack.spec;
    let services = spec.services.iter().flat_map(|declared| &declared.spec);
    let mut known = sharing::check(store, spec, services).unwrap_or_default();
    known.extend(
        backup_policy::deploy_warnings(store, spec).into_iter().map(|warning| warning.text),
    );
    known.extend(writer_warnings(store, stack, &summary.updated, context));
    if !have_nodes_changed(store, stack) {
        known.extend(traefik::placement_warning(store, spec));
    }

    summary.warnings.retain(|warning| !known.contains(warning));
}

/// Returns the warnings about how the `updated` services have written to their data so far.
fn writer_warnings(
    store: &Store,
    stack: &Stack,
    updated: &[String],
    context: &mut Context<'_>,
) -> Vec<String> {
    let mut unchanged = Changes::default();
    unchanged.update(context, stack.clone());
    for service in updated.iter().filter_map(|name| store.service_by_name(name)) {
        unchanged.update(context, Service::clone(service));
    }

    let checked = check_writers(store, WriterOptions::default(), context, &mut unchanged);
    let mut warnings = checked.unwrap_or_default();

    if have_nodes_changed(store, stack) {
        let about_hosts = host_warnings::collect(store, &unchanged, &mut Vec::new());
        warnings.retain(|warning| !about_hosts.contains(warning));
    }
    warnings
}

/// Returns whether a node has joined or was updated since `stack` last changed.
fn have_nodes_changed(store: &Store, stack: &Stack) -> bool {
    store.nodes().any(|node| node.meta.version > stack.meta.version)
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::DeployStackRequest;

    use crate::deploy::decide_deploy;
    use crate::testing::{Cluster, declared, node, stack_spec};

    fn warns_of_traefik(cluster: &mut Cluster) -> bool {
        let mut spec = stack_spec("app", &["web"]);
        let task = declared(&mut spec, "web").task.get_or_insert_default();
        let labels = &mut task.container.get_or_insert_default().labels;
        labels.insert("traefik.enable".to_owned(), "true".to_owned());

        let request = DeployStackRequest { spec: Some(spec), ..Default::default() };
        let (summary, changes) = cluster.propose(|store, context, changes| {
            decide_deploy(store, &request, Default::default(), context, changes)
        });
        cluster.apply(changes);
        summary.unwrap().warnings.iter().any(|warning| warning.contains("traefik.*"))
    }

    #[test]
    fn warning_about_the_cluster_returns_only_after_a_node_has_changed() {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        assert!(warns_of_traefik(&mut cluster));
        assert!(!warns_of_traefik(&mut cluster));

        cluster.put(node(2));
        assert!(warns_of_traefik(&mut cluster));
    }
}
