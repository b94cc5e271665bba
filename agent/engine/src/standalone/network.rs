//! Network modes, shared namespaces and published ports of standalone containers.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use shoal_network as net;
use shoal_proto::net::port::format_range;
use shoal_proto::spec::label::{CLONE_OFFLINE_LABEL, CLOUD_METADATA_LABEL};
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{
    ContainerConfig, ContainerRecord, ContainerSpec, ContainerStatus, NetworkAttachment,
    PortProtocol, PortSpec, PublishMode,
};
use shoal_runtime::{Namespace, Namespaces};

use super::{StandaloneContainer, StandaloneContainers, StandaloneError, lock, network_attachment};
use crate::container::{self, etc_files};
use crate::node::{LocalNetwork, OutboundRule, PortError, Publisher, host_port};

/// Maximum number of ports that `-P` publishes. An image that exposes tens of thousands would stall
/// the node's other containers.
const MAX_AUTO_PORTS: usize = 1024;

/// Returns whether the container has its own network interfaces.
pub(super) fn is_attached(config: &ContainerConfig) -> bool {
    !network_attachment::networks(config).is_empty()
}

/// Returns a warning if ports cannot be published in the container's network mode. As in Docker
/// this is not an error, because it may be connected to a network later.
pub(crate) fn port_warning(config: &ContainerConfig) -> Option<String> {
    let mode = config.spec.as_ref().map_or("", |spec| &spec.network_mode);
    let reason = match mode {
        "host" => "the container binds the host's ports directly",
        _ => "the container has no network",
    };
    let should_warn = !config.ports.is_empty() && !is_attached(config);
    should_warn.then(|| format!("no ports are published with --network {mode}: {reason}"))
}

pub(super) fn check_ports(config: &ContainerConfig) -> Result<(), StandaloneError> {
    let publishes_ports = !config.ports.is_empty() || config.publish_all;
    let mode = config.spec.as_ref().map_or("", |spec| &spec.network_mode);
    if publishes_ports && NamespaceMode::parse(mode).container().is_some() {
        return Err(StandaloneError::Invalid(format!(
            "ports cannot be published with --network {mode}; publish them on the other container"
        )));
    }

    for spec in &config.ports {
        if !spec.has_valid_numbers() {
            return Err(StandaloneError::Invalid(format!(
                "port {}:{} is not between 1 and 65535",
                format_range(spec.published_ports()),
                format_range(spec.target_ports())
            )));
        }

        if !spec.host_ip.is_empty() && spec.host_ip.parse::<std::net::IpAddr>().is_err() {
            let ip = &spec.host_ip;
            return Err(StandaloneError::Invalid(format!(
                "invalid host address {ip:?} for a published port"
            )));
        }
        if spec.proxy_protocol && spec.protocol() != PortProtocol::Tcp {
            let target = spec.target_port;
            let protocol = spec.protocol();
            return Err(StandaloneError::Invalid(format!(
                "port {target}/{protocol}: proxy_protocol is supported only for tcp"
            )));
        }
    }
    Ok(())
}

/// Returns the ports that a container keeps while it restarts. A service that requests one of them
/// would otherwise get it.
fn ports_between_runs(record: &ContainerRecord) -> Vec<PortSpec> {
    let state = record.exit_state.as_ref().or(record.state.as_ref());
    let restarts = state.is_some_and(|state| {
        state.started_at.is_some()
            && (record.restarting || state.status() == ContainerStatus::Restarting)
    });
    let config = record.config.as_ref().filter(|config| restarts && is_attached(config));
    config.map(|config| config.ports.clone()).unwrap_or_default()
}

/// Returns the container as the holder of its ports.
pub(super) fn port_holder(container: &StandaloneContainer) -> net::PortHolder {
    net::PortHolder::Container { id: container.id.clone(), name: container.name() }
}

impl StandaloneContainers {
    /// Resolves the namespaces that a spec requests.
    pub(crate) fn namespaces(&self, spec: &ContainerSpec) -> Result<Namespaces, StandaloneError> {
        let namespaces = container::namespaces(spec, |name| self.resolve_pinned(name))?;
        if let Namespace::Container(id) = &namespaces.ipc
            && let Some(other) = self.find_exact(id)
        {
            let spec = other.record().config.unwrap_or_default().spec.unwrap_or_default();
            let mode = spec.ipc_mode.as_str();
            if matches!(mode, "private" | "none") {
                let name = other.name();
                return Err(StandaloneError::Invalid(format!(
                    "the IPC namespace of container {name} is not shareable: it was created with \
                     --ipc {mode}"
                )));
            }
        }
        Ok(namespaces)
    }

    /// Replaces the names in `container:` modes with IDs, as Docker does, because names can be
    /// reused. Tasks get a new ID on each restart, so they are pinned by their full service name.
    pub(crate) fn pin_namespaces(&self, spec: &mut ContainerSpec) {
        let is_id_of = |id: &str, name: &str| {
            name.ends_with(id)
                || crate::task::find_by_id(self.node(), name).is_some_and(|task| task.id == id)
        };

        for mode in [&mut spec.network_mode, &mut spec.pid_mode, &mut spec.ipc_mode] {
            let Some(name) = NamespaceMode::parse(mode).container() else { continue };
            *mode = match self.target(name) {
                Ok(super::Target::Task(task)) if !is_id_of(&task.id, name) => {
                    // Keep the slot only if the name has it, as in `web.2` or `web-2`.
                    let slot = Some(format!(".{}", task.slot))
                        .filter(|slot| name.replace('-', ".").ends_with(slot));
                    let name = format!("{}{}", task.service_name, slot.unwrap_or_default());
                    NamespaceMode::Container(&name).to_string()
                }
                Ok(other) => NamespaceMode::Container(other.id()).to_string(),
                Err(_) => continue,
            };
        }
    }

    /// Returns the default hostname of a container that shares a namespace.
    pub(crate) fn inherited_hostname(&self, spec: &ContainerSpec) -> Option<String> {
        if spec.network_mode == "host" || spec.uts_mode == "host" {
            return Some(crate::host::name());
        }
        let other = self.target(NamespaceMode::parse(&spec.network_mode).container()?).ok()?;
        Some(match other {
            super::Target::Standalone(standalone) => {
                container::uts_name(&standalone.id, standalone.record().config().spec())
            }
            super::Target::Task(task) => container::uts_name(&task.id, task.spec().container()),
        })
    }

    /// Resolves a pinned reference to a container ID. Short service names are rejected because they
    /// could match any stack.
    fn resolve_pinned(&self, name: &str) -> Result<String, StandaloneError> {
        if let Some(container) = self.find_exact(name) {
            return Ok(container.id.clone());
        }
        if let super::Target::Task(task) = self.target(name)?
            && [&*task.id, &task.service_name, &format!("{}.{}", task.service_name, task.slot)]
                .contains(&name)
        {
            return Ok(task.id);
        }
        Err(StandaloneError::Missing(name.to_owned()))
    }

    /// Allocates and binds the container's published ports.
    pub(super) async fn claim_ports(
        &self,
        container: &StandaloneContainer,
    ) -> Result<(), StandaloneError> {
        let record = container.record();
        let has_run = record.state.as_ref().is_some_and(|state| state.started_at.is_some());
        let config = record.config.unwrap_or_default();
        let is_attached = is_attached(&config);
        let mut wanted = if is_attached { config.ports } else { Vec::new() };
        let mut previous_ports = if has_run { wanted.clone() } else { Vec::new() };

        if config.publish_all && is_attached {
            let exposed = exposed(&record.image_config, &config.exposed, &wanted);
            if exposed.len() > MAX_AUTO_PORTS {
                let reason = format!(
                    "the container exposes {} ports, but -P publishes at most {MAX_AUTO_PORTS}: \
                     publish the ports that you need with -p",
                    exposed.len()
                );
                return Err(StandaloneError::Invalid(reason));
            }
            wanted.extend(exposed);
        }
        self.set_default_host_ip(&mut wanted, &record.networks);
        self.set_default_host_ip(&mut previous_ports, &record.networks);

        let node = self.node();
        let holder = port_holder(container);
        let ports =
            node.ports.allocate(node, &container.id, &holder, &wanted, &previous_ports).await;
        let ports = ports.map_err(|error| {
            StandaloneError::Failed(match self.with_container_name(error) {
                // Docker clients retry with another port on this phrase.
                error @ PortError::Published { .. } => {
                    format!("port is already allocated: {error}")
                }
                error => error.to_string(),
            })
        })?;
        // The caller saves the record before it creates the container.
        lock(&container.record).ports = ports;
        Ok(())
    }

    /// Applies the default host address of a container's networks to its ports.
    pub(super) fn set_default_host_ip(
        &self,
        ports: &mut [PortSpec],
        networks: &[NetworkAttachment],
    ) {
        let cluster = self.node().cluster.borrow();
        let specs = networks.iter().filter_map(|attached| {
            Some(
                cluster
                    .network_objects
                    .iter()
                    .find(|network| network.id == attached.network_id)?
                    .spec(),
            )
        });
        shoal_proto::net::bridge::set_default_host_ip(ports, specs);
    }

    /// Replaces the container ID in a port conflict with the container's name.
    fn with_container_name(&self, mut error: PortError) -> PortError {
        if let PortError::Published { publisher: Publisher::Container(id), .. } = &mut error
            && let Ok(container) = self.find(id)
        {
            *id = container.name();
        }
        error
    }

    /// Frees the ports that a container kept for a restart that does not happen.
    pub(super) async fn release_kept_ports(&self, container: &StandaloneContainer) {
        if container.record().config.is_some_and(|config| !config.ports.is_empty()) {
            self.apply_network().await;
        }
    }

    /// Applies the network state of all standalone containers, logging any error.
    pub(super) async fn apply_network(&self) {
        if let Err(error) = self.require_network().await {
            tracing::error!(%error, "cannot configure the node's network");
        }
    }

    /// Applies the network state. Must succeed before a container is attached, or it would not be
    /// isolated.
    pub(crate) async fn require_network(&self) -> Result<(), StandaloneError> {
        let report = self.node().fabric.set_local(|| self.desired_local_network()).await.map_err(
            |error| {
                StandaloneError::Failed(format!("cannot configure the node's network: {error}"))
            },
        )?;
        for error in report.ports {
            tracing::warn!(%error, "cannot open a published port");
        }
        Ok(())
    }

    /// Returns the desired network state of all running standalone and build containers.
    fn desired_local_network(&self) -> LocalNetwork {
        let mut local = LocalNetwork::default();
        for container in self.all() {
            let record = container.record();
            local
                .configured_ports
                .extend(super::firewall::configured_ports(&container.id, &record));
            if record.attached {
                self.add_attached(&mut local, &container, record);
            } else {
                local.services.extend(self.service_between_runs(&container, &record));
            }
        }

        let leases = lock(&self.shared.leased).clone();
        for (id, record) in leases {
            let attached = self.leased_attachments(&record);
            local.containers.push(net::Container {
                id,
                names: Vec::new(),
                service: String::new(),
                stack: record.config().spec.as_ref().and_then(stack_of),
                dns: Vec::new(),
                links: BTreeMap::new(),
                attachments: attached.iter().map(net_attachment).collect(),
            });
        }
        local
    }

    /// Returns the service that keeps the ports of a container between its runs, if it keeps any.
    fn service_between_runs(
        &self,
        container: &StandaloneContainer,
        record: &ContainerRecord,
    ) -> Option<net::Service> {
        let mut ports = ports_between_runs(record);
        self.set_default_host_ip(&mut ports, &record.networks);
        let ports = Vec::from_iter(ports.iter().filter_map(host_port));
        (!ports.is_empty()).then(|| net::Service {
            id: container.id.clone(),
            ports,
            port_holder: Some(port_holder(container)),
            ..net::Service::default()
        })
    }

    /// Adds an attached container to `local`, with a service for its published ports.
    fn add_attached(
        &self,
        local: &mut LocalNetwork,
        container: &StandaloneContainer,
        record: ContainerRecord,
    ) {
        let attached = self.current_attachments(&record).into_iter().filter_map(|(_, entry)| entry);
        let attached: Vec<network_attachment::Attachment> = attached.collect();
        let config = record.config.unwrap_or_default();
        let spec = config.spec.unwrap_or_default();

        let created_at = record.created_at.and_then(|time| time.try_into().ok());
        let rule = if spec.labels.contains_key(CLONE_OFFLINE_LABEL) {
            Some(OutboundRule::Labeled(net::Outbound::Offline))
        } else if spec.labels.get(CLOUD_METADATA_LABEL).is_some_and(|value| value == "true") {
            Some(OutboundRule::Labeled(net::Outbound::CloudMetadata))
        } else {
            created_at.map(OutboundRule::CreatedAt)
        };
        local.outbound.extend(rule.map(|rule| (container.id.clone(), rule)));

        let hostname = container::hostname(&container.id, &spec);
        let mut links = container::links(&spec);
        links.extend(config.networks.iter().flat_map(network_attachment::links));
        local.containers.push(net::Container {
            id: container.id.clone(),
            names: network_attachment::names(&container.id, &config.name, hostname),
            service: String::new(),
            stack: stack_of(&spec),
            dns: etc_files::servers(&spec.dns),
            links,
            attachments: attached.iter().map(net_attachment).collect(),
        });

        let address =
            |entry: &network_attachment::Attachment| (entry.network.id.clone(), entry.address);
        let default_network =
            attached.iter().find(|entry| !entry.network.internal && entry.network.lan.is_none());
        local.services.push(net::Service {
            id: container.id.clone(),
            name: config.name.clone(),
            short_name: config.name.clone(),
            ports: record.ports.iter().filter_map(host_port).collect(),
            port_holder: Some(port_holder(container)),
            endpoints: vec![net::Endpoint {
                task: container.id.clone(),
                slot: 1,
                local: true,
                addresses: attached.iter().map(address).collect(),
                default_network: default_network.map(|entry| entry.network.id.clone()),
                ..net::Endpoint::default()
            }],
            ..net::Service::default()
        });
    }
}

/// Returns the ports exposed by the image or the container that are not yet published, without host
/// ports.
fn exposed(image_config: &str, of_container: &[PortSpec], published: &[PortSpec]) -> Vec<PortSpec> {
    let value: serde_json::Value = serde_json::from_str(image_config).unwrap_or_default();
    let ports = value["config"]["ExposedPorts"].as_object();
    unpublished_ports(ports.into_iter().flat_map(|ports| ports.keys()), of_container, published)
}

/// Returns the image's exposed ports and `of_container`, except for duplicates and published ports.
pub(crate) fn unpublished_ports<'a>(
    of_image: impl Iterator<Item = &'a String>,
    of_container: &[PortSpec],
    published: &[PortSpec],
) -> Vec<PortSpec> {
    let specs = BTreeSet::from_iter(of_image).into_iter().filter_map(|text| {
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

    let is_published = |spec: &PortSpec| {
        published.iter().any(|port| {
            port.protocol == spec.protocol && port.target_ports().contains(&spec.target_port)
        })
    };
    let mut seen = BTreeSet::new();
    let unpublished = specs.chain(of_container.iter().cloned()).filter(|spec| !is_published(spec));
    unpublished.filter(|spec| seen.insert((spec.target_port, spec.protocol))).collect()
}

/// Returns the ports to show in listings: the published ones and, while the container is attached,
/// the exposed ones.
pub(crate) fn shown_ports(
    record: &ContainerRecord,
    image: &oci_spec::image::Config,
) -> Vec<PortSpec> {
    let mut ports = record.ports.clone();
    if let Some(config) =
        record.config.as_ref().filter(|config| record.attached && is_attached(config))
    {
        ports.extend(unpublished_ports(
            image.exposed_ports().iter().flatten(),
            &config.exposed,
            &ports,
        ));
    }
    ports
}

/// Returns the stack that a container acts for. `run --like` copies the label from the service.
fn stack_of(spec: &ContainerSpec) -> Option<String> {
    let stack = spec.labels.get(shoal_proto::spec::label::STACK_LABEL);
    stack.filter(|stack| !stack.is_empty()).cloned()
}

fn net_attachment(entry: &network_attachment::Attachment) -> net::Attachment {
    net::Attachment {
        network: entry.network.id.clone(),
        address: entry.address,
        aliases: entry.aliases.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_invalid_exposed_ports() {
        let config = r#"{"config": {"ExposedPorts": {"0": {}, "80/tcp": {}, "65536/udp": {}}}}"#;
        let ports: Vec<u32> =
            exposed(config, &[], &[]).iter().map(|port| port.target_port).collect();
        assert_eq!(ports, [80]);
    }
}
