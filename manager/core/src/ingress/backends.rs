//! How the proxies reach a service's tasks: in which network namespace, and with which CAs.

use std::collections::BTreeMap;
use std::iter::successors;

use shoal_proto::NetworkId;
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{HttpRoute, PayloadReference, TaskSpec, UpdateState};

use crate::store::{Attachment, Service, Store, Task};

/// Maximum length of a chain of `network_mode: service:` references that is followed.
pub(super) const MAX_CHAIN_LEN: usize = 16;
/// Number of bytes by which a replaced CA file may exceed the new file and still be trusted.
const MAX_FORMER_CA_EXCESS: usize = 8 << 10;

fn mode(spec: &TaskSpec) -> NamespaceMode<'_> {
    NamespaceMode::parse(&spec.container().network_mode)
}

/// Returns whether tasks of this spec join the network namespace of their node or of another task.
pub(crate) fn shares_namespace(spec: &TaskSpec) -> bool {
    matches!(mode(spec), NamespaceMode::Host | NamespaceMode::Service(_))
}

fn is_reachable(store: &Store, network: NetworkId) -> bool {
    store
        .network(network)
        .is_some_and(|network| !network.spec.internal && network.spec.lan.is_none())
}

/// Returns the spec that defines the network namespace of a service's tasks.
pub(crate) fn namespace_spec<'a>(store: &'a Store, service: &'a Service) -> Option<&'a TaskSpec> {
    let next =
        |spec: &&'a TaskSpec| store.service_by_name(mode(spec).service()?)?.spec.task.as_ref();
    successors(service.spec.task.as_ref(), next).take(MAX_CHAIN_LEN).last()
}

/// Returns whether a service's tasks run in the network namespaces of their nodes.
pub(crate) fn uses_host_network(store: &Store, service: &Service) -> bool {
    namespace_spec(store, service).is_some_and(|spec| mode(spec) == NamespaceMode::Host)
}

/// Returns whether the proxies can connect to a service's tasks.
pub(crate) fn is_routable(store: &Store, service: &Service) -> bool {
    let mut attached = namespace_spec(store, service).into_iter().flat_map(|spec| &spec.networks);
    uses_host_network(store, service)
        || attached
            .any(|attachment| attachment.network_id.parse().is_ok_and(|id| is_reachable(store, id)))
}

/// A network namespace that a task has joined.
pub(crate) enum SharedNamespace<'a> {
    Host,
    /// The namespace of another task, whose default route is on this network.
    Task(&'a Attachment),
}

/// Returns the namespace that a task has joined, if the proxies can reach it.
pub(crate) fn shared_namespace<'a>(
    store: &'a Store,
    task: &'a Task,
) -> Option<SharedNamespace<'a>> {
    let next = |task: &&'a Task| -> Option<&'a Task> {
        let service = mode(&task.spec).service()?;
        let owner = task.colocated_tasks.iter().find(|colocated| colocated.service == service)?;
        store.task(owner.task).filter(|owner| owner.holds_resources()).map(|owner| &**owner)
    };
    let first = shares_namespace(&task.spec).then_some(task);
    let owner = successors(first, next).take(MAX_CHAIN_LEN).last()?;
    if mode(&owner.spec) == NamespaceMode::Host {
        return Some(SharedNamespace::Host);
    }

    let priority = |held: &&Attachment| {
        let id = held.network.to_string();
        let attached = owner.spec.networks.iter().find(|requested| requested.network_id == id);
        attached
            .and_then(|requested| requested.interface.as_ref())
            .map_or(0, |interface| interface.gateway_priority)
    };
    let reachable = owner.networks.iter().filter(|held| is_reachable(store, held.network));
    // Reverse, because `max_by_key` returns the last of equal elements.
    reachable.rev().max_by_key(priority).map(SharedNamespace::Task)
}

/// Returns the CA files for a route's tasks and for its auth service.
pub(crate) fn ca_references(route: &HttpRoute) -> impl Iterator<Item = &PayloadReference> {
    route.backend_ca().into_iter().chain(route.auth_ca())
}

/// Returns the contents of the routes' password and CA files, by payload ID.
pub(crate) fn files(
    store: &Store,
    service: &Service,
    routes: &[HttpRoute],
) -> BTreeMap<String, String> {
    let passwords = routes.iter().flat_map(|route| &route.basic_auth).map(|used| (used, false));
    let cas = routes.iter().flat_map(ca_references).map(|used| (used, true));
    let ids: BTreeMap<&String, bool> =
        passwords.chain(cas).map(|(used, is_ca)| (&used.payload_id, is_ca)).collect();

    let files = ids.into_iter().filter_map(|(id, is_ca)| {
        let data = &store.payload(id.parse().ok()?)?.data;
        let text =
            if is_ca { certificates(data) } else { String::from_utf8_lossy(data).into_owned() };
        Some((id.clone(), text))
    });
    let mut files: BTreeMap<String, String> = files.collect();

    for (id, former) in former_cas(store, service) {
        let former = former.parse().ok().and_then(|id| store.payload(id));
        // Only the current file counts against the quota.
        if let (Some(pem), Some(former)) = (files.get_mut(id), former)
            && former.data.len() <= pem.len() + MAX_FORMER_CA_EXCESS
        {
            pem.push_str(&certificates(&former.data));
        }
    }
    files
}

/// Maps the payload ID of each CA that an unfinished update introduces to that of the CA it
/// replaces. The old tasks serve requests with their old certificates until the update ends.
fn former_cas<'a>(store: &'a Store, service: &'a Service) -> BTreeMap<&'a str, &'a str> {
    use UpdateState::{Paused, RollbackPaused, RollingBack, Updating};
    let mut pairs = BTreeMap::new();
    if !matches!(service.update.state(), Updating | Paused | RollingBack | RollbackPaused) {
        return pairs;
    }
    let former =
        store.revisions(service.id).rfind(|revision| revision.spec_version != service.spec_version);
    for old in former.into_iter().flat_map(|revision| &revision.spec.routes) {
        let Some(old_ca) = old.backend_ca() else { continue };
        let new = service.routes().iter().find(|new| new.host == old.host && new.path == old.path);
        if let Some(new_ca) = new.and_then(HttpRoute::backend_ca).filter(|ca| *ca != old_ca) {
            pairs.insert(new_ca.payload_id.as_str(), old_ca.payload_id.as_str());
        }
    }
    pairs
}

/// Returns only the certificates of a PEM file, so that a CA's key never reaches a proxy.
pub(crate) fn certificates(pem: &[u8]) -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let text = String::from_utf8_lossy(pem);
    let blocks = text.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
    blocks
        .filter(|(base64, _)| base64.is_ascii())
        .flat_map(|(base64, _)| [BEGIN, base64, END, "\n"])
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn ca_file_loses_its_private_key() {
        let block = |label: &str| format!("-----BEGIN {label}-----\nAA\n-----END {label}-----\n");
        let file = ["PRIVATE KEY", "CERTIFICATE", "PRIVATE KEY"].map(block).concat();
        assert_eq!(super::certificates(file.as_bytes()), block("CERTIFICATE"));
    }
}
