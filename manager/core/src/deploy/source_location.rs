//! Maps deploy errors to compose file keys, so that the client can show the offending line.

use shoal_proto::v1::{NetworkSpec, PayloadSpec, ServiceSpec, StackSpec};

use super::DeployError;

impl DeployError {
    /// Returns the key path that caused the error, such as `services/web/ports`, or `None` if no
    /// specific key is responsible.
    #[must_use]
    pub fn source_path(&self, stack: &StackSpec) -> Option<String> {
        let service = |name: &str| service_path(stack, name);
        let network = |name: &str| network_path(stack, name);
        let payload = |kind: &str, name: &str| payload_path(stack, kind, name);
        let volume = |name: &str| volume_path(stack, name);

        match self {
            Self::ExternalVolume { name }
            | Self::SharedVolume { name, .. }
            | Self::SharedMount { name, .. }
            | Self::VolumeCollision { name, .. }
            | Self::ReplicasUndecided { volume: name, .. } => volume(name),
            Self::Backup { name, .. } => Some(format!("{}/x-shoal-backup", volume(name)?)),
            Self::Mirror { name, .. } => Some(format!("{}/x-shoal-mirror", volume(name)?)),
            Self::HiddenFiles { name, .. } => Some(format!("{}/driver_opts", volume(name)?)),
            Self::Reserved { service: name, route: None, .. } => {
                Some(format!("{}/ports", service(name)?))
            }
            Self::Route { service: name, index, .. }
            | Self::Reserved { service: name, route: Some(index), .. } => {
                Some(format!("{}/x-shoal-ingress/{index}", service(name)?))
            }
            Self::Port { service: name, .. }
            | Self::AgentPort { service: name, .. }
            | Self::IngressPort { service: name, .. } => Some(format!("{}/ports", service(name)?)),
            Self::ContainerName { service: name, .. } => {
                Some(format!("{}/container_name", service(name)?))
            }
            Self::NotInStack { kind: "service", name, .. }
            | Self::ComposeName { service: name, .. }
            | Self::Immutable { service: name, .. } => service(name),
            Self::NotInStack { kind: "network", name, .. } | Self::ExternalNetwork { name } => {
                network(name)
            }
            Self::SameName { kind, keys, .. } => Some(format!("{kind}s/{}", keys[1])),
            Self::NetworkInUse { name, .. } => Some(format!("{}/ipam", network(name)?)),
            Self::NotInStack { kind, name, .. } => payload(kind, name),
            Self::ExternalPayload { kind, name } => payload(&kind.to_string(), name),
            _ => None,
        }
    }
}

fn service_path(stack: &StackSpec, name: &str) -> Option<String> {
    let has_name = |spec: &ServiceSpec| spec.name == name;
    let found =
        stack.services.iter().find(|service| service.spec.as_ref().is_some_and(has_name))?;
    Some(format!("services/{}", found.name))
}

fn network_path(stack: &StackSpec, name: &str) -> Option<String> {
    let has_name = |spec: &NetworkSpec| spec.name == name;
    let found =
        stack.networks.iter().find(|network| network.spec.as_ref().is_some_and(has_name))?;
    Some(format!("networks/{}", found.key))
}

fn payload_path(stack: &StackSpec, kind: &str, name: &str) -> Option<String> {
    let has_name = |spec: &PayloadSpec| spec.name == name && spec.kind().to_string() == kind;
    let found =
        stack.payloads.iter().find(|payload| payload.spec.as_ref().is_some_and(has_name))?;
    Some(format!("{kind}s/{}", found.key))
}

fn volume_path(stack: &StackSpec, name: &str) -> Option<String> {
    let found = stack.volumes.iter().find(|volume| volume.name == name && !volume.is_path())?;
    Some(format!("volumes/{}", found.key))
}
