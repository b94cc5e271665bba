//! Refuses the parts of a service's spec that a node of the previous release would lose or ignore.

use shoal_proto::v1::ServiceSpec;

use super::validate::{SpecError, invalid};
use crate::rules::version::spec_features;
use crate::store::Store;

/// Checks that all nodes support the features that `spec` adds to its service.
///
/// A feature that the service already has stays allowed, so that an old worker that joins later
/// blocks no deploy. The scheduler keeps the tasks off that worker.
pub(super) fn check(store: &Store, spec: &ServiceSpec) -> Result<(), SpecError> {
    for feature in spec_features(spec) {
        let current = store.service_by_name(&spec.name);
        let is_in_use =
            current.is_some_and(|current| spec_features(&current.spec).any(|used| used == feature));
        if !is_in_use {
            feature
                .require(store)
                .map_err(|error| invalid(&format!("service {:?}", spec.name), error.to_string()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_proto::PROTOCOL_VERSION;
    use shoal_proto::v1::{ClusterState, ContainerSpec};

    use crate::deploy::deploy_stack;
    use crate::rules::version::TEST_LABEL;
    use crate::store::{self, Meta};
    use crate::testing::{Cluster, declared, node, stack_spec};

    const NEW: u32 = PROTOCOL_VERSION;
    const OLD: u32 = PROTOCOL_VERSION - 1;

    type Edit = fn(&mut ContainerSpec);

    fn add_node(cluster: &mut Cluster, number: u128, protocol: u32) {
        let mut host = node(number);
        host.description.protocol = protocol;
        cluster.put(host);
    }

    fn cluster(managers: u32, worker: u32) -> Cluster {
        let mut cluster = Cluster::default();
        let state = ClusterState { protocol: managers, ..ClusterState::default() };
        cluster.put(store::Cluster { meta: Meta::default(), state });
        add_node(&mut cluster, 1, worker);
        cluster
    }

    /// Deploys a service with `edit`, and returns the error.
    fn refusal(cluster: &mut Cluster, edit: Edit) -> Option<String> {
        let mut spec = stack_spec("app", &["web"]);
        let task = declared(&mut spec, "web").task.get_or_insert_default();
        edit(task.container.get_or_insert_default());
        let result = cluster.commit(|store, context, changes| {
            deploy_stack(store, spec.clone(), true, context, changes)
        });
        result.err().map(|error| error.to_string())
    }

    fn use_new_feature(container: &mut ContainerSpec) {
        container.labels.insert(TEST_LABEL.to_owned(), String::new());
    }

    #[test]
    fn only_a_deploy_with_a_new_feature_waits_for_all_nodes() {
        let use_old_feature: Edit =
            |container| container.healthcheck.get_or_insert_default().http = "80/up".to_owned();
        let cases: [(u32, u32, Edit, Option<&str>); 6] = [
            (OLD, NEW, use_new_feature, Some("newest-feature: not all managers")),
            (NEW, OLD, use_new_feature, Some("newest-feature: the agent on node-1 is too old")),
            (NEW, 0, use_new_feature, Some("ctl cluster upgrade")),
            (NEW, NEW, use_new_feature, None),
            (OLD, OLD, use_old_feature, None),
            // The nodes of a restored backup.
            (NEW, 9, use_old_feature, None),
        ];
        for (managers, worker, edit, expected) in cases {
            let error = refusal(&mut cluster(managers, worker), edit);
            match expected {
                Some(text) => assert!(error.unwrap().contains(text), "{text}"),
                None => assert_eq!(error, None),
            }
        }
    }

    #[test]
    fn old_worker_that_joins_later_blocks_no_deploy() {
        let mut cluster = cluster(NEW, NEW);
        assert_eq!(refusal(&mut cluster, use_new_feature), None);
        add_node(&mut cluster, 2, OLD);
        assert_eq!(refusal(&mut cluster, use_new_feature), None);
    }

    #[test]
    fn http_check_needs_a_valid_target() {
        let error = refusal(&mut cluster(NEW, NEW), |container| {
            container.healthcheck.get_or_insert_default().http = "other:80/up".to_owned();
        });
        assert!(error.unwrap().contains("x-shoal-http: expected a port"));
    }
}
