//! Checks a service's exclusive resources up front, to give clearer errors than the store's
//! conflicts.

use shoal_proto::v1::{PortSpec, ServiceSpec};

use super::DeployError;
use crate::allocator;
use crate::store::{Service, Store, container_name};

/// Checks that the service's published ports and container name are available.
pub(super) fn check_claims(store: &Store, spec: &ServiceSpec) -> Result<(), DeployError> {
    check_container_name(store, spec, |_| false)?;
    check_agent_ports(store, spec)?;
    match allocator::find_port_conflict(store, &spec.name, &spec.ports) {
        Some(clash) => Err(DeployError::Port { service: spec.name.clone(), clash }),
        None => Ok(()),
    }
}

/// Checks that no agent needs the ports that the spec adds. A node that joined later must not block
/// every update of the service.
pub(super) fn check_agent_ports(store: &Store, spec: &ServiceSpec) -> Result<(), DeployError> {
    let before = store.service_by_name(&spec.name).map_or(&[][..], |old| &old.spec.ports);
    let mut added =
        spec.ports.iter().filter(|port| port.published_port != 0 && !before.contains(port));
    let conflict = |port: &PortSpec| {
        let own = allocator::find_agent_port(store, port);
        own.map(|(node, own)| (node.spec.name.clone(), own.clone()))
            .or_else(|| find_mirror_port(store, port))
    };
    match added.find_map(conflict) {
        Some((node, own)) => Err(DeployError::AgentPort {
            service: spec.name.clone(),
            port: format!("{}/{}", own.published_port, own.protocol()),
            purpose: own.name,
            node,
        }),
        None => Ok(()),
    }
}

/// Returns the name of a mirror's primary and its port, if `port` overlaps that port.
fn find_mirror_port(store: &Store, port: &PortSpec) -> Option<(String, PortSpec)> {
    store.mirrored_volumes().find_map(|volume| {
        let own = PortSpec {
            published_port: volume.mirror.as_ref()?.standby.as_ref()?.port,
            host_ip: store.node(volume.node?)?.overlay_address?.to_string(),
            name: "mirrored volume".to_owned(),
            ..PortSpec::default()
        };
        own.overlaps(port).then(|| (volume.node_name.clone(), own))
    })
}

/// Checks that the container name is available. `releases_name` reports whether its current owner
/// releases it in the same change.
pub(super) fn check_container_name(
    store: &Store,
    spec: &ServiceSpec,
    releases_name: impl Fn(&Service) -> bool,
) -> Result<(), DeployError> {
    let Some(name) = container_name(spec) else { return Ok(()) };
    match store.service_by_container(name) {
        Some(owner) if owner.spec.name != spec.name && !releases_name(owner) => {
            Err(DeployError::ContainerName {
                service: spec.name.clone(),
                name: name.clone(),
                owner: owner.spec.name.clone(),
            })
        }
        _ => Ok(()),
    }
}
