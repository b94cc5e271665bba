//! Attaches standalone containers to cluster networks and allocates their addresses. Also decides what
//! a container that is modeled on a service (`run --like`) receives of that service.

use std::sync::Arc;

use shoal_proto::v1::{ContainerConfig, NetworkAttachmentSpec, NodeRole, TaskSpec, TaskState};
use shoal_proto::{ContainerId, NetworkId, NodeId, ServiceId};

use crate::allocator;
use crate::clock_random::Context;
use crate::rules::lookup::{self, LookupError};
use crate::store::text::MAX_NAME_LEN;
use crate::store::{Attachment, Changes, Container, Meta, Object, Service, Store};

/// A node's request to set the cluster networks of a standalone container.
#[derive(Debug, Clone)]
pub struct AttachmentRequest {
    /// The requesting node.
    pub node: NodeId,
    /// The container ID.
    pub id: ContainerId,
    /// DNS names on all networks. The first is the container name.
    pub names: Vec<String>,
    /// Networks by name or ID. Empty to detach from all networks.
    pub networks: Vec<NetworkAttachmentSpec>,
    /// Whether the container is running. Its DNS names only resolve while it runs.
    pub running: bool,
    /// The service that the container is modeled on, if any.
    pub service: Option<ServiceId>,
}

/// Maximum number of attached containers per node, so that one node cannot exhaust all addresses.
const MAX_CONTAINERS_PER_NODE: usize = 4096;
const MAX_NAMES: usize = 256;
/// Maximum bytes that one node's container names may occupy on each peer. Each name counts once per
/// network, plus a fixed overhead.
const MAX_NAME_BYTES_PER_NODE: usize = 8 << 20;
const NAME_OVERHEAD_BYTES: usize = 64;

/// Error returned when a container cannot be attached to a network.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AttachError {
    /// The network lookup failed.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The node is not in the cluster, or the container belongs to another node.
    #[error("container {id} does not belong to this node")]
    WrongNode {
        /// The container ID.
        id: ContainerId,
    },
    /// The network only accepts service tasks.
    #[error(
        "network {name} is not attachable by standalone containers; set \"attachable: true\" in \
         the compose file, or use ctl network create, which enables it by default"
    )]
    NotAttachable {
        /// The network's name.
        name: String,
    },
    /// The container is modeled on a service that has nothing on the node.
    #[error(
        "network {name} is not attachable, and this node has no task or volume of service \
         {service}; run the command on a manager"
    )]
    ForeignService {
        /// The network's name.
        name: String,
        /// The service's name.
        service: String,
    },
    /// The container's names are too many, too long or contain control characters.
    #[error(
        "invalid container names: at most {MAX_NAMES} names and aliases of up to {MAX_NAME_LEN} \
         bytes each are allowed, without control characters"
    )]
    Names,
    /// The node has reached its limit of attached containers.
    #[error(
        "this node has reached the limit of {MAX_CONTAINERS_PER_NODE} containers on cluster networks; remove some \
         containers"
    )]
    TooMany,
    /// The node has exceeded its quota for container names.
    #[error(
        "this node's containers have too many names on the cluster's networks; remove some containers or aliases"
    )]
    TooManyNames,
    /// A network is listed twice.
    #[error("network {name} is given twice")]
    DuplicateNetwork {
        /// The network's name.
        name: String,
    },
    /// No address could be allocated.
    #[error("{reason}")]
    Address {
        /// The reason why allocation failed.
        reason: String,
    },
}

/// Records the change that attaches a container to exactly the requested networks. Existing
/// attachments keep their addresses. Returns the attachments in request order.
///
/// # Errors
///
/// Returns an error if a network is unknown, not attachable or has no available address, if the
/// container belongs to another node, or if a limit is exceeded.
pub fn set_networks(
    store: &Store,
    request: &AttachmentRequest,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<Attachment>, AttachError> {
    let AttachmentRequest { node, id, .. } = *request;
    let old = store.container(id);
    if store.node(node).is_none() || old.is_some_and(|old| old.node != node) {
        return Err(AttachError::WrongNode { id });
    }
    check_names(request)?;

    let others = || store.containers().filter(|other| other.node == node && other.id != id);
    let is_added = old.is_none() && !request.networks.is_empty();
    if is_added && others().count() >= MAX_CONTAINERS_PER_NODE {
        return Err(AttachError::TooMany);
    }

    let networks = attach(store, request, context, changes)?;

    let bytes = name_bytes(&request.names, &networks);
    let has_grown = bytes > old.map_or(0, |old| name_bytes(&old.names, &old.networks));
    let other_bytes = others().map(|other| name_bytes(&other.names, &other.networks));
    if has_grown && bytes + other_bytes.sum::<usize>() > MAX_NAME_BYTES_PER_NODE {
        return Err(AttachError::TooManyNames);
    }

    save(old, request, &networks, context, changes);
    Ok(networks)
}

fn check_names(request: &AttachmentRequest) -> Result<(), AttachError> {
    let aliases = request.networks.iter().flat_map(|wanted| &wanted.aliases);
    let mut names = request.names.iter().chain(aliases);
    let is_wrong = |name: &String| name.len() > MAX_NAME_LEN || name.contains(char::is_control);
    if names.clone().count() > MAX_NAMES || names.any(is_wrong) {
        return Err(AttachError::Names);
    }
    Ok(())
}

/// Returns the requested attachments, with the addresses that the container has or with new ones.
fn attach(
    store: &Store,
    request: &AttachmentRequest,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<Attachment>, AttachError> {
    let old = store.container(request.id);
    let mut networks: Vec<Attachment> = Vec::new();
    for wanted in &request.networks {
        let network = lookup::network_for_node(store, request.node, &wanted.network_id)?;
        let name = &network.spec.name;
        if networks.iter().any(|placed| placed.network == network.id) {
            return Err(AttachError::DuplicateNetwork { name: name.clone() });
        }

        // Keep the current address, unless the request names a different static address.
        let mut current = old.into_iter().flat_map(|old| &old.networks);
        let held = current.find(|held| held.network == network.id).filter(|held| {
            !allocator::static_matches(network, wanted, held.address.addr()).contains(&false)
        });
        let is_for_services = !network.spec.attachable && network.node().is_none();
        if held.is_none() && is_for_services {
            check_service_network(store, request, network.id, name)?;
        }
        let address = match held {
            Some(held) => held.address,
            None => allocator::for_container(store, network, wanted, context, changes)
                .map_err(|reason| AttachError::Address { reason: reason.to_string() })?,
        };

        let aliases = wanted.aliases.clone();
        networks.push(Attachment { network: network.id, address, aliases, stable: false });
    }
    Ok(networks)
}

/// Checks that a container may join a network that is not attachable, in place of a task.
fn check_service_network(
    store: &Store,
    request: &AttachmentRequest,
    network: NetworkId,
    name: &str,
) -> Result<(), AttachError> {
    let network = network.to_string();
    let is_attached = |service: &&Arc<Service>| {
        service.spec.task().networks.iter().any(|attached| attached.network_id == network)
    };
    let service = request.service.and_then(|id| store.service(id)).filter(is_attached);

    let name = name.to_owned();
    match service {
        Some(service) if is_trusted_with(store, request.node, service) => Ok(()),
        Some(service) => {
            Err(AttachError::ForeignService { name, service: service.spec.name.clone() })
        }
        None => Err(AttachError::NotAttachable { name }),
    }
}

/// Returns whether `node` is a manager, or the cluster has placed a task or a volume of `service` on
/// it. A compromised worker must not reach other services by naming them.
fn is_trusted_with(store: &Store, node: NodeId, service: &Service) -> bool {
    store.node(node).is_some_and(|node| node.spec.role() == NodeRole::Manager)
        || store.service_tasks(service.id).any(|task| task.node == Some(node))
        || store.service_volumes(&service.spec.name).any(|volume| volume.node == Some(node))
}

/// Returns the IDs of the secrets and configs that a manager sends to `node` for a new container:
/// those of the service that `config` is modeled on, unless a task on the node already has them.
#[must_use]
pub fn payloads_to_send(store: &Store, node: NodeId, config: &ContainerConfig) -> Vec<String> {
    let service = config.service_id.parse().ok().and_then(|id| store.service(id));
    let Some(service) = service.filter(|service| is_trusted_with(store, node, service)) else {
        return Vec::new();
    };
    let running: Vec<_> = store
        .service_tasks(service.id)
        .filter(|task| task.node == Some(node) && task.desired <= TaskState::Running)
        .filter(|task| task.state() == TaskState::Running)
        .collect();

    let mut ids = Vec::new();
    for used in &config.spec().payloads {
        let id = &used.payload_id;
        let is_on_node = running.iter().any(|task| uses_payload(&task.spec, id));
        if uses_payload(service.spec.task(), id) && !is_on_node && !ids.contains(id) {
            ids.push(id.clone());
        }
    }
    ids
}

fn uses_payload(task: &TaskSpec, id: &str) -> bool {
    task.container().payloads.iter().any(|used| used.payload_id == id)
}

/// Creates or updates the container's record, or deletes it if the container has no `networks`.
fn save(
    old: Option<&Arc<Container>>,
    request: &AttachmentRequest,
    networks: &[Attachment],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let AttachmentRequest { node, id, running, .. } = *request;
    let names = request.names.clone();
    let networks = networks.to_vec();

    match old {
        None if networks.is_empty() => {}
        None => {
            let new = Container { id, meta: Meta::default(), node, names, networks, running };
            changes.create(context, new);
        }
        Some(old) if networks.is_empty() => changes.delete(&Object::Container(Arc::clone(old))),
        Some(old) => {
            let new = Container { names, networks, running, ..(**old).clone() };
            if **old != new {
                changes.update(context, new);
            }
        }
    }
}

/// Returns the bytes that a container counts against [`MAX_NAME_BYTES_PER_NODE`].
fn name_bytes(names: &[String], networks: &[Attachment]) -> usize {
    let all = networks.iter().flat_map(|attachment| names.iter().chain(&attachment.aliases));
    all.map(|name| name.len() + NAME_OVERHEAD_BYTES).sum()
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{NetworkSpec, PayloadReference};

    use super::*;
    use crate::network;
    use crate::testing::{Cluster, attached, node, placed, service, task, task_spec_of};

    const NODE: NodeId = NodeId::from_bits(1);

    /// Creates a cluster with node 1, attachable network `a` and non-attachable network `b`.
    fn cluster() -> Cluster {
        let mut cluster = Cluster::default();
        cluster.put(node(1));
        for (name, attachable) in [("a", true), ("b", false)] {
            let (name, subnet) = (name.to_owned(), String::new());
            let spec = NetworkSpec { name, subnet, attachable, ..NetworkSpec::default() };
            cluster.commit(|store, context, changes| {
                network::create(store, spec, context, changes).unwrap()
            });
        }
        cluster
    }

    fn request(id: u128, networks: &[(&str, &str)]) -> AttachmentRequest {
        let spec = |(network, address): &(&str, &str)| NetworkAttachmentSpec {
            network_id: (*network).to_owned(),
            address: (*address).to_owned(),
            ..NetworkAttachmentSpec::default()
        };
        AttachmentRequest {
            node: NODE,
            id: ContainerId::from_bits(id),
            names: vec![format!("c{id}")],
            networks: networks.iter().map(spec).collect(),
            running: true,
            service: None,
        }
    }

    fn put(cluster: &mut Cluster, request: &AttachmentRequest) -> Result<Vec<String>, String> {
        let placed = cluster.commit(|store, context, changes| {
            let mut own = Changes::default();
            let placed = set_networks(store, request, context, &mut own);
            // Changes recorded before an error are never committed.
            if placed.is_ok() {
                *changes = own;
            }
            placed
        });
        let text = |held: Attachment| held.address.addr().to_string();
        let placed = placed.map_err(|error| error.to_string())?;
        Ok(placed.into_iter().map(text).collect())
    }

    #[test]
    fn addresses_are_stable_and_not_reused_immediately() {
        let mut cluster = cluster();
        let first = put(&mut cluster, &request(7, &[("a", "")])).unwrap();
        assert_eq!(first, put(&mut cluster, &request(7, &[("a", "")])).unwrap());
        let second = put(&mut cluster, &request(8, &[("a", "")])).unwrap();
        assert_ne!(first, second);
        assert!(put(&mut cluster, &request(7, &[])).unwrap().is_empty());
        let third = put(&mut cluster, &request(9, &[("a", "")])).unwrap();
        assert!(third != first && third != second, "{first:?} {second:?} {third:?}");
        // The freed address can still be requested explicitly.
        assert_eq!(put(&mut cluster, &request(10, &[("a", &first[0])])).unwrap(), first);
        let taken = put(&mut cluster, &request(11, &[("a", &first[0])])).unwrap_err();
        assert!(taken.contains("is held by container"), "{taken}");
    }

    #[test]
    fn enforces_per_node_name_quota() {
        let mut cluster = cluster();
        let called = |id, name: String| AttachmentRequest {
            names: vec![name; MAX_NAMES],
            ..request(id, &[("a", "")])
        };
        assert!(
            put(&mut cluster, &called(1, "a\u{1}".to_owned())).unwrap_err().contains("control")
        );
        let long = |id| called(id, "a".repeat(MAX_NAME_LEN));
        let refused = (1..200).find_map(|id| put(&mut cluster, &long(id)).err()).unwrap();
        assert!(refused.contains("too many names"), "{refused}");
        put(&mut cluster, &AttachmentRequest { running: false, ..long(1) }).unwrap();
    }

    #[test]
    fn rejects_invalid_attachments() {
        for (networks, expected) in [
            (&[("none", "")][..], "no such network: none"),
            (&[("b", "")], "network b is not attachable by standalone containers"),
            (&[("a", ""), ("a", "")], "network a is given twice"),
            (&[("a", "1.2.3.4")], "address 1.2.3.4 is not in network a"),
            (&[("a", "x")], "\"x\" is not an address"),
        ] {
            let mut cluster = cluster();
            let error = put(&mut cluster, &request(7, networks)).unwrap_err();
            assert!(error.contains(expected), "{error}");
            assert_eq!(cluster.store.containers().count(), 0);
        }
        let mut cluster = cluster();
        let foreign = AttachmentRequest { node: NodeId::from_bits(2), ..request(7, &[("a", "")]) };
        assert!(put(&mut cluster, &foreign).unwrap_err().contains("does not belong to this node"));
    }

    #[test]
    fn only_trusted_nodes_get_networks_and_secrets_of_a_service() {
        for (role, had_task, is_trusted) in [
            (NodeRole::Manager, false, true),
            (NodeRole::Worker, true, true),
            (NodeRole::Worker, false, false),
        ] {
            let mut cluster = cluster();
            let mut host = node(1);
            host.spec.set_role(role);
            cluster.put(host);

            let mut web = service(5, "web", 0);
            let network = lookup::network_for_node(&cluster.store, NODE, "b").unwrap();
            task_spec_of(&mut web).networks = vec![attached(network)];
            let unrelated = service(6, "unrelated", 0);
            cluster.put(web.clone());
            cluster.put(unrelated.clone());
            if had_task {
                cluster.put(placed(task(1, &web, 1), 1, TaskState::Failed));
            }

            let like = |service: &Service| AttachmentRequest {
                service: Some(service.id),
                ..request(7, &[("b", "")])
            };
            assert!(put(&mut cluster, &like(&unrelated)).unwrap_err().contains("not attachable"));
            assert_eq!(put(&mut cluster, &like(&web)).is_ok(), is_trusted, "{role:?} {had_task}");

            let reference = |number: u32| PayloadReference {
                payload_id: number.to_string(),
                ..PayloadReference::default()
            };
            task_spec_of(&mut web).container.get_or_insert_default().payloads = vec![reference(1)];
            cluster.put(web.clone());
            let mut config =
                ContainerConfig { service_id: web.id.to_string(), ..ContainerConfig::default() };
            config.spec.get_or_insert_default().payloads = vec![reference(1), reference(2)];
            let expected = Vec::from_iter(is_trusted.then(|| reference(1).payload_id));
            assert_eq!(payloads_to_send(&cluster.store, NODE, &config), expected);
        }
    }

    #[test]
    fn attaches_by_static_ipv6_address() {
        let mut cluster = cluster();
        let spec = NetworkSpec {
            name: "c".to_owned(),
            subnet: "10.9.0.0/24".to_owned(),
            enable_ipv6: true,
            subnet6: "fd00:9::/64".to_owned(),
            attachable: true,
            ..NetworkSpec::default()
        };
        cluster.commit(|store, context, changes| {
            network::create(store, spec, context, changes).unwrap()
        });
        let with = |id, address: &str, address6: &str| {
            let mut wanted = request(id, &[("c", address)]);
            address6.clone_into(&mut wanted.networks[0].address6);
            wanted
        };
        let first = put(&mut cluster, &with(7, "", "fd00:9::7")).unwrap();
        assert_eq!(first, ["10.9.0.7"]);
        assert_eq!(
            put(&mut cluster, &with(7, "", "fd00:9::7")).unwrap(),
            first,
            "the container keeps its address"
        );
        assert_eq!(put(&mut cluster, &with(7, "10.9.0.7", "fd00:9::7")).unwrap(), first);
        for (wanted, expected) in [
            (with(8, "", "fd00:9::7"), "address fd00:9::7 of network c is held by container c7"),
            (with(8, "", "fd00:8::7"), "address fd00:8::7 is not in network c (fd00:9::/64)"),
        ] {
            let error = put(&mut cluster, &wanted).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        let mut plain = request(8, &[("a", "")]);
        plain.networks[0].address6 = "fd00:9::7".to_owned();
        assert!(put(&mut cluster, &plain).unwrap_err().contains("network a has no IPv6"));
    }

    #[test]
    fn allocates_from_ip_range_and_reports_exhaustion() {
        let mut cluster = cluster();
        let spec = NetworkSpec {
            name: "c".to_owned(),
            subnet: "10.9.0.0/24".to_owned(),
            ip_range: "10.9.0.64/30".to_owned(),
            attachable: true,
            ..NetworkSpec::default()
        };
        cluster.commit(|store, context, changes| {
            network::create(store, spec, context, changes).unwrap()
        });
        // A static address outside the range does not move the cursor.
        assert_eq!(put(&mut cluster, &request(7, &[("c", "10.9.0.200")])).unwrap(), ["10.9.0.200"]);
        for (id, address) in [(8, "10.9.0.64"), (9, "10.9.0.65"), (10, "10.9.0.66")] {
            assert_eq!(put(&mut cluster, &request(id, &[("c", "")])).unwrap(), [address]);
        }
        // A freed address is not reused immediately.
        assert!(put(&mut cluster, &request(8, &[])).unwrap().is_empty());
        for (id, address) in [(11, "10.9.0.67"), (12, "10.9.0.64")] {
            assert_eq!(put(&mut cluster, &request(id, &[("c", "")])).unwrap(), [address]);
        }
        let full = put(&mut cluster, &request(13, &[("c", "")])).unwrap_err();
        assert_eq!(
            full,
            "network c is full: the range 10.9.0.64/30 of 10.9.0.0/24 has no free address"
        );
    }

    #[test]
    fn container_blocks_network_removal_and_is_removed_with_node() {
        let mut cluster = cluster();
        put(&mut cluster, &request(7, &[("a", "")])).unwrap();
        let a = cluster.store.network_by_name("a").unwrap().clone();
        let (refused, _) = cluster.propose(|store, _, changes| network::remove(store, &a, changes));
        let message = refused.unwrap_err().to_string();
        assert!(message.contains("used by container c7 on node"), "{message}");
        let gone = cluster.store.node(NODE).unwrap().clone();
        cluster.commit(|store, context, changes| {
            crate::node::remove(store, &gone, true, context, changes).unwrap();
        });
        assert_eq!(cluster.store.containers().count(), 0);
    }
}
