//! Describes what a stack runs as a spec that can be deployed again.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use shoal_proto::v1::{PayloadKind, StackNetwork, StackPayload, StackService, StackSpec};

use super::diff;
use crate::rules::network_change;
use crate::rules::revision::{replicas, set_replicas};
use crate::secrets_configs::references_mut;
use crate::store::{Stack, Store};

/// Returns the snapshot of the named stack, which is empty if the stack does not exist.
///
/// Networks are keyed by name. Payloads are keyed by version ID, newest first, and have no data.
pub(super) fn take(store: &Store, name: &str) -> StackSpec {
    let Some(stack) = store.stack_by_name(name) else { return StackSpec::default() };
    let StackSpec { services, networks, payloads, .. } = excerpt(store, stack, |_| true);
    StackSpec { services, networks, payloads, ..(*stack.spec).clone() }
}

/// Returns a part of a snapshot: the services whose full names `is_wanted` accepts, with their
/// networks and payloads.
pub(super) fn excerpt(store: &Store, stack: &Stack, is_wanted: impl Fn(&str) -> bool) -> StackSpec {
    let declared = stack.spec.payloads.iter().filter_map(|payload| payload.spec.as_ref());
    // Project files of several stacks can have the same name, so they are found by reference.
    let declared = declared.filter(|spec| spec.kind() != PayloadKind::Files);
    let mut payloads: Vec<_> =
        declared.filter_map(|spec| store.newest_payload(spec.kind(), &spec.name)).collect();

    let mut services = Vec::new();
    let mut networks = BTreeMap::new();
    let wanted = store.stack_services(stack.id).filter(|service| is_wanted(&service.spec.name));
    for service in wanted.filter(|service| !service.removing) {
        let mut spec = (*service.spec).clone();
        for attached in spec.task.iter_mut().flat_map(|task| &mut task.networks) {
            if let Some(network) = attached.network_id.parse().ok().and_then(|id| store.network(id))
            {
                attached.network_id.clone_from(&network.spec.name);
                networks.insert(&network.spec.name, network);
            }
        }

        let used = references_mut(&mut spec);
        payloads.extend(used.filter_map(|used| store.payload(used.payload_id.parse().ok()?)));
        services.push(StackService {
            name: service.short_name.to_string(),
            spec: Some(spec),
            replicas_omitted: store
                .declaration(service)
                .and_then(|declared| declared.replicas_omitted),
        });
    }

    services.sort_by(|left, right| left.name.cmp(&right.name));
    payloads.sort_by_key(|payload| (Reverse(payload.number), payload.id));
    payloads.dedup_by_key(|payload| payload.id);

    let networks = networks.into_iter().map(|(name, network)| StackNetwork {
        key: name.clone(),
        spec: Some(network_change::pending_spec(store, network).unwrap_or(&network.spec).clone()),
        external: network.stack != Some(stack.id),
    });
    let payloads = payloads.into_iter().map(|payload| StackPayload {
        key: payload.id.to_string(),
        spec: Some((*payload.spec).clone()),
        external: payload.stack != Some(stack.id),
        ..StackPayload::default()
    });
    StackSpec {
        services,
        networks: networks.collect(),
        payloads: payloads.collect(),
        ..StackSpec::default()
    }
}

/// Adds the data of the stack's own payloads. If services used several versions of a payload, they
/// all get the version that was the newest.
pub(super) fn with_data(store: &Store, snapshot: &StackSpec) -> StackSpec {
    let mut spec = snapshot.clone();
    let mut newest = BTreeMap::new();
    for declared in spec.payloads.iter_mut().filter(|payload| !payload.external) {
        let Some(version) = declared.key.parse().ok().and_then(|id| store.payload(id)) else {
            continue;
        };
        let version = newest.entry((version.kind(), &version.spec.name)).or_insert(version);
        declared.spec = Some((*version.spec).clone());
        declared.data = version.data.to_vec();
    }
    spec
}

/// Returns whether two snapshots differ only by replica counts that deploys keep.
pub(super) fn is_equivalent(recorded: &StackSpec, current: &StackSpec) -> bool {
    let mut current = current.clone();
    for (old, new) in recorded.services.iter().zip(&mut current.services) {
        let count = old.spec.as_ref().and_then(replicas);
        let keeps_count = old.replicas_omitted() && new.replicas_omitted();
        if keeps_count && let Some((spec, count)) = new.spec.as_mut().zip(count) {
            set_replicas(spec, count);
        }
    }
    diff::is_empty(recorded, &current)
}

/// Returns whether `after` replaces a replica count above zero that was set since `recorded`.
pub(super) fn undoes_scale(recorded: &StackSpec, before: &StackSpec, after: &StackSpec) -> bool {
    let others = [recorded, after].map(diff::services);
    diff::services(before).into_iter().any(|(name, spec)| {
        let count = replicas(spec);
        count > Some(0)
            && others.iter().all(|all| all.get(name).copied().and_then(replicas) != count)
    })
}

/// Returns whether two snapshots differ by more than scaling and restarts.
pub(super) fn has_drifted(recorded: &StackSpec, current: &StackSpec) -> bool {
    let normalized = |snapshot: &StackSpec| {
        let mut snapshot = snapshot.clone();
        for spec in snapshot.services.iter_mut().filter_map(|service| service.spec.as_mut()) {
            set_replicas(spec, 0);
            spec.task.get_or_insert_default().force_update = 0;
        }
        snapshot
    };
    !diff::is_empty(&normalized(recorded), &normalized(current))
}
