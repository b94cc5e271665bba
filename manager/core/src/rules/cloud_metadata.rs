//! Which services may reach cloud metadata services, and the block that follows an upgrade.
//!
//! An upgraded cluster starts to block once all nodes know the exceptions, because an older agent would
//! block every container. The services and standalone containers that exist at that time keep their
//! access.

use std::sync::Arc;

use shoal_proto::Timestamp;
use shoal_proto::api::time::timestamp;

use super::settings::Settings;
use super::version::Feature;
use crate::clock_random::Context;
use crate::store::{Changes, Service, Store};

const EXCEPTIONS: Feature = Feature { name: "blocking cloud metadata by default", since: 12 };
/// Maximum number of services that the cluster's status names.
const MAX_LISTED: usize = 10;

/// Returns whether the tasks of `service` are exempt from the cluster's block.
pub(crate) fn is_allowed_for(service: &Service) -> bool {
    service.spec.cloud_metadata.unwrap_or(service.keeps_cloud_metadata)
}

/// Returns when an upgrade turned the block on, unless an admin has chosen the setting since.
pub(crate) fn blocked_at(store: &Store) -> Option<Timestamp> {
    store.cluster()?.state.metadata_blocked_at
}

/// Returns whether an upgrade has yet to turn the block on.
#[must_use]
pub fn is_block_pending(store: &Store) -> bool {
    store.cluster().is_some_and(|cluster| cluster.state.pending_metadata_block)
}

/// Adds the next change towards a pending block, if no node is too old. Each service gets its own
/// commit, so that none exceeds the size limit.
pub fn continue_block(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    let Some(cluster) = store.cluster() else { return };
    if !is_block_pending(store) || EXCEPTIONS.require(store).is_err() {
        return;
    }

    let would_lose_access = |service: &&Arc<Service>| {
        service.spec.cloud_metadata.is_none() && !service.keeps_cloud_metadata
    };
    if let Some(service) = store.services().find(would_lose_access) {
        changes.update(context, Service { keeps_cloud_metadata: true, ..(**service).clone() });
        return;
    }

    let mut cluster = (**cluster).clone();
    cluster.state.pending_metadata_block = false;
    cluster.state.metadata_blocked_at = Some(timestamp(context.now));
    cluster.state.spec.get_or_insert_default().block_cloud_metadata = true;
    changes.update(context, cluster);
}

/// Returns the notes for `ctl status` on access that nobody has asked for.
#[must_use]
pub fn status_notes(store: &Store) -> Vec<String> {
    if is_block_pending(store) {
        return EXCEPTIONS.require(store).err().iter().map(ToString::to_string).collect();
    }

    let kept = store.services().filter(|service| service.keeps_cloud_metadata);
    let mut names: Vec<&str> = kept.map(|service| service.spec.name.as_str()).collect();
    if names.is_empty() || !Settings::from_store(store).block_cloud_metadata {
        return Vec::new();
    }
    names.sort_unstable();
    let others = match names.len().saturating_sub(MAX_LISTED) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    names.truncate(MAX_LISTED);
    vec![format!(
        "these services have kept their access to cloud metadata in an upgrade: {}{others}; set \
         x-shoal-cloud-metadata to false, or to true where a service uses its node's role",
        names.join(", ")
    )]
}

#[cfg(test)]
mod tests {
    use shoal_proto::PROTOCOL_VERSION;
    use shoal_proto::v1::{ClusterState, ServiceSpec};

    use super::*;
    use crate::rules::revision;
    use crate::store::{self, Meta};
    use crate::testing::{Cluster, node, service};

    fn settle(cluster: &mut Cluster) {
        for _ in 0..5 {
            cluster.commit(|store, context, changes| continue_block(store, context, changes));
        }
    }

    fn put_node(cluster: &mut Cluster, protocol: u32) {
        let mut worker = node(1);
        worker.description.protocol = protocol;
        cluster.put(worker);
    }

    #[test]
    fn upgrade_waits_for_all_nodes_and_spares_existing_services_until_a_spec_decides() {
        let mut cluster = Cluster::default();
        let state = ClusterState {
            protocol: PROTOCOL_VERSION,
            pending_metadata_block: true,
            ..ClusterState::default()
        };
        cluster.put(store::Cluster { meta: Meta::default(), state });
        put_node(&mut cluster, EXCEPTIONS.since - 1);
        let old = service(1, "old", 1);
        cluster.put(old.clone());
        settle(&mut cluster);
        assert!(!Settings::from_store(&cluster.store).block_cloud_metadata);
        assert!(status_notes(&cluster.store)[0].contains("node-1 is too old"));

        put_node(&mut cluster, PROTOCOL_VERSION);
        settle(&mut cluster);
        cluster.put(service(2, "new", 1));
        settle(&mut cluster);
        assert!(Settings::from_store(&cluster.store).block_cloud_metadata);
        assert!(!is_allowed_for(cluster.store.service_by_name("new").unwrap()));
        assert!(status_notes(&cluster.store)[0].contains("upgrade: old;"));

        for (cloud_metadata, expected) in
            [(None, true), (Some(false), false), (None, false), (Some(true), true)]
        {
            cluster.commit(|store, context, changes| {
                let spec = ServiceSpec { cloud_metadata, sticky: true, ..(*old.spec).clone() };
                let stored = store.service(old.id).unwrap();
                revision::with_spec(store, stored, spec, "updated", context)
                    .put(store, context, changes);
            });
            let updated = cluster.store.service(old.id).unwrap();
            assert_eq!(is_allowed_for(updated), expected, "{cloud_metadata:?}");
            assert_eq!(updated.spec_version, old.spec_version, "no task is replaced");
        }
        assert!(status_notes(&cluster.store).is_empty());
    }
}
