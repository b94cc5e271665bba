//! Derives the container of a one-off command (`ctl run --like`) from a service. `ctl` does that for
//! an admin, and a manager for a deployer.

use std::collections::BTreeMap;

use prost::{DecodeError, Message};

use super::label::{CLOUD_METADATA_LABEL, STRICT_MOUNTS_LABEL};
use super::namespace::NamespaceMode;
use super::settings::SettingError;
use super::template::{TemplateContext, expand_settings};
use crate::v1::{
    ContainerConfig, ContainerNetwork, ContainerSpec, NetworkSpec, Node, Service, TaskSpec,
};

/// The node of a one-off container, and the task slots that the container imitates on it.
#[derive(Debug, Default)]
pub struct TargetNode {
    /// The node.
    pub node: Node,
    /// Slot of each service's first task on the node.
    pub slots: BTreeMap<String, u64>,
}

impl TargetNode {
    /// Returns whether `service` has a task on the node.
    #[must_use]
    pub fn has(&self, service: &str) -> bool {
        self.slots.contains_key(service)
    }

    /// Returns the slot of the service's first task on the node, or 1 if it has none.
    #[must_use]
    pub fn slot(&self, service: &str) -> u64 {
        self.slots.get(service).copied().unwrap_or(1)
    }

    /// Returns the container name of the service's first task on the node.
    #[must_use]
    pub fn container(&self, service: &str) -> String {
        format!("{service}.{}", self.slot(service))
    }
}

/// Container settings copied from a service.
#[derive(Debug, Default)]
pub struct ServiceTemplate {
    /// The settings, without the mounts of `volumes_from`, which only the node knows.
    pub spec: ContainerSpec,
    networks: Vec<ContainerNetwork>,
    service_id: String,
    service_name: String,
}

impl ServiceTemplate {
    /// Derives container settings from `service`. `networks` is keyed by network ID.
    ///
    /// # Errors
    ///
    /// Returns an error if a setting has invalid template placeholders.
    pub fn new(
        service: &Service,
        target_node: &TargetNode,
        networks: &BTreeMap<String, NetworkSpec>,
    ) -> Result<Self, SettingError> {
        let service_spec = service.spec();
        let task = service_spec.task();
        let mut spec = ContainerSpec {
            // Clients that look up the service by these names must not reach this container.
            name: String::new(),
            hostname: String::new(),
            // Hooks belong to the service's own command.
            post_start: Vec::new(),
            pre_stop: Vec::new(),
            // These come from the command line.
            tty: false,
            open_stdin: false,
            stdin_once: false,
            ..task.container().clone()
        };

        // A container label of the service must not grant what its tasks lack.
        spec.labels.remove(CLOUD_METADATA_LABEL);
        let uses_metadata = service_spec.cloud_metadata.unwrap_or(service.keeps_cloud_metadata);
        for (label, applies) in
            [(CLOUD_METADATA_LABEL, uses_metadata), (STRICT_MOUNTS_LABEL, service.strict_mounts)]
        {
            spec.labels.extend(applies.then(|| (label.to_owned(), "true".to_owned())));
        }

        for mode in
            [&mut spec.network_mode, &mut spec.pid_mode, &mut spec.ipc_mode, &mut spec.uts_mode]
        {
            if let Some(other) = NamespaceMode::parse(mode).service() {
                *mode = NamespaceMode::Container(&target_node.container(other)).to_string();
            }
        }

        let attachment = |network: &NetworkSpec| ContainerNetwork {
            network: network.name.clone(),
            ..ContainerNetwork::default()
        };
        let networks = task_networks(task, networks).map(attachment).collect();

        expand_settings(&mut spec, &FirstTask { service, target_node })?;
        Ok(Self {
            spec,
            networks,
            service_id: service.id.clone(),
            service_name: service_spec.name.clone(),
        })
    }

    /// Merges the service's settings into `config`. Command-line values override scalars and extend
    /// lists.
    ///
    /// # Errors
    ///
    /// Does not fail in practice, because both sides are the same protobuf type.
    pub fn apply(self, config: &mut ContainerConfig) -> Result<(), DecodeError> {
        let Self { mut spec, networks, service_id, service_name } = self;
        config.service_id = service_id;
        config.service_name = service_name;
        let overrides = config.spec.take().unwrap_or_default();

        // The final merge appends lists and combines messages, so first clear what must be
        // replaced.
        if overrides.set_command {
            // Overriding the entrypoint clears the command, as it does for an image.
            spec.command = Vec::new();
            spec.args = Vec::new();
            spec.set_args = false;
        }
        if overrides.set_args {
            spec.args.clear();
        }
        if overrides.healthcheck.is_some() {
            spec.healthcheck = None;
        }
        if overrides.log.is_some() {
            spec.log = None;
        }

        let is_remounted =
            |target: &str| overrides.mounts.iter().any(|given| given.target == target);
        spec.mounts.retain(|mount| !is_remounted(&mount.target));
        let is_reassigned =
            |name: &str| overrides.env.iter().any(|given| given.split('=').next() == Some(name));
        spec.payloads.retain(|payload| match payload.env.as_str() {
            "" => !is_remounted(&payload.target),
            name => !is_reassigned(name),
        });

        for (given, list) in [
            (&overrides.dns, &mut spec.dns),
            (&overrides.dns_search, &mut spec.dns_search),
            (&overrides.dns_options, &mut spec.dns_options),
        ] {
            if !given.is_empty() {
                list.clear();
            }
        }

        if !config.networks.is_empty() {
            spec.network_mode.clear();
        } else if overrides.network_mode.is_empty() {
            config.networks = networks;
        }

        // Protocol Buffers, "Last One Wins": set fields replace, lists and maps are joined.
        spec.merge(overrides.encode_to_vec().as_slice())?;
        config.spec = Some(spec);
        Ok(())
    }
}

/// Returns the networks that the task attaches to. `networks` is keyed by ID.
pub fn task_networks<'a>(
    task: &'a TaskSpec,
    networks: &'a BTreeMap<String, NetworkSpec>,
) -> impl Iterator<Item = &'a NetworkSpec> {
    task.networks.iter().filter_map(move |attachment| networks.get(&attachment.network_id))
}

/// Template context of the service's first task, so that templated volume names resolve to that
/// task's volumes.
struct FirstTask<'a> {
    service: &'a Service,
    target_node: &'a TargetNode,
}

impl TemplateContext for FirstTask<'_> {
    type Error = String;

    fn field(&self, name: &str) -> Option<String> {
        let service = self.service.spec().name.clone();
        let node = &self.target_node.node;
        let platform = node.description().platform.clone().unwrap_or_default();
        Some(match name {
            ".Service.ID" => self.service.id.clone(),
            ".Service.Name" => service,
            ".Task.Name" => self.target_node.container(&service),
            ".Task.Slot" => self.target_node.slot(&service).to_string(),
            ".Node.ID" => node.id.clone(),
            ".Node.Hostname" => node.spec().name.clone(),
            ".Node.Platform.OS" => platform.os,
            ".Node.Platform.Architecture" => platform.architecture,
            _ => return None,
        })
    }

    fn call(&self, function: &str, argument: &str) -> Result<String, String> {
        Err(format!("{function} {argument:?} is only available in config file templates"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{Mount, NetworkAttachmentSpec, PayloadReference, ServiceSpec};

    fn texts(words: &[&str]) -> Vec<String> {
        words.iter().map(|&word| word.to_owned()).collect()
    }

    fn like(target_node: &TargetNode) -> ServiceTemplate {
        let mount = |source: &str, target: &str| Mount {
            source: source.to_owned(),
            target: target.to_owned(),
            ..Mount::default()
        };
        let payload = |target: &str, env: &str| PayloadReference {
            target: target.to_owned(),
            env: env.to_owned(),
            ..PayloadReference::default()
        };
        let container = ContainerSpec {
            image: "shop:1".to_owned(),
            command: texts(&["/web"]),
            set_command: true,
            args: texts(&["serve"]),
            set_args: true,
            env: texts(&["SLOT={{.Task.Slot}}", "LEVEL=info"]),
            mounts: vec![mount("data-{{.Task.Slot}}", "/data"), mount("logs", "/logs")],
            hostname: "shop".to_owned(),
            user: "app".to_owned(),
            tty: true,
            payloads: vec![payload("/run/secrets/key", ""), payload("", "MODE")],
            ..ContainerSpec::default()
        };
        let network_id = "n1".to_owned();
        let task = TaskSpec {
            container: Some(container),
            networks: vec![NetworkAttachmentSpec { network_id, ..Default::default() }],
            ..TaskSpec::default()
        };
        let name = "shop_web".to_owned();
        let spec = ServiceSpec { name, task: Some(task), ..ServiceSpec::default() };
        let service = Service { spec: Some(spec), ..Service::default() };
        let name = "shop_default".to_owned();
        let network = NetworkSpec { name, ..NetworkSpec::default() };
        let networks = BTreeMap::from([("n1".to_owned(), network)]);
        ServiceTemplate::new(&service, target_node, &networks).unwrap()
    }

    fn apply_overrides(overrides: ContainerSpec) -> (ContainerSpec, Vec<String>) {
        let mut config = ContainerConfig { spec: Some(overrides), ..ContainerConfig::default() };
        like(&TargetNode::default()).apply(&mut config).unwrap();
        let networks = config.networks.into_iter().map(|attachment| attachment.network).collect();
        (config.spec.unwrap(), networks)
    }

    #[test]
    fn inherits_settings_of_first_task() {
        let (spec, networks) = apply_overrides(ContainerSpec::default());
        assert_eq!((spec.image.as_str(), spec.user.as_str()), ("shop:1", "app"));
        assert_eq!([spec.command, spec.args].concat(), ["/web", "serve"]);
        assert_eq!(spec.env, ["SLOT=1", "LEVEL=info"]);
        assert_eq!(spec.mounts[0].source, "data-1");
        assert_eq!(spec.payloads.len(), 2, "secrets and configs must be inherited");
        assert_eq!(networks, ["shop_default"]);
        assert!(
            spec.hostname.is_empty() && !spec.tty,
            "the hostname and TTY must not be inherited"
        );
    }

    #[test]
    fn command_line_overrides_service() {
        let mount = |target: &str| Mount { target: target.to_owned(), ..Mount::default() };
        let (spec, networks) = apply_overrides(ContainerSpec {
            args: texts(&["migrate"]),
            set_args: true,
            env: texts(&["LEVEL=debug", "MODE=test"]),
            mounts: vec![mount("/data"), mount("/run/secrets/key")],
            network_mode: "none".to_owned(),
            tty: true,
            ..ContainerSpec::default()
        });
        assert_eq!([spec.command, spec.args].concat(), ["/web", "migrate"]);
        assert_eq!(spec.env[2..], ["LEVEL=debug", "MODE=test"]);
        assert!(spec.payloads.is_empty());
        let sources: Vec<&str> = spec.mounts.iter().map(|mount| mount.source.as_str()).collect();
        assert_eq!(sources, ["logs", "", ""]);
        assert!(networks.is_empty() && spec.tty);
        let (spec, _) = apply_overrides(ContainerSpec {
            command: texts(&["sh"]),
            set_command: true,
            ..ContainerSpec::default()
        });
        assert_eq!((spec.command, spec.args), (texts(&["sh"]), Vec::new()));
    }
}
