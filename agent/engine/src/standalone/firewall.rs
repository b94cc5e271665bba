//! The effect of the host's firewall on the published ports of standalone containers.

use shoal_proto::v1::{ContainerRecord, OwnedPorts, PortProtocol, PortSpec};

use super::network::is_attached;
use super::{StandaloneContainer, StandaloneContainers};

/// Returns the ports that a container can publish when it runs.
pub(super) fn configured_ports(id: &str, record: &ContainerRecord) -> Vec<OwnedPorts> {
    let config = record.config();
    let any_port =
        |protocol: PortProtocol| PortSpec { protocol: protocol.into(), ..Default::default() };
    let exposed = config.publish_all.then(|| [PortProtocol::Tcp, PortProtocol::Udp].map(any_port));
    let ports = config.ports.iter().chain(exposed.iter().flatten());
    ports.map(|port| OwnedPorts::of(id, port)).collect()
}

impl StandaloneContainers {
    /// Describes the closed ports whose numbers are known when the container is created.
    pub(crate) fn closed_fixed_ports(&self, container: &StandaloneContainer) -> Vec<String> {
        let record = container.record();
        let mut ports = record.config.filter(is_attached).unwrap_or_default().ports;
        self.set_default_host_ip(&mut ports, &record.networks);
        self.describe_closed(container, &ports)
    }

    /// Describes the closed ports that the node has picked at the container's start.
    pub(crate) fn closed_picked_ports(&self, container: &StandaloneContainer) -> Vec<String> {
        let ContainerRecord { config, mut ports, .. } = container.record();
        let configured = config.unwrap_or_default().ports;
        ports.retain(|port| !configured.iter().any(|fixed| fixed.shares_number(port)));
        self.describe_closed(container, &ports)
    }

    fn describe_closed(&self, container: &StandaloneContainer, ports: &[PortSpec]) -> Vec<String> {
        let firewall = self.node().network.host_firewall();
        let firewall = firewall.borrow();
        let blocked = ports.iter().flat_map(|port| firewall.blocked(&container.id, port));
        blocked.map(|blocked| blocked.to_string()).collect()
    }
}
