//! Describes this node's container engine.

use std::path::Path;

use shoal_proto::v1::{ContainerSpec, GetEngineInfoResponse};

use super::ContainerOps;

impl ContainerOps {
    pub(crate) fn get_engine_info(&self) -> GetEngineInfoResponse {
        let node = self.node();
        let features = [
            ("apparmor", Path::new("/sys/kernel/security/apparmor").exists()),
            ("seccomp", true),
            ("userns", matches!(node.userns.range(&ContainerSpec::default()), Ok(Some(_)))),
        ];
        let features = features.into_iter().filter(|(_, is_enabled)| *is_enabled);
        let description = node.describe();
        GetEngineInfoResponse {
            node_id: node.id.to_string(),
            node_name: node.name.clone(),
            description: Some(description),
            data_dir: node.data_dir.display().to_string(),
            cgroups: node.runtime.cgroup_mode().to_string(),
            security_features: features.map(|(name, _)| name.to_owned()).collect(),
        }
    }
}
