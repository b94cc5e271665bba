//! Resolves user-supplied names to objects. As in Docker, a full ID takes precedence over a name,
//! which takes precedence over a unique ID prefix.

mod container;

use std::sync::Arc;

use shoal_proto::NodeId;
pub use shoal_proto::lookup::LookupError;

pub use container::{container, is_service_name};

use crate::store::{Network, Node, Service, Stack, Store, Task, Volume};

fn by_id_prefix<T>(
    kind: &'static str,
    name: &str,
    candidates: impl Iterator<Item = (String, T)>,
) -> Result<T, LookupError> {
    let mut found: Vec<T> = candidates
        .filter(|(id, _)| !name.is_empty() && id.starts_with(name))
        .map(|(_, object)| object)
        .collect();
    match (found.len(), found.pop()) {
        (1, Some(object)) => Ok(object),
        (0, _) => Err(LookupError::Missing { kind, name: name.to_owned() }),
        (count, _) => Err(LookupError::Ambiguous { kind, name: name.to_owned(), count }),
    }
}

/// Finds a service by full name, ID or unique ID prefix.
///
/// # Errors
///
/// Returns an error unless exactly one service matches.
pub fn service<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Service>, LookupError> {
    let by_id = name.parse().ok().and_then(|id| store.service(id));
    match by_id.or_else(|| store.service_by_name(name)) {
        Some(service) => Ok(service),
        None => by_id_prefix(
            "service",
            name,
            store.services().map(|service| (service.id.to_string(), service)),
        ),
    }
}

/// Finds a stack by name. IDs are not accepted: users never see them, and a prefix could match the
/// intended name of another stack.
///
/// # Errors
///
/// Returns an error if no stack has that name.
pub fn stack<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Stack>, LookupError> {
    let missing = || LookupError::Missing { kind: "stack", name: name.to_owned() };
    store.stack_by_name(name).ok_or_else(missing)
}

/// Finds a cluster network by full name, ID or unique ID prefix.
///
/// # Errors
///
/// Returns an error unless exactly one network matches.
pub fn network<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Network>, LookupError> {
    let by_id = name.parse().ok().and_then(|id| store.network(id));
    let by_id = by_id.filter(|network| network.node().is_none());
    match by_id.or_else(|| store.network_by_name(name)) {
        Some(network) => Ok(network),
        None => by_id_prefix(
            "network",
            name,
            store.cluster_networks().map(|network| (network.id.to_string(), network)),
        ),
    }
}

/// Finds a network that the standalone containers of `node` can refer to. The name of a local
/// network takes precedence over that of a cluster network.
///
/// # Errors
///
/// Returns an error unless exactly one network matches.
pub fn network_for_node<'a>(
    store: &'a Store,
    node: NodeId,
    name: &str,
) -> Result<&'a Arc<Network>, LookupError> {
    if let Some(local) = store.local_networks(node).find(|local| local.spec.name == name) {
        return Ok(local);
    }
    network(store, name).or_else(|error| {
        let local = store.local_networks(node).map(|local| (local.id.to_string(), local));
        by_id_prefix("network", name, local).map_err(|_| error)
    })
}

/// Finds a node by name, ID or unique ID prefix.
///
/// # Errors
///
/// Returns an error unless exactly one node matches.
pub fn node<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Node>, LookupError> {
    let by_id = name.parse().ok().and_then(|id| store.node(id));
    match by_id.or_else(|| store.node_by_name(name)) {
        Some(node) => Ok(node),
        None => by_id_prefix("node", name, store.nodes().map(|node| (node.id.to_string(), node))),
    }
}

/// Finds a volume record by volume name, host path, `NAME@NODE` or full ID.
///
/// # Errors
///
/// Returns an error unless exactly one record matches.
pub fn volume<'a>(store: &'a Store, text: &str) -> Result<&'a Arc<Volume>, LookupError> {
    let by_id = text.parse().ok().and_then(|id| store.volume(id));
    if let Some(volume) = by_id.or_else(|| store.volume_by_name(text)) {
        return Ok(volume);
    }
    let mut found: Vec<_> = store.volumes_named(text.trim_end_matches('/')).collect();
    if let Some((name, node)) = text.rsplit_once('@').filter(|_| found.is_empty()) {
        found.extend(store.volumes_named(name).filter(|volume| volume.node_name == node));
    }
    match found[..] {
        [] => Err(LookupError::Missing { kind: "volume", name: text.to_owned() }),
        [volume] => Ok(volume),
        _ => Err(LookupError::AmbiguousVolume { name: text.to_owned(), count: found.len() }),
    }
}

/// Finds a task by ID, unique ID prefix or `SERVICE.SLOT`, which selects the newest task in the
/// slot.
///
/// # Errors
///
/// Returns an error unless exactly one task matches.
pub fn task<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Task>, LookupError> {
    let in_slot = name.rsplit_once('.').and_then(|(service, slot)| {
        let service = store.service_by_name(service)?;
        let tasks = store.service_tasks(service.id).filter(|task| task.slot.to_string() == slot);
        tasks.max_by_key(|task| task.order())
    });
    match in_slot {
        Some(task) => Ok(task),
        None if is_service_name(store, name) => {
            Err(LookupError::Missing { kind: "task", name: name.to_owned() })
        }
        None => by_id_prefix("task", name, store.tasks().map(|task| (task.id.to_string(), task))),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::{ServiceId, StackId};

    use super::{LookupError, service, stack};
    use crate::testing::{self, Cluster};

    #[test]
    fn stack_is_found_only_by_name() {
        let mut cluster = Cluster::default();
        cluster.put(testing::stack(1, "a"));
        let found = |name: &str| stack(&cluster.store, name).map(|stack| stack.spec.name.clone());
        assert_eq!(found("a"), Ok("a".to_owned()));
        let id = StackId::from_bits(1).to_string();
        for name in [&id[..1], &id[..24], &id, ""] {
            let name = name.to_owned();
            assert_eq!(found(&name), Err(LookupError::Missing { kind: "stack", name }));
        }
    }

    #[test]
    fn prefers_full_id_then_name_then_id_prefix() {
        let mut cluster = Cluster::default();
        let id = |number| ServiceId::from_bits(number).to_string();
        cluster.put(testing::service(1, "web", 1));
        // One service is named like the common ID prefix, and one like another service's full ID.
        cluster.put(testing::service(2, &id(1)[..2], 1));
        cluster.put(testing::service(3, &id(1), 1));
        let found = |name: &str| service(&cluster.store, name).map(|service| service.id.bits());
        assert_eq!((found("web"), found(&id(1)), found(&id(1)[..2])), (Ok(1), Ok(1), Ok(2)));
        assert!(matches!(found(&id(1)[..3]), Err(LookupError::Ambiguous { count: 3, .. })));
    }
}
