//! A single container's network: on the node's own one, the host's, another container's, or none.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use shoal_network as net;
use shoal_proto::v1::{
    ContainerConfig, ContainerRecord, ContainerSpec, PortProtocol, PortSpec, PublishMode,
};
use shoal_runtime::{Namespace, Namespaces};

use super::{Single, SingleError, Singles, attachment, lock};
use crate::engine::container::{self, etc_files};
use crate::engine::node::port;
use crate::engine::node::{Local, PortError, Publisher};

/// Ports that `-P` picks for one container. Images say what they like: one with tens of thousands would keep the node's
/// other containers waiting.
const MOST_PICKED: usize = 1024;

/// Whether it has an interface of its own.
pub(super) fn is_attached(config: &ContainerConfig) -> bool {
    !attachment::networks(config).is_empty()
}

/// What is to be told where ports are asked for that nothing can be done about. As in Docker the container is made:
/// it may be put on a network later.
pub(crate) fn port_warning(config: &ContainerConfig) -> Option<String> {
    let mode = config.spec.as_ref().map_or("", |spec| &spec.network_mode);
    let why = match mode {
        "host" => "what listens in the container has the node's own ports",
        _ => "nothing reaches the container",
    };
    let is_told = !config.ports.is_empty() && !is_attached(config);
    is_told.then(|| format!("no ports are published with --network {mode}: {why}"))
}

pub(super) fn check_ports(config: &ContainerConfig) -> Result<(), SingleError> {
    let wanted = !config.ports.is_empty() || config.publish_all;
    let mode = config.spec.as_ref().map_or("", |spec| &spec.network_mode);
    if wanted && mode.starts_with("container:") {
        return Err(SingleError::Invalid(format!(
            "ports can't be published with --network {mode}; publish those of the other container"
        )));
    }
    for spec in &config.ports {
        if !(1..=65_535).contains(&spec.target_port) || spec.published_port > 65_535 {
            return Err(SingleError::Invalid(format!(
                "port {}:{} is not between 1 and 65535",
                spec.published_port, spec.target_port
            )));
        }
        if !spec.host_ip.is_empty() && spec.host_ip.parse::<std::net::IpAddr>().is_err() {
            let ip = &spec.host_ip;
            return Err(SingleError::Invalid(format!("{ip:?} is no address to publish a port on")));
        }
        if spec.proxy_protocol && spec.protocol() != PortProtocol::Tcp {
            let (target, protocol) = (spec.target_port, spec.protocol());
            return Err(SingleError::Invalid(format!(
                "port {target}/{protocol}: proxy_protocol is for tcp alone"
            )));
        }
    }
    Ok(())
}

impl Singles {
    /// The namespaces that a description asks for.
    pub(super) fn namespaces(&self, spec: &ContainerSpec) -> Result<Namespaces, SingleError> {
        let namespaces = container::namespaces(spec, |name| self.pinned(name))?;
        if let Namespace::Of(id) = &namespaces.ipc
            && let Some(other) = self.called(id)
        {
            let spec = other.record().config.unwrap_or_default().spec.unwrap_or_default();
            let mode = spec.ipc_mode.as_str();
            if matches!(mode, "private" | "none") {
                let name = other.name();
                return Err(SingleError::Invalid(format!(
                    "container {name} shares its IPC namespace with nobody: it was made with --ipc {mode}"
                )));
            }
        }
        Ok(namespaces)
    }

    /// Names the containers whose namespaces it shares by their ids, as Docker does: a name may be another's later. A service's
    /// has a new id at each restart, and is kept by the service's full name.
    pub(super) fn pin_namespaces(&self, spec: &mut ContainerSpec) {
        let is_id_of = |id: &str, name: &str| {
            name.ends_with(id)
                || crate::engine::task::find_by_id(self.node(), name)
                    .is_some_and(|one| one.id == id)
        };
        for mode in [&mut spec.network_mode, &mut spec.pid_mode, &mut spec.ipc_mode] {
            let Some(name) = mode.strip_prefix("container:") else { continue };
            *mode = match self.target(name) {
                Ok(super::Target::Task(task)) if !is_id_of(&task.id, name) => {
                    let slot = Some(format!(".{}", task.slot)).filter(|slot| name.ends_with(slot));
                    format!("container:{}{}", task.service_name, slot.unwrap_or_default())
                }
                Ok(other) => format!("container:{}", other.id()),
                Err(_) => continue,
            };
        }
    }

    /// The id of the container that was pinned so. Short names do not count: `db` would be any stack's.
    fn pinned(&self, name: &str) -> Result<String, SingleError> {
        if let Some(single) = self.called(name) {
            return Ok(single.id.clone());
        }
        if let super::Target::Task(task) = self.target(name)?
            && [&*task.id, &task.service_name, &format!("{}.{}", task.service_name, task.slot)]
                .contains(&name)
        {
            return Ok(task.id);
        }
        Err(SingleError::Missing(name.to_owned()))
    }

    /// Opens the ports that it publishes; those that are left to the node are picked.
    pub(super) async fn claim_ports(&self, single: &Single) -> Result<(), SingleError> {
        let record = single.record();
        let has_run = record.state.as_ref().is_some_and(|state| state.started_at.is_some());
        let config = record.config.unwrap_or_default();
        let is_attached = is_attached(&config);
        let mut wanted = if is_attached { config.ports } else { Vec::new() };
        let before = if has_run { wanted.clone() } else { Vec::new() };
        if config.publish_all && is_attached {
            let exposed = exposed(&record.image_config, &config.exposed, &wanted);
            if exposed.len() > MOST_PICKED {
                let why = format!(
                    "it exposes {} ports, and -P publishes {MOST_PICKED} at the most: publish those that you need with -p",
                    exposed.len()
                );
                return Err(SingleError::Invalid(why));
            }
            wanted.extend(exposed);
        }
        let node = self.node();
        let ports = node.ports.give(node, &single.id, &wanted, &before).await;
        let ports = ports.map_err(|error| SingleError::Failed(self.named(error).to_string()))?;
        self.change(single, |record| record.ports = ports);
        Ok(())
    }

    /// With the name of the single container that has the port, for people.
    fn named(&self, mut error: PortError) -> PortError {
        if let PortError::Published { publisher: Publisher::Container(id), .. } = &mut error
            && let Ok(single) = self.find(id)
        {
            *id = single.name();
        }
        error
    }

    /// Puts the network of all that run in force.
    pub(super) async fn apply_network(&self) {
        if let Err(error) = self.require_network().await {
            tracing::error!("{error}");
        }
    }

    /// The same for one that is to get an interface: without the rules it would reach everything.
    pub(super) async fn require_network(&self) -> Result<(), SingleError> {
        let report = self.node().fabric.set_local(|| self.local()).await.map_err(|error| {
            SingleError::Failed(format!("the node's network is not as it should be: {error}"))
        })?;
        for error in report.ports {
            tracing::warn!(%error, "a published port");
        }
        Ok(())
    }

    /// The network of all that run, and of the commands of builds.
    fn local(&self) -> Local {
        let mut local = Local::default();
        for single in self.all() {
            let record = single.record();
            if !record.attached {
                continue;
            }
            let places = self.shown_places(&record).into_iter().filter_map(|(_, place)| place);
            let places: Vec<attachment::Attached> = places.collect();
            let config = record.config.unwrap_or_default();
            let spec = config.spec.unwrap_or_default();
            let hostname = container::hostname(&single.id, &spec);
            let attachment = |place: &attachment::Attached| net::Attachment {
                network: place.network.id.clone(),
                address: place.address,
                aliases: place.aliases.clone(),
            };
            local.containers.push(net::Container {
                id: single.id.clone(),
                names: attachment::names(&single.id, &config.name, hostname),
                service: String::new(),
                dns: etc_files::servers(&spec.dns),
                links: container::links(&spec),
                attachments: places.iter().map(attachment).collect(),
            });
            let address = |place: &attachment::Attached| (place.network.id.clone(), place.address);
            let way_out = places.iter().find(|place| !place.network.internal);
            local.services.push(net::Service {
                id: single.id.clone(),
                name: config.name.clone(),
                short_name: config.name.clone(),
                ports: record.ports.iter().filter_map(port).collect(),
                endpoints: vec![net::Endpoint {
                    task: single.id.clone(),
                    slot: 1,
                    local: true,
                    addresses: places.iter().map(address).collect(),
                    way_out: way_out.map(|place| place.network.id.clone()),
                }],
                ..net::Service::default()
            });
        }
        for (id, address) in lock(&self.shared.lent).iter() {
            local.containers.push(net::Container {
                id: id.clone(),
                names: Vec::new(),
                service: String::new(),
                dns: Vec::new(),
                links: BTreeMap::new(),
                attachments: vec![net::Attachment {
                    network: self.node().fabric.network().id.clone(),
                    address: *address,
                    aliases: Vec::new(),
                }],
            });
        }
        local
    }
}

/// Ports that the image or the container itself exposes and that are not published yet, each to be picked by the
/// node.
fn exposed(image_config: &str, own: &[PortSpec], published: &[PortSpec]) -> Vec<PortSpec> {
    let value: serde_json::Value = serde_json::from_str(image_config).unwrap_or_default();
    let ports = value["config"]["ExposedPorts"].as_object();
    let specs = ports.into_iter().flat_map(|ports| ports.keys()).filter_map(|text| {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let protocol = match protocol {
            "udp" => PortProtocol::Udp,
            "sctp" => PortProtocol::Sctp,
            _ => PortProtocol::Tcp,
        };
        Some(PortSpec {
            protocol: protocol.into(),
            target_port: number.parse::<NonZeroU16>().ok()?.get().into(),
            mode: PublishMode::Host.into(),
            ..PortSpec::default()
        })
    });
    let of = |spec: &PortSpec| (spec.target_port, spec.protocol);
    let mut known: BTreeSet<(u32, i32)> = published.iter().map(of).collect();
    specs.chain(own.iter().cloned()).filter(|spec| known.insert(of(spec))).collect()
}

/// The record's ports, for listings: those that are open, and while it has a network those that others there reach.
pub(crate) fn shown_ports(record: &ContainerRecord) -> Vec<PortSpec> {
    let config = record.config.clone().unwrap_or_default();
    let mut ports = record.ports.clone();
    if record.attached && is_attached(&config) {
        ports.extend(exposed(&record.image_config, &config.exposed, &ports));
    }
    ports
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_exposes_only_ports_that_there_are() {
        let config = r#"{"config": {"ExposedPorts": {"0": {}, "80/tcp": {}, "65536/udp": {}}}}"#;
        let ports: Vec<u32> =
            exposed(config, &[], &[]).iter().map(|port| port.target_port).collect();
        assert_eq!(ports, [80]);
    }
}
