//! Maps deploy errors to compose file keys, so that the client can show the offending line.

use shoal_proto::v1::{PayloadSpec, StackSpec};

use super::DeployError;

impl DeployError {
    /// Returns the key path that caused the error, such as `services/web/ports`, or `None` if no
    /// specific key is responsible.
    #[must_use]
    pub fn source_path(&self, stack: &StackSpec) -> Option<String> {
        let service = |name: &str| {
            let mut declared = stack.services.iter();
            let has_name = |spec: &shoal_proto::v1::ServiceSpec| spec.name == name;
            let found = declared.find(|one| one.spec.as_ref().is_some_and(has_name))?;
            Some(format!("services/{}", found.name))
        };
        let network = |name: &str| {
            let mut declared = stack.networks.iter();
            let has_name = |spec: &shoal_proto::v1::NetworkSpec| spec.name == name;
            let found = declared.find(|one| one.spec.as_ref().is_some_and(has_name))?;
            Some(format!("networks/{}", found.key))
        };
        let payload = |kind: &str, name: &str| {
            let mut declared = stack.payloads.iter();
            let has_name =
                |spec: &PayloadSpec| spec.name == name && spec.kind().to_string() == kind;
            let found = declared.find(|one| one.spec.as_ref().is_some_and(has_name))?;
            Some(format!("{kind}s/{}", found.key))
        };
        let volume = |name: &str| {
            let found = stack.volumes.iter().find(|one| one.name == name && !one.is_path())?;
            Some(format!("volumes/{}", found.key))
        };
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
