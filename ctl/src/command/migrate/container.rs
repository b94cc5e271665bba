//! Reads Docker's inspect response for a container.

use serde_json::Value;
use shoal_proto::v1::{PortProtocol, PortSpec};

use super::docker::{entries, items, text};

#[derive(Debug, Clone)]
pub(super) struct Container(pub(super) Value);

/// A volume or bind mount.
#[derive(Debug, Clone, Copy)]
pub(super) struct DockerMount<'a> {
    pub(super) is_volume: bool,
    /// The volume's name, or the host path.
    pub(super) source: &'a str,
    pub(super) target: &'a str,
    pub(super) is_writable: bool,
}

impl DockerMount<'_> {
    /// Returns whether Docker generated the volume's name.
    pub(super) fn is_anonymous(&self) -> bool {
        self.source.len() == 64 && self.source.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

impl Container {
    pub(super) fn id(&self) -> &str {
        text(&self.0["Id"])
    }

    pub(super) fn name(&self) -> &str {
        text(&self.0["Name"]).trim_start_matches('/')
    }

    pub(super) fn image_id(&self) -> &str {
        text(&self.0["Image"])
    }

    /// Returns the label `com.docker.compose.KEY`.
    pub(super) fn compose_label(&self, key: &str) -> &str {
        text(&self.0["Config"]["Labels"][format!("com.docker.compose.{key}")])
    }

    /// Removes the Compose labels that only `image` has set. A malicious image could otherwise join
    /// a project, and choose the files that are deployed as root.
    pub(super) fn drop_inherited_labels(&mut self, image: &Value) {
        let Some(labels) = self.0["Config"]["Labels"].as_object_mut() else { return };
        let is_inherited = |key: &str, value: &Value| image["Config"]["Labels"][key] == *value;
        let is_compose = |key: &str| key.starts_with("com.docker.compose.");
        let is_from_compose =
            labels.iter().any(|(key, value)| is_compose(key) && !is_inherited(key, value));
        // Compose overwrites the other labels, so they may equal those of a committed image.
        labels.retain(|key, value| match is_from_compose {
            true => {
                key != "com.docker.compose.project.environment_file" || !is_inherited(key, value)
            }
            false => !is_compose(key),
        });
    }

    pub(super) fn service(&self) -> &str {
        self.compose_label("service")
    }

    /// Returns the project that has this container as a replica. The project label is not enough:
    /// `compose run` sets it too, and every container inherits it from an image that Compose built.
    pub(super) fn project(&self) -> Option<&str> {
        let is_replica = self.compose_label("oneoff").eq_ignore_ascii_case("false");
        is_replica.then(|| self.compose_label("project"))
    }

    /// Returns whether the container is running, paused or about to be restarted.
    pub(super) fn is_running(&self) -> bool {
        self.0["State"]["Running"] == true
    }

    pub(super) fn restart_policy(&self) -> &Value {
        &self.0["HostConfig"]["RestartPolicy"]
    }

    pub(super) fn has_restart_policy(&self) -> bool {
        !matches!(text(&self.restart_policy()["Name"]), "" | "no")
    }

    /// Returns whether the container runs now, or will after a reboot.
    pub(super) fn is_active(&self) -> bool {
        self.is_running() || self.restart_policy()["Name"] == "always"
    }

    pub(super) fn mounts(&self) -> impl Iterator<Item = DockerMount<'_>> {
        items(&self.0["Mounts"]).filter_map(|mount| {
            let is_volume = mount["Type"] == "volume";
            (is_volume || mount["Type"] == "bind").then(|| DockerMount {
                is_volume,
                source: text(&mount[if is_volume { "Name" } else { "Source" }]),
                target: text(&mount["Destination"]),
                is_writable: mount["RW"] == true,
            })
        })
    }

    pub(super) fn networks(&self) -> impl Iterator<Item = &str> {
        let names = entries(&self.0["NetworkSettings"]["Networks"]).map(|(name, _)| name.as_str());
        names.filter(|name| !matches!(*name, "host" | "none"))
    }

    /// Returns the ports that are published on a fixed host port.
    pub(super) fn ports(&self) -> Vec<PortSpec> {
        let mut ports = Vec::new();
        for (key, bindings) in entries(&self.0["HostConfig"]["PortBindings"]) {
            let (target, protocol) = key.split_once('/').unwrap_or((key.as_str(), "tcp"));
            let protocol = match protocol {
                "udp" => PortProtocol::Udp,
                "sctp" => PortProtocol::Sctp,
                _ => PortProtocol::Tcp,
            };
            ports.extend(items(bindings).map(|binding| PortSpec {
                protocol: protocol.into(),
                target_port: target.parse().unwrap_or_default(),
                published_port: text(&binding["HostPort"]).parse().unwrap_or_default(),
                host_ip: text(&binding["HostIp"]).to_owned(),
                ..PortSpec::default()
            }));
        }
        ports.retain(|port| port.published_port != 0);
        ports
    }
}
