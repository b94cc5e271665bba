//! Network attachments of standalone containers. Addresses on the node-local network are allocated
//! locally for each run. Addresses on cluster networks are allocated by the managers for the
//! container's lifetime.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use shoal_network as net;
use shoal_proto::net::interface;
use shoal_proto::v1::{
    ContainerConfig, ContainerNetwork, ContainerRecord, InterfaceSpec, NetworkAttachment,
    NetworkAttachmentSpec, PlaceContainerRequest,
};
use tokio::task::JoinHandle;

use super::{Single, SingleError, Singles, lock};
use crate::engine::node::LeaderError;
use crate::engine::{container, task};

/// How long to wait for a network's configuration after the managers have allocated an address on
/// it.
const PATIENCE: Duration = Duration::from_secs(5);
/// Names of the node-local network.
const OWN: [&str; 2] = ["bridge", "default"];

/// A resolved network attachment of a running container.
#[derive(Debug, Clone)]
pub(crate) struct Attached {
    pub(crate) network: net::Network,
    pub(crate) address: Ipv4Addr,
    pub(crate) mac: Option<[u8; 6]>,
    pub(crate) aliases: Vec<String>,
    pub(crate) interface: InterfaceSpec,
}

pub(super) fn is_own(network: &ContainerNetwork) -> bool {
    OWN.contains(&network.network.as_str())
}

fn mode(config: &ContainerConfig) -> &str {
    config.spec.as_ref().map_or("", |spec| &spec.network_mode)
}

/// Returns the networks that a container is configured to join.
pub(crate) fn networks(config: &ContainerConfig) -> Vec<ContainerNetwork> {
    match mode(config) {
        "" | "private" if !config.networks.is_empty() => config.networks.clone(),
        "" | "private" | "default" | "bridge" => {
            vec![ContainerNetwork { network: OWN[0].to_owned(), ..ContainerNetwork::default() }]
        }
        _ => Vec::new(),
    }
}

pub(super) fn of_cluster(config: &ContainerConfig) -> Vec<ContainerNetwork> {
    networks(config).into_iter().filter(|network| !is_own(network)).collect()
}

/// Parses an optional MAC address. `None` derives it from the IP address.
fn mac(text: &str) -> Result<Option<[u8; 6]>, SingleError> {
    match text {
        "" => Ok(None),
        text => shoal_proto::net::mac::parse(text)
            .map(Some)
            .map_err(|error| SingleError::Invalid(error.to_string())),
    }
}

/// Validates the network settings that can be checked without the managers.
pub(super) fn check(config: &ContainerConfig) -> Result<(), SingleError> {
    let all = networks(config);
    let mut names = BTreeSet::new();
    for one in &all {
        mac(&one.mac_address)?;
        one.interface
            .as_ref()
            .map_or(Ok(()), interface::check)
            .map_err(|error| SingleError::Invalid(format!("{error} (network {})", one.network)))?;
        if !one.address.is_empty() && one.address.parse::<Ipv4Addr>().is_err() {
            let (address, network) = (&one.address, &one.network);
            return Err(SingleError::Invalid(format!(
                "invalid IPv4 address {address:?} (network {network})"
            )));
        }
        if !one.address6.is_empty() {
            let (address, network) = (&one.address6, &one.network);
            if address.parse::<Ipv6Addr>().is_err() {
                return Err(SingleError::Invalid(format!(
                    "invalid IPv6 address {address:?} (network {network})"
                )));
            }
            if is_own(one) {
                return Err(SingleError::Invalid(format!(
                    "address {address}: the default bridge network has no IPv6; use a cluster \
                     network with IPv6"
                )));
            }
        }
        if let Some(alias) = one.aliases.iter().find(|alias| !is_name(alias)) {
            return Err(SingleError::Invalid(format!("invalid network alias {alias:?}: expected a DNS name")));
        }
        let name = if is_own(one) { OWN[0] } else { one.network.as_str() };
        if !names.insert(name) {
            return Err(SingleError::Invalid(format!("network {name} is given twice")));
        }
    }
    if all.is_empty() && !config.networks.is_empty() {
        return Err(SingleError::Invalid(format!(
            "a container with --network {} cannot be connected to other networks",
            mode(config)
        )));
    }
    Ok(())
}

/// Returns whether `text` is a valid DNS name: at most 63 characters per label and 253 in total
/// (RFC 1035, section 2.3.4). `_` is also allowed.
fn is_name(text: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let label = |label: &str| (1..=63).contains(&label.len()) && label.chars().all(good);
    text.len() <= 253 && text.split('.').all(label)
}

/// Builds the request that reports a container's cluster networks and names to the managers.
pub(super) fn request(record: &ContainerRecord, running: bool) -> PlaceContainerRequest {
    let config = record.config.clone().unwrap_or_default();
    let wanted = of_cluster(&config).into_iter().map(|one| NetworkAttachmentSpec {
        network_id: one.network,
        aliases: one.aliases,
        address: one.address,
        address6: one.address6,
        interface: None,
    });
    let hostname = container::hostname(&record.id, &config.spec.unwrap_or_default());
    PlaceContainerRequest {
        container_id: record.id.clone(),
        names: names(&record.id, &config.name, hostname),
        networks: wanted.collect(),
        running,
    }
}

pub(super) fn names(id: &str, name: &str, hostname: String) -> Vec<String> {
    let short = container::short(id);
    let mut names = vec![name.to_owned(), short.clone()];
    names.extend((hostname != short).then_some(hostname));
    names
}

impl Singles {
    /// Asks the managers to allocate the container's cluster attachments. Does nothing if it has
    /// none.
    pub(super) async fn place(
        &self,
        record: &ContainerRecord,
    ) -> Result<Vec<NetworkAttachment>, SingleError> {
        let wanted = request(record, record.attached);
        if wanted.networks.is_empty() && record.networks.is_empty() {
            return Ok(Vec::new());
        }
        let placed = self.node().uplink.place(&wanted).await.map_err(|error| match error {
            LeaderError::Invalid(message) => SingleError::Invalid(message),
            LeaderError::Conflict(message) => SingleError::Conflict(message),
            LeaderError::Failed(message) => {
                SingleError::Failed(format!("cannot allocate an IP address: {message}"))
            }
        })?;
        Ok(placed.networks)
    }

    /// Resolves the container's attachments, allocating a node-local address for this run if
    /// needed.
    pub(super) async fn places(&self, single: &Single) -> Result<Vec<Attached>, SingleError> {
        let config = single.record().config.unwrap_or_default();
        let wanted = networks(&config);
        if wanted.iter().any(|one| !is_own(one)) {
            self.ensure_placed(single).await?;
        }
        let held = single.record().networks;
        let mut held = held.into_iter();
        let mut places = Vec::with_capacity(wanted.len());
        for one in wanted {
            let (network, address) = match is_own(&one) {
                true => {
                    let address = self.take_address(single, &one.address)?;
                    (self.node().fabric.network().clone(), address)
                }
                false => {
                    let missing = || SingleError::Failed(format!("no IP address is allocated on network {}", one.network));
                    let held = held.next().ok_or_else(missing)?;
                    let address: ipnet::Ipv4Net = held.address.parse().map_err(|_| missing())?;
                    (self.known(&held.network_id, &one.network).await?, address.addr())
                }
            };
            let mac = mac(&one.mac_address)?;
            let interface = one.interface.unwrap_or_default();
            places.push(Attached { network, address, mac, aliases: one.aliases, interface });
        }
        Ok(places)
    }

    /// Allocates the attachments again if the managers have lost them, as after a restore or after
    /// a network was recreated.
    async fn ensure_placed(&self, single: &Single) -> Result<(), SingleError> {
        let record = single.record();
        let known = {
            let cluster = self.node().cluster.borrow();
            let container = cluster.containers.get(&single.id);
            container.is_some_and(|known| known.networks == record.networks)
        };
        if known && !record.networks.is_empty() {
            return Ok(());
        }
        let networks = self.place(&record).await?;
        self.change(single, |record| record.networks = networks);
        Ok(())
    }

    /// Waits until this node has received a network's configuration, and returns it.
    async fn known(&self, id: &str, name: &str) -> Result<net::Network, SingleError> {
        let mut cluster = self.node().cluster.subscribe();
        let known = cluster.wait_for(|cluster| cluster.networks.contains_key(id));
        let known = tokio::time::timeout(PATIENCE, known).await.ok().and_then(Result::ok);
        let found = known.and_then(|cluster| cluster.networks.get(id).cloned());
        found.ok_or_else(|| {
            SingleError::Failed(format!(
                "timed out waiting for the configuration of network {name} from the managers"
            ))
        })
    }

    /// Allocates the requested address on the node-local network, or any free one.
    fn take_address(&self, single: &Single, wanted: &str) -> Result<Ipv4Addr, SingleError> {
        // Held until the address is in the record, so that no other start takes it.
        let list = lock(&self.shared.list);
        let others = list.values().filter(|one| one.id != single.id);
        let used = others.filter_map(|one| lock(&one.record).address.parse().ok());
        let used: BTreeSet<Ipv4Addr> =
            used.chain(lock(&self.shared.lent).values().copied()).collect();
        let own = lock(&single.record).address.parse::<Ipv4Addr>().ok();
        let fabric = &self.node().fabric;
        let subnet = fabric.network().subnet;
        let address = match wanted.parse::<Ipv4Addr>() {
            Ok(wanted) => {
                let usable = subnet.hosts().any(|host| host == wanted);
                if !usable || wanted == fabric.network().gateway {
                    return Err(SingleError::Invalid(format!(
                        "address {wanted} is not a usable container address in the default \
                         bridge network {subnet}"
                    )));
                }
                if used.contains(&wanted) {
                    let holds = |one: &&Arc<Single>| {
                        lock(&one.record).address.parse() == Ok(wanted) && one.id != single.id
                    };
                    let holder = list.values().find(holds).map(|one| one.name());
                    return Err(SingleError::Conflict(format!(
                        "address {wanted} is held by container {}",
                        holder.unwrap_or_default()
                    )));
                }
                wanted
            }
            Err(_) => match own {
                Some(own) => own,
                None => fabric.free_address(&used).ok_or_else(|| {
                    SingleError::Failed(format!("no free addresses in the default bridge network {subnet}"))
                })?,
            },
        };
        lock(&single.record).address = address.to_string();
        Ok(address)
    }

    /// Leases a node-local address to a build container. The container must not start until the
    /// returned task has applied the network state.
    pub(crate) fn lend_address(
        &self,
        container: &str,
    ) -> Result<(Ipv4Addr, JoinHandle<Result<(), SingleError>>), SingleError> {
        let address = {
            let list = lock(&self.shared.list);
            let mut lent = lock(&self.shared.lent);
            let own = list.values().filter_map(|one| lock(&one.record).address.parse().ok());
            let used: BTreeSet<Ipv4Addr> = own.chain(lent.values().copied()).collect();
            let fabric = &self.node().fabric;
            let address = fabric.free_address(&used).ok_or_else(|| {
                let subnet = fabric.network().subnet;
                SingleError::Failed(format!("no free addresses in the default bridge network {subnet}"))
            })?;
            lent.insert(container.to_owned(), address);
            address
        };
        let this = self.clone();
        Ok((address, tokio::spawn(async move { this.require_network().await })))
    }

    /// Releases a container's leased address, if it has one.
    pub(crate) async fn return_address(&self, container: &str) {
        let returned = lock(&self.shared.lent).remove(container);
        if returned.is_some() {
            self.apply_network().await;
        }
    }

    /// Builds the interface requests for the given attachments.
    pub(super) async fn interfaces(
        &self,
        places: &[Attached],
    ) -> Result<Vec<net::AttachRequest>, SingleError> {
        let node = self.node();
        // Use the overlay MTU, so that containers do not depend on path MTU discovery.
        let mtu = match node.address {
            Some(own) => Some(
                node.network
                    .overlay_mtu(own)
                    .await
                    .map_err(|error| SingleError::Failed(error.to_string()))?,
            ),
            None => None,
        };
        let own = &node.fabric.network().id;
        let cluster = node.cluster.borrow();
        let mtu_of = |network: &str| task::mtu(cluster.mtus.get(network).copied(), mtu);
        let interface = |place: &Attached| net::AttachRequest {
            network: place.network.clone(),
            address: place.address,
            mtu: mtu_of(&place.network.id).filter(|_| place.network.id != *own),
            settings: net::InterfaceSettings {
                mac: place.mac,
                ..task::settings(place.interface.clone())
            },
        };
        Ok(places.iter().map(interface).collect())
    }

    /// Returns each configured network with its current attachment, based on the record.
    pub(crate) fn shown_places(
        &self,
        record: &ContainerRecord,
    ) -> Vec<(ContainerNetwork, Option<Attached>)> {
        self.places_among(record, &self.node().cluster.borrow().networks)
    }

    /// Returns each configured network with its attachment among the `known` cluster networks.
    pub(super) fn places_among(
        &self,
        record: &ContainerRecord,
        known: &BTreeMap<String, net::Network>,
    ) -> Vec<(ContainerNetwork, Option<Attached>)> {
        let config = record.config.clone().unwrap_or_default();
        let mut held = record.networks.iter();
        let place = |one: &ContainerNetwork, network: net::Network, address| Attached {
            network,
            address,
            mac: mac(&one.mac_address).ok().flatten(),
            aliases: one.aliases.clone(),
            interface: one.interface.clone().unwrap_or_default(),
        };
        let shown = networks(&config).into_iter().map(|one| {
            let found = if is_own(&one) {
                let address = record.address.parse::<Ipv4Addr>().ok();
                address.map(|address| place(&one, self.node().fabric.network().clone(), address))
            } else {
                held.next().and_then(|held| {
                    let network = known.get(&held.network_id)?.clone();
                    let address: ipnet::Ipv4Net = held.address.parse().ok()?;
                    Some(place(&one, network, address.addr()))
                })
            };
            (one, found)
        });
        shown.collect()
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::ContainerSpec;

    use super::*;

    fn on(mode: &str, names: &[&str]) -> ContainerConfig {
        let network = |name: &&str| ContainerNetwork {
            network: (*name).to_owned(),
            ..ContainerNetwork::default()
        };
        ContainerConfig {
            spec: Some(ContainerSpec { network_mode: mode.to_owned(), ..ContainerSpec::default() }),
            networks: names.iter().map(network).collect(),
            ..ContainerConfig::default()
        }
    }

    #[test]
    fn defaults_to_bridge_network() {
        for (mode, given, expected) in [
            ("", &[][..], &["bridge"][..]),
            ("bridge", &[], &["bridge"]),
            ("", &["a", "b"], &["a", "b"]),
            ("none", &[], &[]),
            ("host", &[], &[]),
            ("container:x", &[], &[]),
        ] {
            let found = networks(&on(mode, given));
            let names: Vec<&str> = found.iter().map(|one| one.network.as_str()).collect();
            assert_eq!(names, expected, "{mode} {given:?}");
        }
    }

    #[test]
    fn rejects_invalid_network_settings() {
        assert!(check(&on("", &["a", "bridge"])).is_ok());
        for (config, words) in [
            (on("", &["a", "a"]), "network a is given twice"),
            (on("", &["bridge", "default"]), "network bridge is given twice"),
            (on("host", &["a"]), "--network host cannot be connected to other networks"),
        ] {
            let said = check(&config).unwrap_err().to_string();
            assert!(said.contains(words), "{said}");
        }
        let with = |change: fn(&mut ContainerNetwork)| {
            let mut config = on("", &["a"]);
            change(&mut config.networks[0]);
            check(&config).unwrap_err().to_string()
        };
        assert!(with(|one| one.address = "1.2.3".into()).contains("invalid IPv4 address"));
        assert!(with(|one| one.address6 = "10.0.0.1".into()).contains("invalid IPv6 address"));
        let mut own = on("", &["bridge"]);
        own.networks[0].address6 = "fd00::1".to_owned();
        assert!(check(&own).unwrap_err().to_string().contains("bridge network has no IPv6"));
        assert!(with(|one| one.mac_address = "03:00:00:00:00:01".into()).contains("02:42:0a"));
        assert!(with(|one| one.mac_address = "02:42".into()).contains("invalid MAC address"));
        assert!(with(|one| one.aliases = vec!["a b".into()]).contains("invalid network alias"));
    }
}
