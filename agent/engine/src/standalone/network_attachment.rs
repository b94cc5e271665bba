//! Network attachments of standalone containers. Addresses on the node-local network are allocated
//! locally for each run. Addresses on cluster networks are allocated by the managers for the
//! container's lifetime, except as described in `static_addresses.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use shoal_network as net;
use shoal_proto::net::interface;
use shoal_proto::v1::{
    ContainerConfig, ContainerNetwork, ContainerRecord, InterfaceSpec, NetworkAttachment,
    NetworkAttachmentSpec, SetContainerNetworksRequest,
};

use super::{StandaloneContainer, StandaloneContainers, StandaloneError, lock};
use crate::node::LeaderError;
use crate::{container, task};

/// How long to wait for a network's configuration after the managers have allocated an address on
/// it.
const NETWORK_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Names of the node-local network.
const LOCAL_NETWORK_NAMES: [&str; 2] = ["bridge", "default"];

/// A resolved network attachment of a running container.
#[derive(Debug, Clone)]
pub(crate) struct Attachment {
    pub(crate) network: net::Network,
    pub(crate) address: Ipv4Addr,
    pub(crate) mac: Option<[u8; 6]>,
    pub(crate) aliases: Vec<String>,
    pub(crate) interface: InterfaceSpec,
}

pub(super) fn is_local(network: &ContainerNetwork) -> bool {
    LOCAL_NETWORK_NAMES.contains(&network.network.as_str())
}

fn mode(config: &ContainerConfig) -> &str {
    config.spec.as_ref().map_or("", |spec| &spec.network_mode)
}

/// Returns the networks that a container is configured to join.
pub(crate) fn networks(config: &ContainerConfig) -> Vec<ContainerNetwork> {
    match mode(config) {
        "" | "private" if !config.networks.is_empty() => config.networks.clone(),
        "" | "private" | "default" | "bridge" => {
            vec![ContainerNetwork {
                network: LOCAL_NETWORK_NAMES[0].to_owned(),
                ..ContainerNetwork::default()
            }]
        }
        _ => Vec::new(),
    }
}

pub(super) fn cluster_networks(config: &ContainerConfig) -> Vec<ContainerNetwork> {
    networks(config).into_iter().filter(|network| !is_local(network)).collect()
}

/// Returns the alias and the target name of each link on a network.
pub(super) fn links(network: &ContainerNetwork) -> impl Iterator<Item = (String, String)> {
    let last_component = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    network.links.iter().map(move |link| {
        let (name, alias) = link.split_once(':').unwrap_or((link.as_str(), link.as_str()));
        (last_component(alias), last_component(name))
    })
}

/// Parses an optional MAC address. `None` derives it from the IP address.
fn mac(text: &str) -> Result<Option<[u8; 6]>, StandaloneError> {
    match text {
        "" => Ok(None),
        text => shoal_proto::net::mac::parse(text)
            .map(Some)
            .map_err(|error| StandaloneError::Invalid(error.to_string())),
    }
}

/// Validates the network settings that can be checked without the managers.
pub(super) fn check(config: &ContainerConfig) -> Result<(), StandaloneError> {
    let all = networks(config);
    let mut names = BTreeSet::new();
    for requested in &all {
        check_settings(requested)?;
        let name =
            if is_local(requested) { LOCAL_NETWORK_NAMES[0] } else { requested.network.as_str() };
        if !names.insert(name) {
            return Err(StandaloneError::Invalid(format!("network {name} is given twice")));
        }
    }

    if all.is_empty() && !config.networks.is_empty() {
        return Err(StandaloneError::Invalid(format!(
            "a container with --network {} cannot be connected to other networks",
            mode(config)
        )));
    }
    Ok(())
}

/// Validates a container's settings for a single network.
fn check_settings(requested: &ContainerNetwork) -> Result<(), StandaloneError> {
    mac(&requested.mac_address)?;
    requested.interface.as_ref().map_or(Ok(()), interface::check).map_err(|error| {
        StandaloneError::Invalid(format!("{error} (network {})", requested.network))
    })?;
    check_addresses(requested)?;

    if let Some(alias) = requested.aliases.iter().find(|alias| !is_dns_name(alias)) {
        return Err(StandaloneError::Invalid(format!(
            "invalid network alias {alias:?}: expected a DNS name"
        )));
    }
    if links(requested).any(|(alias, name)| alias.is_empty() || name.is_empty()) {
        return Err(StandaloneError::Invalid(
            "invalid link: expected CONTAINER[:ALIAS]".to_owned(),
        ));
    }
    Ok(())
}

fn check_addresses(requested: &ContainerNetwork) -> Result<(), StandaloneError> {
    let network = &requested.network;
    if !requested.address.is_empty() && requested.address.parse::<Ipv4Addr>().is_err() {
        let address = &requested.address;
        return Err(StandaloneError::Invalid(format!(
            "invalid IPv4 address {address:?} (network {network})"
        )));
    }

    if !requested.address6.is_empty() {
        let address = &requested.address6;
        if address.parse::<Ipv6Addr>().is_err() {
            return Err(StandaloneError::Invalid(format!(
                "invalid IPv6 address {address:?} (network {network})"
            )));
        }
        if is_local(requested) {
            return Err(StandaloneError::Invalid(format!(
                "address {address}: the default bridge network has no IPv6; use a cluster \
                     network with IPv6"
            )));
        }
    }
    Ok(())
}

/// Returns whether `text` is a valid DNS name: at most 63 characters per label and 253 in total
/// (RFC 1035, section 2.3.4). `_` is also allowed.
fn is_dns_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let label = |label: &str| (1..=63).contains(&label.len()) && label.chars().all(is_allowed);
    text.len() <= 253 && text.split('.').all(label)
}

/// Builds the request that reports a container's cluster networks and names to the managers.
pub(super) fn request(record: &ContainerRecord, running: bool) -> SetContainerNetworksRequest {
    let config = record.config();
    let wanted = cluster_networks(config).into_iter().map(|requested| NetworkAttachmentSpec {
        network_id: requested.network,
        aliases: requested.aliases,
        address: requested.address,
        address6: requested.address6,
        interface: None,
    });
    let hostname = container::hostname(&record.id, config.spec());
    SetContainerNetworksRequest {
        container_id: record.id.clone(),
        names: names(&record.id, &config.name, hostname),
        networks: wanted.collect(),
        running,
        service_id: config.service_id.clone(),
    }
}

/// Returns the DNS names of a container: its name, its short ID and its hostname.
pub(super) fn names(id: &str, name: &str, hostname: String) -> Vec<String> {
    let short = container::short_id(id);
    let mut names = vec![name.to_owned(), short.clone()];
    names.extend((hostname != short).then_some(hostname));
    names
}

impl StandaloneContainers {
    /// Asks the managers to allocate the container's cluster attachments. Does nothing if it has
    /// none.
    pub(super) async fn allocate_attachments(
        &self,
        record: &ContainerRecord,
    ) -> Result<Vec<NetworkAttachment>, StandaloneError> {
        let wanted = request(record, record.attached);
        if wanted.networks.is_empty() && record.networks.is_empty() {
            return Ok(Vec::new());
        }
        let response =
            self.node().leader_client.set_container_networks(&wanted).await.map_err(|error| {
                match error {
                    LeaderError::Invalid(message) => StandaloneError::Invalid(message),
                    LeaderError::NetworkNotFound(name) => StandaloneError::NetworkNotFound(name),
                    LeaderError::Conflict(message) => StandaloneError::Conflict(message),
                    LeaderError::Failed(message) => {
                        StandaloneError::Failed(format!("cannot allocate an IP address: {message}"))
                    }
                }
            })?;
        Ok(response.networks)
    }

    /// Resolves the container's attachments, allocating a node-local address for this run if
    /// needed.
    pub(super) async fn resolve_attachments(
        &self,
        container: &StandaloneContainer,
    ) -> Result<Vec<Attachment>, StandaloneError> {
        let config = container.record().config.unwrap_or_default();
        let wanted = networks(&config);
        if wanted.iter().any(|network| !is_local(network)) {
            self.ensure_allocated(container).await?;
            self.wait_for_ipv6(&container.record()).await?;
        }

        let allocated = container.record().networks;
        let mut allocated = allocated.into_iter();
        let mut attachments = Vec::with_capacity(wanted.len());
        for requested in wanted {
            let (network, address) = match is_local(&requested) {
                true => {
                    let address = self.allocate_address(container, &requested.address)?;
                    (self.node().fabric.network().clone(), address)
                }
                false => self.cluster_address(&requested.network, allocated.next()).await?,
            };

            let mac = mac(&requested.mac_address)?;
            let interface = requested.interface.unwrap_or_default();
            attachments.push(Attachment {
                network,
                address,
                mac,
                aliases: requested.aliases,
                interface,
            });
        }
        Ok(attachments)
    }

    /// Returns the cluster network `name` and the address that the managers have `allocated` on it.
    async fn cluster_address(
        &self,
        name: &str,
        allocated: Option<NetworkAttachment>,
    ) -> Result<(net::Network, Ipv4Addr), StandaloneError> {
        let missing =
            || StandaloneError::Failed(format!("no IP address is allocated on network {name}"));
        let allocated = allocated.ok_or_else(missing)?;
        let address: ipnet::Ipv4Net = allocated.address.parse().map_err(|_| missing())?;
        let network = self.wait_for_network(&allocated.network_id, name).await?;
        Ok((network, address.addr()))
    }

    /// Allocates the attachments again if the managers have lost them, as after a restore or after
    /// a network was recreated.
    async fn ensure_allocated(
        &self,
        standalone: &StandaloneContainer,
    ) -> Result<(), StandaloneError> {
        let record = standalone.record();
        let are_known_to_managers = {
            let cluster = self.node().cluster.borrow();
            let container = cluster.containers.get(&standalone.id);
            container.is_some_and(|known| known.networks == record.networks)
        };
        if are_known_to_managers && !record.networks.is_empty() {
            return Ok(());
        }
        let networks = self.claim_attachments(&record).await?;
        self.change(standalone, |record| record.networks = networks);
        Ok(())
    }

    /// Waits until this node's dual-stack networks include the container's IPv6 leases, which arrive
    /// together with its attachments.
    pub(super) async fn wait_for_ipv6(
        &self,
        record: &ContainerRecord,
    ) -> Result<(), StandaloneError> {
        let mut cluster = self.node().cluster.subscribe();
        let current = cluster.wait_for(|cluster| {
            let is_reported = cluster.containers.get(&record.id).is_some_and(|known| {
                let addresses = known.networks.iter().map(|attachment| &attachment.address);
                addresses.eq(record.networks.iter().map(|attachment| &attachment.address))
            });
            self.attachments_among(record, &cluster.networks).iter().all(|(wanted, found)| {
                let Some(Attachment { network, address, .. }) = found else {
                    return is_reported || is_local(wanted);
                };
                if network.subnet6.is_none() {
                    return true;
                }

                let requested: Option<Ipv6Addr> = wanted.address6.parse().ok();
                let is_leased = |ipv6: Ipv6Addr| network.ipv6_for(*address) == Some(ipv6);
                is_reported && requested.is_none_or(is_leased)
            })
        });

        let waited = tokio::time::timeout(NETWORK_WAIT_TIMEOUT, current).await.map(drop);
        waited.map_err(|_| {
            StandaloneError::Failed(
                "timed out waiting for the container's addresses from the managers".to_owned(),
            )
        })
    }

    /// Returns a warning if the container publishes ports but has only macvlan and ipvlan networks.
    pub(crate) async fn lan_port_warning(&self, container: &StandaloneContainer) -> Option<String> {
        let record = container.record();
        let config = record.config.unwrap_or_default();
        let has_bridge = networks(&config).iter().any(is_local);
        if config.ports.is_empty() || record.networks.is_empty() || has_bridge {
            return None;
        }
        for NetworkAttachment { network_id, .. } in &record.networks {
            let network = self.wait_for_network(network_id, network_id).await;
            if !network.is_ok_and(|network| network.lan.is_some()) {
                return None;
            }
        }
        Some("ports are not published; connect to the container's LAN address".to_owned())
    }

    /// Waits until this node has received a network's configuration, and returns it.
    pub(super) async fn wait_for_network(
        &self,
        id: &str,
        name: &str,
    ) -> Result<net::Network, StandaloneError> {
        let mut cluster = self.node().cluster.subscribe();
        let known = cluster.wait_for(|cluster| cluster.networks.contains_key(id));
        let known =
            tokio::time::timeout(NETWORK_WAIT_TIMEOUT, known).await.ok().and_then(Result::ok);
        let found = known.and_then(|cluster| cluster.networks.get(id).cloned());
        found.ok_or_else(|| {
            StandaloneError::Failed(format!(
                "timed out waiting for the configuration of network {name} from the managers"
            ))
        })
    }

    /// Allocates the requested address on the node-local network, or any free one.
    fn allocate_address(
        &self,
        container: &StandaloneContainer,
        wanted: &str,
    ) -> Result<Ipv4Addr, StandaloneError> {
        // Held until the address is in the record, so that no other start takes it.
        let list = lock(&self.shared.list);
        let others = list.values().filter(|other| other.id != container.id);
        let used = others.filter_map(|other| lock(&other.record).address.parse().ok());
        let used: BTreeSet<Ipv4Addr> = used
            .chain(
                lock(&self.shared.leased).values().filter_map(|lease| lease.address.parse().ok()),
            )
            .collect();

        let current = lock(&container.record).address.parse::<Ipv4Addr>().ok();
        let is_short_lived = lock(&container.record).config().auto_remove;
        let fabric = &self.node().fabric;
        let subnet = fabric.network().subnet;

        let address = match wanted.parse::<Ipv4Addr>() {
            Ok(wanted) => {
                let usable = subnet.hosts().any(|host| host == wanted);
                if !usable || wanted == fabric.network().gateway {
                    return Err(StandaloneError::Invalid(format!(
                        "address {wanted} is not a usable container address in the default \
                         bridge network {subnet}"
                    )));
                }

                if used.contains(&wanted) {
                    let holds = |other: &&Arc<StandaloneContainer>| {
                        lock(&other.record).address.parse() == Ok(wanted)
                            && other.id != container.id
                    };
                    let holder = list.values().find(holds).map(|other| other.name());
                    return Err(StandaloneError::Conflict(format!(
                        "address {wanted} is held by container {}",
                        holder.unwrap_or_default()
                    )));
                }
                wanted
            }
            // No address was requested.
            Err(_) => match current {
                Some(current) => current,
                None => fabric.free_address(&used, is_short_lived).ok_or_else(|| {
                    StandaloneError::Failed(format!(
                        "no free addresses in the default bridge network {subnet}"
                    ))
                })?,
            },
        };

        lock(&container.record).address = address.to_string();
        Ok(address)
    }

    /// Builds the interface requests for the given attachments.
    pub(crate) async fn interfaces(
        &self,
        attachments: &[Attachment],
    ) -> Result<Vec<net::AttachRequest>, StandaloneError> {
        let node = self.node();
        // Use the overlay MTU, so that containers do not depend on path MTU discovery.
        let mtu = match node.address() {
            Some(node_address) => Some(
                node.network
                    .overlay_mtu(node_address)
                    .await
                    .map_err(|error| StandaloneError::Failed(error.to_string()))?,
            ),
            None => None,
        };

        let local_network_id = &node.fabric.network().id;
        let cluster = node.cluster.borrow();
        let mtu_of = |network: &net::Network| {
            task::mtu(cluster.mtus.get(&network.id).copied(), mtu.filter(|_| network.lan.is_none()))
        };
        let interface = |attachment: &Attachment| net::AttachRequest {
            network: attachment.network.clone(),
            address: attachment.address,
            mtu: mtu_of(&attachment.network).filter(|_| attachment.network.id != *local_network_id),
            settings: net::InterfaceSettings {
                mac: attachment.mac,
                ..task::settings(attachment.interface.clone())
            },
        };
        Ok(attachments.iter().map(interface).collect())
    }

    /// Returns each configured network with its current attachment, based on the record.
    pub(crate) fn current_attachments(
        &self,
        record: &ContainerRecord,
    ) -> Vec<(ContainerNetwork, Option<Attachment>)> {
        self.attachments_among(record, &self.node().cluster.borrow().networks)
    }

    /// Returns each configured network with its attachment among the `known` cluster networks.
    pub(super) fn attachments_among(
        &self,
        record: &ContainerRecord,
        known: &BTreeMap<String, net::Network>,
    ) -> Vec<(ContainerNetwork, Option<Attachment>)> {
        let config = record.config();
        // The record has one allocation per cluster network, in the configured order.
        let mut allocated = record.networks.iter();
        let attachment =
            |requested: &ContainerNetwork, network: net::Network, address| Attachment {
                network,
                address,
                mac: mac(&requested.mac_address).ok().flatten(),
                aliases: requested.aliases.clone(),
                interface: requested.interface.clone().unwrap_or_default(),
            };

        let shown = networks(config).into_iter().map(|requested| {
            let found = if is_local(&requested) {
                let address = record.address.parse::<Ipv4Addr>().ok();
                address.map(|address| {
                    attachment(&requested, self.node().fabric.network().clone(), address)
                })
            } else {
                allocated.next().and_then(|allocated| {
                    let network = known.get(&allocated.network_id)?.clone();
                    let address: ipnet::Ipv4Net = allocated.address.parse().ok()?;
                    Some(attachment(&requested, network, address.addr()))
                })
            };
            (requested, found)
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
            let names: Vec<&str> = found.iter().map(|network| network.network.as_str()).collect();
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
            let message = check(&config).unwrap_err().to_string();
            assert!(message.contains(words), "{message}");
        }
        let with = |change: fn(&mut ContainerNetwork)| {
            let mut config = on("", &["a"]);
            change(&mut config.networks[0]);
            check(&config).unwrap_err().to_string()
        };
        assert!(with(|network| network.address = "1.2.3".into()).contains("invalid IPv4 address"));
        assert!(
            with(|network| network.address6 = "10.0.0.1".into()).contains("invalid IPv6 address")
        );
        let mut own = on("", &["bridge"]);
        own.networks[0].address6 = "fd00::1".to_owned();
        assert!(check(&own).unwrap_err().to_string().contains("bridge network has no IPv6"));
        assert!(
            with(|network| network.mac_address = "03:00:00:00:00:01".into()).contains("02:42:0a")
        );
        assert!(
            with(|network| network.mac_address = "02:42".into()).contains("invalid MAC address")
        );
        assert!(
            with(|network| network.aliases = vec!["a b".into()]).contains("invalid network alias")
        );
    }
}
