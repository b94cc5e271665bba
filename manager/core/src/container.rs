//! Attaches standalone containers to cluster networks and allocates their addresses.

use std::sync::Arc;

use shoal_proto::v1::NetworkAttachmentSpec;
use shoal_proto::{ContainerId, NodeId};

use crate::allocator;
use crate::context::Context;
use crate::dispatch::status_validation::LONGEST_NAME;
use crate::lookup::{self, LookupError};
use crate::store::{Attachment, Changes, Container, Meta, Object, Store};

/// A node's request to set the cluster networks of a standalone container.
#[derive(Debug, Clone)]
pub struct Placement {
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
}

/// Maximum number of attached containers per node, so that one node cannot exhaust all addresses.
const MOST: usize = 4096;
const MOST_NAMES: usize = 256;
/// Maximum bytes that one node's container names may occupy on each peer. Each name counts once per
/// network, plus a fixed overhead.
const ROOM_FOR_NAMES: usize = 8 << 20;
const BESIDE_A_NAME: usize = 64;

/// Error returned when a container cannot be attached to a network.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlaceError {
    /// The network lookup failed.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The node is not in the cluster, or the container belongs to another node.
    #[error("container {id} does not belong to this node")]
    Foreign {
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
    /// The container's names are too many, too long or contain control characters.
    #[error(
        "invalid container names: at most {MOST_NAMES} names and aliases of up to {LONGEST_NAME} \
         bytes each are allowed, without control characters"
    )]
    Names,
    /// The node has reached its limit of attached containers.
    #[error("this node has reached the limit of {MOST} containers on cluster networks; remove some \
         containers")]
    TooMany,
    /// The node has exceeded its quota for container names.
    #[error(
        "this node's containers have too many names on the cluster's networks; remove some containers or aliases"
    )]
    TooManyNames,
    /// A network is listed twice.
    #[error("network {name} is given twice")]
    Twice {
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
pub fn place(
    store: &Store,
    wanted: &Placement,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Vec<Attachment>, PlaceError> {
    let Placement { node, id, running, .. } = *wanted;
    let old = store.container(id);
    if store.node(node).is_none() || old.is_some_and(|old| old.node != node) {
        return Err(PlaceError::Foreign { id });
    }
    let aliases = wanted.networks.iter().flat_map(|one| &one.aliases);
    let names = wanted.names.iter().chain(aliases);
    let is_wrong = |name: &String| name.len() > LONGEST_NAME || name.contains(char::is_control);
    if names.clone().count() > MOST_NAMES || names.clone().any(is_wrong) {
        return Err(PlaceError::Names);
    }
    let others = || store.containers().filter(|other| other.node == node && other.id != id);
    if old.is_none() && !wanted.networks.is_empty() && others().count() >= MOST {
        return Err(PlaceError::TooMany);
    }
    let mut networks: Vec<Attachment> = Vec::new();
    for one in &wanted.networks {
        let network = lookup::network(store, &one.network_id)?;
        let name = &network.spec.name;
        if networks.iter().any(|placed| placed.network == network.id) {
            return Err(PlaceError::Twice { name: name.clone() });
        }
        let address = allocator::wanted(network, one)
            .map_err(|reason| PlaceError::Address { reason: reason.to_string() })?;
        let mut held = old.into_iter().flat_map(|old| &old.networks);
        let held = held
            .find(|held| held.network == network.id)
            .filter(|held| address.is_empty() || held.address.addr().to_string() == address);
        let address = match held {
            Some(held) => held.address,
            None if !network.spec.attachable => {
                return Err(PlaceError::NotAttachable { name: name.clone() });
            }
            None => {
                changes.expect(&Object::Network(Arc::clone(network)));
                allocator::for_container(store, network, &address)
                    .map_err(|reason| PlaceError::Address { reason: reason.to_string() })?
            }
        };
        networks.push(Attachment { network: network.id, address, aliases: one.aliases.clone() });
    }
    let room = room_for(&wanted.names, &networks);
    if room > old.map_or(0, |old| room_for(&old.names, &old.networks))
        && room + others().map(|other| room_for(&other.names, &other.networks)).sum::<usize>()
            > ROOM_FOR_NAMES
    {
        return Err(PlaceError::TooManyNames);
    }
    match old {
        None if networks.is_empty() => {}
        None => {
            let (meta, names) = (Meta::default(), wanted.names.clone());
            let new = Container { id, meta, node, names, networks: networks.clone(), running };
            changes.create(context, new);
        }
        Some(old) if networks.is_empty() => changes.delete(&Object::Container(Arc::clone(old))),
        Some(old) => {
            let (names, networks) = (wanted.names.clone(), networks.clone());
            let new = Container { names, networks, running, ..(**old).clone() };
            if **old != new {
                changes.update(context, new);
            }
        }
    }
    Ok(networks)
}

/// Returns the bytes that a container counts against [`ROOM_FOR_NAMES`].
fn room_for(names: &[String], networks: &[Attachment]) -> usize {
    let all = networks.iter().flat_map(|one| names.iter().chain(&one.aliases));
    all.map(|name| name.len() + BESIDE_A_NAME).sum()
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::NetworkSpec;

    use super::*;
    use crate::network;
    use crate::testing::{Cluster, node};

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

    fn wanted(id: u128, networks: &[(&str, &str)]) -> Placement {
        let spec = |(network, address): &(&str, &str)| NetworkAttachmentSpec {
            network_id: (*network).to_owned(),
            address: (*address).to_owned(),
            ..NetworkAttachmentSpec::default()
        };
        Placement {
            node: NODE,
            id: ContainerId::from_bits(id),
            names: vec![format!("c{id}")],
            networks: networks.iter().map(spec).collect(),
            running: true,
        }
    }

    fn put(cluster: &mut Cluster, wanted: &Placement) -> Result<Vec<String>, String> {
        let placed = cluster.commit(|store, context, changes| {
            let mut own = Changes::default();
            let placed = place(store, wanted, context, &mut own);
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
        let first = put(&mut cluster, &wanted(7, &[("a", "")])).unwrap();
        assert_eq!(first, put(&mut cluster, &wanted(7, &[("a", "")])).unwrap());
        let second = put(&mut cluster, &wanted(8, &[("a", "")])).unwrap();
        assert_ne!(first, second);
        assert!(put(&mut cluster, &wanted(7, &[])).unwrap().is_empty());
        let third = put(&mut cluster, &wanted(9, &[("a", "")])).unwrap();
        assert!(third != first && third != second, "{first:?} {second:?} {third:?}");
        // The freed address can still be requested explicitly.
        assert_eq!(put(&mut cluster, &wanted(10, &[("a", &first[0])])).unwrap(), first);
        let taken = put(&mut cluster, &wanted(11, &[("a", &first[0])])).unwrap_err();
        assert!(taken.contains("is held by container"), "{taken}");
    }

    #[test]
    fn enforces_per_node_name_quota() {
        let mut cluster = cluster();
        let called = |id, name: String| Placement {
            names: vec![name; MOST_NAMES],
            ..wanted(id, &[("a", "")])
        };
        assert!(
            put(&mut cluster, &called(1, "a\u{1}".to_owned())).unwrap_err().contains("control")
        );
        let long = |id| called(id, "a".repeat(LONGEST_NAME));
        let refused = (1..200).find_map(|id| put(&mut cluster, &long(id)).err()).unwrap();
        assert!(refused.contains("too many names"), "{refused}");
        put(&mut cluster, &Placement { running: false, ..long(1) }).unwrap();
    }

    #[test]
    fn rejects_invalid_attachments() {
        for (networks, words) in [
            (&[("none", "")][..], "no such network: none"),
            (&[("b", "")], "network b is not attachable by standalone containers"),
            (&[("a", ""), ("a", "")], "network a is given twice"),
            (&[("a", "1.2.3.4")], "address 1.2.3.4 is not in network a"),
            (&[("a", "x")], "\"x\" is not an address"),
        ] {
            let mut cluster = cluster();
            let error = put(&mut cluster, &wanted(7, networks)).unwrap_err();
            assert!(error.contains(words), "{error}");
            assert_eq!(cluster.store.containers().count(), 0);
        }
        let mut cluster = cluster();
        let foreign = Placement { node: NodeId::from_bits(2), ..wanted(7, &[("a", "")]) };
        assert!(put(&mut cluster, &foreign).unwrap_err().contains("does not belong to this node"));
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
            let mut wanted = wanted(id, &[("c", address)]);
            address6.clone_into(&mut wanted.networks[0].address6);
            wanted
        };
        let first = put(&mut cluster, &with(7, "", "fd00:9::7")).unwrap();
        assert_eq!(first, ["10.9.0.7"]);
        assert_eq!(put(&mut cluster, &with(7, "", "fd00:9::7")).unwrap(), first, "the container keeps its address");
        assert_eq!(put(&mut cluster, &with(7, "10.9.0.7", "fd00:9::7")).unwrap(), first);
        for (wanted, words) in [
            (with(8, "10.9.0.8", "fd00:9::9"), "the IPv6 address for 10.9.0.8 is fd00:9::8"),
            (with(8, "", "fd00:9::7"), "address 10.9.0.7 of network c is held by container c7"),
            (with(8, "", "fd00:8::7"), "address fd00:8::7 is not in network c (fd00:9::/64)"),
        ] {
            let error = put(&mut cluster, &wanted).unwrap_err();
            assert!(error.contains(words), "{error}");
        }
        let mut plain = wanted(8, &[("a", "")]);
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
        assert_eq!(put(&mut cluster, &wanted(7, &[("c", "10.9.0.200")])).unwrap(), ["10.9.0.200"]);
        for (id, address) in [(8, "10.9.0.64"), (9, "10.9.0.65"), (10, "10.9.0.66")] {
            assert_eq!(put(&mut cluster, &wanted(id, &[("c", "")])).unwrap(), [address]);
        }
        // A freed address is not reused immediately.
        assert!(put(&mut cluster, &wanted(8, &[])).unwrap().is_empty());
        for (id, address) in [(11, "10.9.0.67"), (12, "10.9.0.64")] {
            assert_eq!(put(&mut cluster, &wanted(id, &[("c", "")])).unwrap(), [address]);
        }
        let full = put(&mut cluster, &wanted(13, &[("c", "")])).unwrap_err();
        assert_eq!(
            full,
            "network c is full: the range 10.9.0.64/30 of 10.9.0.0/24 has no free address"
        );
    }

    #[test]
    fn container_blocks_network_removal_and_is_removed_with_node() {
        let mut cluster = cluster();
        put(&mut cluster, &wanted(7, &[("a", "")])).unwrap();
        let a = cluster.store.network_by_name("a").unwrap().clone();
        let (refused, _) = cluster.propose(|store, _, changes| network::remove(store, &a, changes));
        let said = refused.unwrap_err().to_string();
        assert!(said.contains("used by container c7 on node"), "{said}");
        let gone = cluster.store.node(NODE).unwrap().clone();
        cluster.commit(|store, context, changes| {
            crate::node::remove(store, &gone, true, context, changes).unwrap();
        });
        assert_eq!(cluster.store.containers().count(), 0);
    }
}
