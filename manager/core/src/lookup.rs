//! Finds objects by what people type. As in Docker the nearest counts: a whole id, a whole name, the beginning of an id
//! that only one has.

mod container;

use std::sync::Arc;

pub use container::{Named, container, is_services_name, named};

use crate::store::{Network, Node, Service, Stack, Store, Task};

/// Nothing, or too much, goes by that name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// Nothing does.
    #[error("no such {kind}: {name}")]
    Missing {
        /// "service", "stack", "node" or "task".
        kind: &'static str,
        /// As typed.
        name: String,
    },
    /// Several ids begin so.
    #[error("{name} is the beginning of {count} {kind} ids; give more of it")]
    Ambiguous {
        /// "service", "network", "node" or "task".
        kind: &'static str,
        /// As typed.
        name: String,
        /// How many.
        count: usize,
    },
    /// Several containers are called so.
    #[error("{name} is the name of several containers: {}; say which", candidates.join(", "))]
    Several {
        /// As typed.
        name: String,
        /// Names that only one has.
        candidates: Vec<String>,
    },
}

fn one<T>(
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

/// A service by full name or id.
///
/// # Errors
/// None or several go by that name.
pub fn service<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Service>, LookupError> {
    let by_id = name.parse().ok().and_then(|id| store.service(id));
    match by_id.or_else(|| store.service_by_name(name)) {
        Some(service) => Ok(service),
        None => one("service", name, store.services().map(|s| (s.id.to_string(), s))),
    }
}

/// A stack by its name alone: nobody is shown its id, whose beginning may be what another stack is to be called.
///
/// # Errors
/// None has that name.
pub fn stack<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Stack>, LookupError> {
    let missing = || LookupError::Missing { kind: "stack", name: name.to_owned() };
    store.stack_by_name(name).ok_or_else(missing)
}

/// A network by full name or id.
///
/// # Errors
/// None or several go by that name.
pub fn network<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Network>, LookupError> {
    let by_id = name.parse().ok().and_then(|id| store.network(id));
    match by_id.or_else(|| store.network_by_name(name)) {
        Some(network) => Ok(network),
        None => one("network", name, store.networks().map(|n| (n.id.to_string(), n))),
    }
}

/// A node by name or id.
///
/// # Errors
/// None or several go by that name.
pub fn node<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Node>, LookupError> {
    let by_id = name.parse().ok().and_then(|id| store.node(id));
    match by_id.or_else(|| store.node_by_name(name)) {
        Some(node) => Ok(node),
        None => one("node", name, store.nodes().map(|n| (n.id.to_string(), n))),
    }
}

/// A task by id, or by `SERVICE.SLOT`, which means the newest in that slot.
///
/// # Errors
/// None or several go by that name.
pub fn task<'a>(store: &'a Store, name: &str) -> Result<&'a Arc<Task>, LookupError> {
    let in_slot = name.rsplit_once('.').and_then(|(service, slot)| {
        let service = store.service_by_name(service)?;
        let tasks = store.service_tasks(service.id).filter(|task| task.slot.to_string() == slot);
        tasks.max_by_key(|task| task.order())
    });
    match in_slot {
        Some(task) => Ok(task),
        None if is_services_name(store, name) => {
            Err(LookupError::Missing { kind: "task", name: name.to_owned() })
        }
        None => one("task", name, store.tasks().map(|t| (t.id.to_string(), t))),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::{ServiceId, StackId};

    use super::{LookupError, service, stack};
    use crate::testing::{self, Cluster};

    #[test]
    fn a_stack_goes_by_its_name_alone() {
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
    fn a_whole_id_goes_before_a_name_and_that_before_the_beginning_of_an_id() {
        let mut cluster = Cluster::default();
        let id = |number| ServiceId::from_bits(number).to_string();
        cluster.put(testing::service(1, "web", 1));
        // Called like the beginning of all these ids, and like the whole of one.
        cluster.put(testing::service(2, &id(1)[..2], 1));
        cluster.put(testing::service(3, &id(1), 1));
        let found = |name: &str| service(&cluster.store, name).map(|service| service.id.bits());
        assert_eq!((found("web"), found(&id(1)), found(&id(1)[..2])), (Ok(1), Ok(1), Ok(2)));
        assert!(matches!(found(&id(1)[..3]), Err(LookupError::Ambiguous { count: 3, .. })));
    }
}
