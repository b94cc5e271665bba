//! Loads a converted project as a deploy would, and finds what its user should know.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use shoal_proto::spec::image_name;
use shoal_proto::v1::{ContainerSpec, Mount, MountType, NetworkSpec, PortSpec, TemplateLabel};

use super::document::{invalid, section};
use super::manifest::is_ordinary_name;
use super::{ENV_SETTINGS, TemplateError};
use crate::path::is_within;
use crate::{Errors, LoadOptions, MissingInput, SourceFile, Stack, dotenv, load_stack};

/// Stands for the project directory. It is never accessed.
const PROJECT_DIR: &str = "/rendered-template";
const FILES_DIR: &str = "/rendered-template/files";
const ENV_FILE: &str = "/rendered-template/.env";
/// Host files that reveal nothing but the time zone.
const HARMLESS_HOST_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];
/// The endings of the names of variables that hold a password or a key.
const SECRET_ENDINGS: [&str; 5] = ["PASSWORD", "PASSWD", "_PASS", "SECRET", "SECRET_KEY"];
/// Values that make such a variable a switch, as in `ALLOW_EMPTY_PASSWORD=yes`.
const SWITCH_VALUES: [&str; 7] = ["", "0", "1", "false", "no", "true", "yes"];

/// A project that loads.
pub(super) struct Loaded {
    pub(super) stack: Stack,
    /// The variables without a value or a default, each with whether the project is invalid without it.
    pub(super) unset: BTreeMap<String, bool>,
}

/// Loads the compose file `text`, with a placeholder for each required variable that `env` lacks.
pub(super) fn load(text: &str, env: &BTreeMap<String, String>) -> Result<Loaded, TemplateError> {
    let mut env = env.clone();
    env.extend(ENV_SETTINGS.map(|(name, value, _)| (name.to_owned(), value.to_owned())));
    let mut unset: BTreeMap<String, bool> = BTreeMap::new();

    let mut stack = match load_with(text, &env) {
        Ok(stack) => stack,
        Err(errors) => {
            for input in errors.missing() {
                if let MissingInput::RequiredVariable { name, .. } = input {
                    env.insert(name.clone(), "1".to_owned());
                    unset.insert(name.clone(), true);
                }
            }
            load_with(text, &env).map_err(|errors| invalid(&errors))?
        }
    };
    for input in stack.unset_variables() {
        if let MissingInput::UnsetVariable(name) = input {
            unset.insert(name.clone(), false);
        }
    }

    // In `.env`, these variables are empty instead of unset, which `${NAME+host}` can tell apart.
    if !unset.is_empty() {
        for name in unset.keys().filter(|name| is_ordinary_name(name)) {
            env.entry(name.clone()).or_default();
        }
        stack = load_with(text, &env).map_err(|errors| invalid(&errors))?;
    }

    let mounted = stack.paths.iter().map(|mount| &mount.path);
    let mut paths = mounted.chain(stack.files.iter().map(|file| &file.path));
    if paths.any(|path| !is_within(path, FILES_DIR)) {
        return Err(TemplateError::unavailable("it uses a path outside its own files"));
    }
    Ok(Loaded { stack, unset })
}

fn load_with(text: &str, env: &BTreeMap<String, String>) -> Result<Stack, Errors> {
    let all_profiles = ["*".to_owned()];
    let options = LoadOptions {
        project_name: None,
        default_name: "",
        working_dir: PROJECT_DIR,
        environment: env,
        profiles: &all_profiles,
    };
    let read = |path: &str| -> io::Result<String> {
        match path {
            ENV_FILE => Ok(dotenv::assign("", env)),
            _ => Err(io::ErrorKind::PermissionDenied.into()),
        }
    };
    load_stack(vec![SourceFile::new("compose.yaml", text)], &options, &read)
}

/// The labels of a project, each with the services, variables, ports or images that cause it.
#[derive(Default)]
pub(super) struct Findings(BTreeMap<TemplateLabel, BTreeSet<String>>);

impl Findings {
    /// Inspects `stack`. A password that contains none of the `private` values is public.
    pub(super) fn of(stack: &Stack, private: &[String]) -> Self {
        let mut findings = Self::default();
        for service in &stack.spec.services {
            let Some(spec) = &service.spec else { continue };
            for port in &spec.ports {
                let port = format!("{} ({})", host_ports(port), service.name);
                findings.add(TemplateLabel::PublishedPorts, &port);
            }
            if let Some(task) = &spec.task {
                findings.add_container(&service.name, task.container(), private);
                if task.priority > 0 {
                    let cause = format!("the priority of {}", service.name);
                    findings.add(TemplateLabel::HostAccess, &cause);
                }
            }
        }

        for (key, volume) in section(&stack.project.root, "volumes") {
            if section(volume, "driver_opts").next().is_some() {
                findings.add(TemplateLabel::HostAccess, &format!("the volume {}", key.name));
            }
        }
        for volume in &stack.spec.volumes {
            if volume.backup.as_ref().is_some_and(|policy| policy.repository.is_some()) {
                let cause = format!("the backup repository of {}", volume.key);
                findings.add(TemplateLabel::HostAccess, &cause);
            }
        }
        for network in &stack.spec.networks {
            if network.spec.as_ref().is_some_and(changes_host_network) {
                findings.add(TemplateLabel::HostAccess, &format!("the network {}", network.key));
            }
        }
        findings
    }

    fn add_container(&mut self, service: &str, container: &ContainerSpec, private: &[String]) {
        if container.mounts.iter().any(|mount| mount.docker_socket_role().is_some()) {
            self.add(TemplateLabel::DockerSocket, service);
        }

        if is_privileged(container) || container.mounts.iter().any(is_host_path) {
            self.add(TemplateLabel::HostAccess, service);
        }

        if image_name::with_default_tag(&container.image).ends_with(":latest") {
            self.add(TemplateLabel::UnpinnedImage, &container.image);
        }

        for (name, value) in container.env.iter().filter_map(|entry| entry.split_once('=')) {
            if is_public_password(name, value, private) {
                self.add(TemplateLabel::LiteralPassword, name);
            }
        }
    }

    fn add(&mut self, label: TemplateLabel, cause: &str) {
        self.0.entry(label).or_default().insert(cause.to_owned());
    }

    pub(super) fn labels(&self) -> Vec<i32> {
        self.0.keys().map(|label| i32::from(*label)).collect()
    }

    /// Returns an explanation of each label.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for (label, causes) in &self.0 {
            let causes: Vec<&str> = causes.iter().map(String::as_str).collect();
            notes.push(format!("{}: {}.", explanation(*label), causes.join(", ")));
        }
        notes
    }
}

fn explanation(label: TemplateLabel) -> &'static str {
    match label {
        TemplateLabel::DockerSocket => {
            "Services that can control the cluster through the Docker socket"
        }
        TemplateLabel::LiteralPassword => {
            "Passwords that are public in the template, and should be changed before the first deploy"
        }
        TemplateLabel::HostAccess => "Access to the node's files, devices or privileges",
        TemplateLabel::PublishedPorts => "Ports that are published without HTTPS or an allow rule",
        TemplateLabel::UnpinnedImage => {
            "Images without a version, which keep their first digest until you ask for an update"
        }
        TemplateLabel::Unspecified => "",
    }
}

fn host_ports(port: &PortSpec) -> String {
    match (port.published_port, port.extra_ports) {
        (0, _) => format!("one of {}-{}", port.published_from, port.published_to),
        (only, 0) => only.to_string(),
        (first, extra) => format!("{first}-{}", first + extra),
    }
}

/// Returns whether `container` is less isolated from its node than a container is by default.
fn is_privileged(container: &ContainerSpec) -> bool {
    let mut hooks = container.post_start.iter().chain(&container.pre_stop);
    hooks.any(|hook| hook.privileged)
        || !container.cap_add.is_empty()
        || !container.security.is_empty()
        || !container.cdi_devices.is_empty()
        || !container.cgroup_parent.is_empty()
        || container.cgroup_mode == "host"
        || container.userns_mode == "host"
        || !container.clone().remove_host_access().is_empty()
}

/// Returns whether `network` joins the node's LAN, or makes the nodes route a fixed subnet.
fn changes_host_network(network: &NetworkSpec) -> bool {
    network.lan.is_some() || !network.subnet.is_empty() || !network.subnet6.is_empty()
}

fn is_host_path(mount: &Mount) -> bool {
    let has_parent = mount.source.split('/').any(|name| name == "..");
    let is_own = is_within(&mount.source, FILES_DIR) && !has_parent;
    mount.r#type() == MountType::Bind
        && mount.docker_socket_role().is_none()
        && !is_own
        && !HARMLESS_HOST_FILES.contains(&mount.source.as_str())
}

fn is_public_password(name: &str, value: &str, private: &[String]) -> bool {
    let name = name.to_ascii_uppercase();
    SECRET_ENDINGS.iter().any(|ending| name.ends_with(*ending))
        && !SWITCH_VALUES.contains(&value.to_ascii_lowercase().as_str())
        && !private.iter().any(|secret| value.contains(secret.as_str()))
}
