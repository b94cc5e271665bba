//! Removes a container's direct access to its host, for copies that must not affect an original.

use std::mem::take;

use crate::v1::ContainerSpec;

/// Capabilities that defeat a read-only mount or reach the host's files.
const HOST_CAPABILITIES: [&str; 5] =
    ["ALL", "DAC_READ_SEARCH", "SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO"];

impl ContainerSpec {
    /// Removes privileges, devices and host namespaces, and returns their Compose keys. A container
    /// on the host's network is left without a network.
    pub fn remove_host_access(&mut self) -> Vec<&'static str> {
        let unshare = |mode: &mut String, new: &str| {
            let is_shared = mode == "host";
            if is_shared {
                new.clone_into(mode);
            }
            is_shared
        };
        let capabilities = self.cap_add.len();
        self.cap_add.retain(|name| {
            !HOST_CAPABILITIES.contains(&name.to_uppercase().trim_start_matches("CAP_"))
        });
        let removed = [
            ("cap_add", self.cap_add.len() < capabilities),
            ("privileged", take(&mut self.privileged)),
            ("devices", !take(&mut self.devices).is_empty()),
            ("device_cgroup_rules", !take(&mut self.device_cgroup_rules).is_empty()),
            ("network_mode", unshare(&mut self.network_mode, "none")),
            ("pid", unshare(&mut self.pid_mode, "")),
            ("ipc", unshare(&mut self.ipc_mode, "")),
            ("uts", unshare(&mut self.uts_mode, "")),
        ];
        removed.into_iter().filter_map(|(key, was_set)| was_set.then_some(key)).collect()
    }
}
