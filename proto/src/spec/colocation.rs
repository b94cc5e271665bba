//! Finds the services that a task must be co-located with because it shares their namespaces or
//! volumes.

use super::namespace::NamespaceMode;
use crate::v1::TaskSpec;

impl TaskSpec {
    /// Returns the full names of the services whose namespaces the task shares, without duplicates.
    #[must_use]
    pub fn namespace_services(&self) -> Vec<&str> {
        let container = self.container.iter();
        let modes = container.flat_map(|spec| [&spec.network_mode, &spec.ipc_mode, &spec.pid_mode]);
        sorted_unique(modes.filter_map(|mode| NamespaceMode::parse(mode).service()).collect())
    }

    /// Returns the full names of the services whose namespaces or volumes the task shares, without
    /// duplicates.
    #[must_use]
    pub fn colocated_services(&self) -> Vec<&str> {
        let mut services = self.namespace_services();
        services.extend(self.volumes_from.iter().map(|from| from.service.as_str()));
        sorted_unique(services)
    }
}

fn sorted_unique(mut services: Vec<&str>) -> Vec<&str> {
    services.sort_unstable();
    services.dedup();
    services
}

#[cfg(test)]
mod tests {
    use crate::v1::{ContainerSpec, TaskSpec, VolumesFrom};

    #[test]
    fn colocated_services_are_deduplicated() {
        let container = ContainerSpec {
            network_mode: "service:vpn".to_owned(),
            ipc_mode: "host".to_owned(),
            pid_mode: "service:vpn".to_owned(),
            ..ContainerSpec::default()
        };
        let from = |service: &str| VolumesFrom { service: service.to_owned(), read_only: false };
        let spec = TaskSpec {
            container: Some(container),
            volumes_from: vec![from("vpn"), from("data")],
            ..TaskSpec::default()
        };
        assert_eq!(spec.namespace_services(), ["vpn"]);
        assert_eq!(spec.colocated_services(), ["data", "vpn"]);
    }
}
