//! Finds the services that a task must be co-located with because it shares their namespaces or
//! volumes.

use crate::v1::TaskSpec;

/// Prefix of a namespace mode that refers to a service, as in `service:NAME`.
pub const OF_SERVICE: &str = "service:";

impl TaskSpec {
    /// Returns the full names of the services whose namespaces the task shares, without duplicates.
    #[must_use]
    pub fn namespaces_of(&self) -> Vec<&str> {
        let container = self.container.iter();
        let modes = container.flat_map(|one| [&one.network_mode, &one.ipc_mode, &one.pid_mode]);
        once(modes.filter_map(|mode| mode.strip_prefix(OF_SERVICE)).collect())
    }

    /// Returns the full names of the services whose namespaces or volumes the task shares, without
    /// duplicates.
    #[must_use]
    pub fn companions(&self) -> Vec<&str> {
        let mut services = self.namespaces_of();
        services.extend(self.volumes_from.iter().map(|from| from.service.as_str()));
        once(services)
    }
}

fn once(mut services: Vec<&str>) -> Vec<&str> {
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
        assert_eq!(spec.namespaces_of(), ["vpn"]);
        assert_eq!(spec.companions(), ["data", "vpn"]);
    }
}
