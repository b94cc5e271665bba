//! Uniqueness index for exclusive resources: names, payload versions, addresses, subnets,
//! published ports and HTTP routes.

use std::borrow::Borrow;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use imbl::OrdMap;
use ipnet::IpNet;
use shoal_proto::NetworkId;
use shoal_proto::v1::{ObjectKind, PayloadKind, PortSpec};

use super::kind::{Key, Object};
use super::routes::RouteIndex;

/// Port number under which ranges are indexed. No claim has this number.
const RANGE_BUCKET: u32 = 0;
const FIRST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const LAST_ADDRESS: IpAddr = IpAddr::V6(Ipv6Addr::from_bits(u128::MAX));

/// A resource that at most one object may hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Claim {
    /// A name, unique among objects of its kind.
    Name {
        /// The kind.
        kind: ObjectKind,
        /// The name.
        name: String,
    },
    /// A version number of a payload.
    Version {
        /// The payload kind.
        kind: PayloadKind,
        /// The payload name.
        name: String,
        /// The version number.
        number: u64,
    },
    /// An address of a network.
    Address {
        /// The network.
        network: NetworkId,
        /// The address.
        address: IpAddr,
    },
    /// A subnet. Conflicts with any overlapping subnet.
    Range(IpNet),
    /// A published port. Conflicts are defined by [`PortSpec::conflicts_with`].
    Port(Box<PortSpec>),
    /// A route of the HTTP ingress. Conflicts are defined by [`super::Store::route_conflict`].
    Route {
        /// Host name or wildcard.
        host: String,
        /// Path prefix.
        path: String,
    },
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name { name, .. } => write!(f, "the name {name}"),
            Self::Version { kind, name, number } => {
                write!(f, "version {number} of the {kind} {name}")
            }
            Self::Address { network, address } => {
                write!(f, "address {address} of network {network}")
            }
            Self::Route { host, path } => write!(f, "the route {host}{path}"),
            Self::Range(range) => write!(f, "the range {range}"),
            Self::Port(port) => write!(f, "port {}/{}", port.published_port, port.protocol()),
        }
    }
}

/// Returns all claims of an object.
pub(super) fn for_object(object: &Object) -> Vec<Claim> {
    let name = |kind, name: &String| Claim::Name { kind, name: name.clone() };
    let address = |network, address| Claim::Address { network, address };

    match object {
        Object::Node(node) if node.spec.name.is_empty() => Vec::new(),
        Object::Node(node) => vec![name(ObjectKind::Node, &node.spec.name)],
        Object::Token(token) => vec![name(ObjectKind::Token, &token.name)],
        Object::Stack(stack) => vec![name(ObjectKind::Stack, &stack.spec.name)],
        Object::Notifier(notifier) => vec![name(ObjectKind::Notifier, &notifier.name)],
        Object::GitSource(source) => vec![name(ObjectKind::GitSource, &source.status.stack)],
        Object::Restore(_) | Object::SnapshotRecord(_) => Vec::new(),
        Object::Alert(_) | Object::PastAlert(_) | Object::JobRun(_) | Object::BackupRun(_) => {
            Vec::new()
        }
        // Other nodes may reuse the name and the subnets of a local network.
        Object::Network(network) if network.node().is_some() => {
            network.gateway.map(|gateway| address(network.id, gateway)).into_iter().collect()
        }
        Object::Network(network) => {
            let ranges = network.subnet.into_iter().chain(network.subnet6.map(IpNet::V6));
            let gateway = network.gateway.map(|gateway| address(network.id, gateway));
            let own = ranges.map(Claim::Range).chain(gateway);
            own.chain([name(ObjectKind::Network, &network.spec.name)]).collect()
        }
        Object::Payload(payload) => {
            let (kind, name, number) = (payload.kind(), payload.spec.name.clone(), payload.number);
            vec![Claim::Version { kind, name, number }]
        }
        Object::Service(service) => {
            let vips = service.vips.iter().map(|vip| address(vip.network, vip.address));
            let ports = service.published().map(|port| Claim::Port(Box::new(port)));
            // A service that is being removed releases its container name immediately.
            let container = service.container_name().filter(|_| !service.removing);
            let container = container.map(|own| name(ObjectKind::Container, own));
            let routes = service.routes().iter();
            let routes = routes
                .map(|route| Claim::Route { host: route.host.clone(), path: route.path.clone() });
            let own = vips.chain(ports).chain(container).chain(routes);
            own.chain([name(ObjectKind::Service, &service.spec.name)]).collect()
        }
        Object::Certificate(certificate) => {
            vec![name(ObjectKind::Certificate, &certificate.status.host)]
        }
        Object::Task(task) if !task.holds_resources() => Vec::new(),
        Object::Task(task) => task
            .networks
            .iter()
            // The service holds a stable address, not its task.
            .filter(|held| !held.stable)
            .map(|held| address(held.network, held.address.addr()))
            .collect(),
        Object::Container(container) => container
            .networks
            .iter()
            .map(|held| address(held.network, held.address.addr()))
            .collect(),
        Object::Volume(volume) => vec![name(ObjectKind::Volume, &volume.unique_name())],
        Object::Cluster(_) | Object::Revision(_) | Object::StackRevision(_) => Vec::new(),
    }
}

/// Maps each claim to its holder. Derived entirely from the objects.
#[derive(Debug, Clone, Default)]
pub(super) struct Claims {
    names: OrdMap<ObjectKind, OrdMap<String, Key>>,
    versions: OrdMap<(PayloadKind, String), OrdMap<u64, Key>>,
    addresses: OrdMap<(NetworkId, IpAddr), Key>,
    /// Non-overlapping subnets, keyed by their first address.
    ranges: OrdMap<IpAddr, (IpNet, Key)>,
    /// Published ports by protocol and number. Several services may share a port on different nodes
    /// or host addresses. See [`port_bucket`].
    ports: OrdMap<(i32, u32), Vec<(PortSpec, Key)>>,
    pub(super) routes: RouteIndex,
}

impl Claims {
    pub(super) fn name(&self, kind: ObjectKind, name: &str) -> Option<Key> {
        self.names.get(&kind)?.get(name).copied()
    }

    /// Returns the versions of a payload, oldest first.
    pub(super) fn versions(
        &self,
        kind: PayloadKind,
        name: &str,
    ) -> impl DoubleEndedIterator<Item = Key> {
        let versions = self.versions.get(&(kind, name.to_owned()));
        versions.into_iter().flat_map(|versions| versions.values()).copied()
    }

    /// Returns the latest version of each payload whose name starts with `prefix`, in name order.
    pub(super) fn newest_versions(
        &self,
        kind: PayloadKind,
        prefix: &str,
    ) -> impl Iterator<Item = Key> {
        let following = self.versions.range((kind, prefix.to_owned())..);
        following
            .take_while(move |((other, name), _)| *other == kind && name.starts_with(prefix))
            .filter_map(|(_, versions)| versions.get_max().map(|(_, key)| *key))
    }

    /// Returns the kind and versions of every payload name.
    pub(super) fn all_versions(&self) -> impl Iterator<Item = (PayloadKind, &OrdMap<u64, Key>)> {
        self.versions.iter().map(|((kind, _), versions)| (*kind, versions))
    }

    pub(super) fn address(&self, network: NetworkId, address: IpAddr) -> Option<Key> {
        self.addresses.get(&(network, address)).copied()
    }

    /// Returns the objects that hold an address on the network.
    pub(super) fn on_network(&self, network: NetworkId) -> impl Iterator<Item = Key> {
        let all = (network, FIRST_ADDRESS)..=(network, LAST_ADDRESS);
        self.addresses.range(all).map(|(_, holder)| *holder)
    }

    /// Returns the holders of published ports that conflict with `port`.
    pub(super) fn port(&self, port: &PortSpec) -> impl Iterator<Item = Key> {
        let (first, last) = port.published_ports().into_inner();
        let singles = self.ports.range((port.protocol, first)..=(port.protocol, last));
        let ranges = self.ports.get(&(port.protocol, RANGE_BUCKET));
        let others = singles.map(|(_, ports)| ports).chain(ranges).flatten();
        let others = others.filter(move |(other, _)| other.conflicts_with(port));
        others.map(|(_, holder)| *holder)
    }

    /// Returns an object other than `key` that holds a conflicting claim.
    pub(super) fn holder(&self, claim: &Claim, key: Key) -> Option<Key> {
        match claim {
            Claim::Name { kind, name } => self.name(*kind, name),
            Claim::Version { kind, name, number } => {
                let versions = self.versions.get(&(*kind, name.clone()));
                versions.and_then(|versions| versions.get(number)).copied()
            }
            Claim::Address { network, address } => self.address(*network, *address),
            Claim::Range(range) => {
                // Stored ranges are disjoint, so only the last one that starts before this range
                // ends needs checking.
                let before = self.ranges.get_prev(&range.broadcast()).map(|(_, before)| *before);
                let overlaps = |(other, _): &(IpNet, Key)| other.broadcast() >= range.network();
                before.filter(overlaps).map(|(_, holder)| holder)
            }
            Claim::Route { host, path } => self.routes.get(host, path),
            // Several objects can hold conflicting ports, so `key` must not hide the others.
            Claim::Port(port) => return self.port(port).find(|holder| *holder != key),
        }
        .filter(|holder| *holder != key)
    }

    pub(super) fn insert(&mut self, claim: Claim, key: Key) {
        match claim {
            Claim::Name { kind, name } => {
                self.names.entry(kind).or_default().insert(name, key);
            }
            Claim::Version { kind, name, number } => {
                self.versions.entry((kind, name)).or_default().insert(number, key);
            }
            Claim::Address { network, address } => {
                self.addresses.insert((network, address), key);
            }
            Claim::Route { host, path } => self.routes.insert(&host, &path, key),
            Claim::Range(range) => {
                self.ranges.insert(range.network(), (range, key));
            }
            Claim::Port(port) => {
                let ports = self.ports.entry(port_bucket(&port)).or_default();
                ports.push((*port, key));
                // Sort so that the index does not depend on insertion order.
                ports.sort_by(|(left, left_holder), (right, right_holder)| {
                    let left = (left_holder, &left.host_ip, left.mode, left.published_port);
                    let right = (right_holder, &right.host_ip, right.mode, right.published_port);
                    left.cmp(&right)
                });
            }
        }
    }

    pub(super) fn remove(&mut self, claim: &Claim, key: Key) {
        match claim {
            Claim::Name { kind, name } => {
                remove_from(&mut self.names, kind, name.as_str());
            }
            Claim::Version { kind, name, number } => {
                remove_from(&mut self.versions, &(*kind, name.clone()), number);
            }
            Claim::Address { network, address } => {
                self.addresses.remove(&(*network, *address));
            }
            Claim::Route { host, path } => self.routes.remove(host, path),
            Claim::Range(range) => {
                self.ranges.remove(&range.network());
            }
            Claim::Port(port) => {
                let bucket = port_bucket(port);
                if let Some(ports) = self.ports.get_mut(&bucket) {
                    ports.retain(|(other, holder)| *holder != key || *other != **port);
                    if ports.is_empty() {
                        self.ports.remove(&bucket);
                    }
                }
            }
        }
    }
}

/// Returns the index key of a port. All ranges of a protocol share one key.
fn port_bucket(port: &PortSpec) -> (i32, u32) {
    (port.protocol, if port.extra_ports == 0 { port.published_port } else { RANGE_BUCKET })
}

fn remove_from<P: Ord + Clone, K: Ord + Clone + Borrow<Q>, Q: Ord + ?Sized>(
    buckets: &mut OrdMap<P, OrdMap<K, Key>>,
    bucket: &P,
    key: &Q,
) {
    if let Some(held) = buckets.get_mut(bucket) {
        held.remove(key);
        if held.is_empty() {
            buckets.remove(bucket);
        }
    }
}
