//! Refuses the task options that a node of the previous release would ignore.

use shoal_proto::v1::ServiceSpec;

use super::validate::{SpecError, invalid};
use crate::rules::version;
use crate::store::Store;

/// Checks that all nodes support the options that `spec` adds to its service.
///
/// An option that the service already has stays allowed, so that an old worker that joins later
/// blocks no deploy. The scheduler keeps the tasks off that worker.
pub(super) fn check(store: &Store, spec: &ServiceSpec) -> Result<(), SpecError> {
    for (feature, key) in version::task_features(spec.task()) {
        let is_in_use = store.service_by_name(&spec.name).is_some_and(|current| {
            version::task_features(current.spec.task()).contains(&(feature, key))
        });
        if !is_in_use {
            let object = format!("service {:?}", spec.name);
            version::require_on_all_nodes(store, feature)
                .map_err(|error| invalid(&object, format!("{key}: {error}")))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ClusterState, HealthCheck};

    use crate::deploy::deploy_stack;
    use crate::store::{self, Meta};
    use crate::testing::{Cluster, declared, node, stack_spec};

    #[test]
    fn http_check_needs_a_valid_target_and_upgraded_nodes() {
        for (managers, worker, target, expected) in [
            (10, 11, "80/up", Some("x-shoal-http: not all managers")),
            (11, 10, "80/up", Some("x-shoal-http: the agent on node-1 is too old")),
            (11, 11, "other:80/up", Some("x-shoal-http: expected a port")),
            (11, 11, "80/up", None),
        ] {
            let (mut cluster, mut host) = (Cluster::default(), node(1));
            let state = ClusterState { protocol: managers, ..ClusterState::default() };
            cluster.put(store::Cluster { meta: Meta::default(), state });
            host.description.protocol = worker;
            cluster.put(host);

            let mut spec = stack_spec("app", &["web"]);
            let task = declared(&mut spec, "web").task.get_or_insert_default();
            task.container.get_or_insert_default().healthcheck =
                Some(HealthCheck { http: target.to_owned(), ..HealthCheck::default() });
            let (result, _) = cluster.propose(|store, context, changes| {
                deploy_stack(store, spec.clone(), true, context, changes)
            });

            match expected {
                Some(text) => assert!(result.unwrap_err().to_string().contains(text), "{text}"),
                None => assert_eq!(result.err(), None),
            }
        }
    }
}
