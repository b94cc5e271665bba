//! Converts a project to a stack spec, reporting each unsupported feature with its source location.

mod backup;
mod build;
mod driver_opts;
mod ip_range;
mod network;
mod pre_start;
mod project_bind_mounts;
mod secrets_configs;
mod volume;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{
    NetworkSpec, PayloadKind, PortSpec, StackNetwork, StackService, StackSpec, StackVolume,
    VolumeOptions,
};

pub use build::ServiceBuild;
pub use project_bind_mounts::ProjectPath;
pub(crate) use project_bind_mounts::writable_paths;
pub use secrets_configs::PayloadFile;

use crate::data_policy::DataPolicy;
use crate::diagnostic::{Diagnostic, Log, MissingInput};
use crate::project::SeccompFileError;
use crate::syntax_tree::{Key, Node, SourceLocation, Value};
use crate::{Project, service};

/// A compose project converted for deployment.
#[derive(Debug, Clone)]
pub struct Stack {
    /// The stack spec, without the contents of file-based secrets and configs.
    pub spec: StackSpec,
    /// Secret and config files that the caller must read into the spec.
    pub files: Vec<PayloadFile>,
    /// Bind-mounted project files that the caller must make available to the nodes.
    pub paths: Vec<ProjectPath>,
    /// Images that the caller must build.
    pub builds: Vec<ServiceBuild>,
    /// Warnings to show to the user.
    pub warnings: Vec<Diagnostic>,
    /// The included files, env files and other text files that were read, by absolute path.
    pub texts: BTreeMap<String, String>,
    /// The source project.
    pub(crate) project: Project,
}

impl Stack {
    /// Returns the short names of the services whose `restart` key has the value `policy`.
    #[must_use]
    pub fn services_with_restart(&self, policy: &str) -> Vec<&str> {
        self.services_with("restart", policy)
    }

    /// Returns the short names of the services whose `pull_policy` key has the value `policy`.
    #[must_use]
    pub fn services_with_pull_policy(&self, policy: &str) -> Vec<&str> {
        self.services_with("pull_policy", policy)
    }

    /// Returns the `image` keys that have a digest, as the files spell them.
    pub fn images_with_digest(&self) -> impl Iterator<Item = &str> {
        let images = self.project.services().filter_map(|(_, node)| node.text_of("image"));
        images.filter(|image| image.contains('@'))
    }

    fn services_with(&self, attribute: &str, value: &str) -> Vec<&str> {
        let services = self.project.services();
        let matching = services.filter(|(_, node)| node.text_of(attribute) == Some(value));
        matching.map(|(key, _)| key.name.as_str()).collect()
    }

    /// Returns the project that the stack was converted from.
    #[must_use]
    pub fn project(&self) -> &Project {
        &self.project
    }

    /// Returns a variable from the project's environment, such as a `COMPOSE_*` setting.
    #[must_use]
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.project.environments.root.peek(name).map(String::as_str)
    }

    /// Returns the variables that the files use. Build secrets have empty values.
    #[must_use]
    pub fn used_variables(&self) -> BTreeMap<String, String> {
        self.project.environments.root.used()
    }

    /// Returns the variables that are unset, and have defaulted to an empty string.
    #[must_use]
    pub fn unset_variables(&self) -> &[MissingInput] {
        self.project.log.missing()
    }

    /// Sets `replicas_omitted` in the spec, which makes a deploy keep manual scaling.
    pub fn mark_omitted_replicas(&mut self) {
        let all = self.project.root.get("services");
        for service in &mut self.spec.services {
            let Some(node) = all.and_then(|all| all.get(&service.name)) else { continue };
            let replicas = node.get("deploy").and_then(|deploy| deploy.get("replicas"));
            let mut counts = node.get("scale").into_iter().chain(replicas);
            service.replicas_omitted = Some(counts.all(|count| count.value == Value::Null));
        }
    }

    /// Returns the path of the first compose file, as specified by the user.
    #[must_use]
    pub fn first_file(&self) -> &str {
        &self.project.log.source(0).path
    }

    /// Returns `(host path, service name)` for each writable host mount. Services with inactive
    /// profiles are included because they may still be running.
    #[must_use]
    pub fn writable_paths(&self) -> Vec<(String, String)> {
        writable_paths(&self.project)
    }

    /// Maps an error from the cluster to a source location. `place` is a key path such as
    /// `services/web/ports`, and the deepest key present in the files is used. Returns `None` if no
    /// key is present.
    #[must_use]
    pub fn diagnostic(&self, place: &str, rule: &str) -> Option<Diagnostic> {
        let mut node = &self.project.root;
        let mut path = String::new();
        let mut deepest = None;
        for name in place.split('/') {
            let index = name.parse::<usize>().ok();
            if let Some(item) = index.and_then(|index| node.as_list().get(index)) {
                node = item;
                deepest = Some(item.location);
                continue;
            }

            let entry = node.as_map().and_then(|entries| entries.get_key_value(name));
            let Some((key, child)) = entry else { break };
            let is_in_a_file = key.location != SourceLocation::default();
            if !is_in_a_file {
                break;
            }

            if !path.is_empty() {
                path.push('.');
            }
            path += name;
            node = child;
            deepest = Some(key.location);
        }
        deepest.map(|location| self.project.log.diagnostic(location, format!("{path}: {rule}")))
    }
}

/// Lookup tables for the resources that services reference, keyed as in the compose file.
pub(crate) struct ProjectIndex<'a> {
    project: &'a Project,
    /// Networks that the stack creates.
    pub(crate) networks: BTreeMap<String, NetworkSpec>,
    pub(crate) volumes: BTreeMap<String, Volume>,
    /// Services that others wait for with `service_completed_successfully`.
    awaited: BTreeSet<&'a str>,
    /// Cluster-wide secret names.
    secrets: BTreeMap<String, String>,
    configs: BTreeMap<String, String>,
}

/// The properties of a top-level volume that its mounts need.
pub(crate) struct Volume {
    /// Name of the volume on the node.
    pub(crate) name: String,
    pub(crate) policy: DataPolicy,
    /// Creation options, or `None` for an external volume.
    pub(crate) options: Option<VolumeOptions>,
}

impl ProjectIndex<'_> {
    /// Returns a service's cluster-wide name, `PROJECT_SERVICE`.
    pub(crate) fn qualified_name(&self, service: &str) -> String {
        format!("{}_{service}", self.project.name)
    }

    /// Returns the default image name for a service that has only `build`.
    pub(crate) fn default_image_name(&self, service: &str) -> String {
        self.project.default_image_name(service)
    }

    pub(crate) fn service(&self, name: &str) -> Option<&Node> {
        self.project.root.get("services")?.get(name)
    }

    /// Returns the service with the given `container_name`.
    pub(crate) fn service_by_container_name(&self, container: &str) -> Option<&str> {
        let is_match = |service: &Node| service.text_of("container_name") == Some(container);
        self.project
            .services()
            .find(|(_, service)| is_match(service))
            .map(|(key, _)| key.name.as_str())
    }

    /// Returns the contents of a seccomp profile, or the error from reading it.
    pub(crate) fn seccomp_profile(&self, file: &str) -> Result<&str, &SeccompFileError> {
        match self.project.seccomp.get(file) {
            Some(Ok(text)) => Ok(text),
            Some(Err(error)) => Err(error),
            None => Err(&SeccompFileError::NotLoaded),
        }
    }

    pub(crate) fn has_service(&self, name: &str) -> bool {
        self.service(name).is_some()
    }

    /// Returns whether the service is a scheduled job.
    pub(crate) fn is_scheduled(&self, name: &str) -> bool {
        let schedule = self.service(name).and_then(|service| service.get("x-shoal-schedule"));
        schedule.is_some_and(|schedule| schedule.value != Value::Null)
    }

    /// Returns whether another service waits for this service to complete.
    pub(crate) fn is_awaited(&self, name: &str) -> bool {
        self.awaited.contains(name)
    }

    /// Returns whether the service disables its health check.
    pub(crate) fn is_healthcheck_disabled(&self, name: &str) -> bool {
        let check = self.service(name).and_then(|service| service.get("healthcheck"));
        check.is_some_and(|check| {
            let test = check.get("test").and_then(|test| test.as_list().first());
            check.is_true("disable") || test.and_then(Node::as_text) == Some("NONE")
        })
    }

    /// Returns the cluster-wide name of the secret or config with the compose file key `key`.
    pub(crate) fn payload(&self, kind: PayloadKind, key: &str) -> Option<&str> {
        let names = match kind {
            PayloadKind::Secret => &self.secrets,
            PayloadKind::Config => &self.configs,
            // Compose files cannot declare these kinds.
            PayloadKind::Files
            | PayloadKind::Login
            | PayloadKind::ServiceLogin
            | PayloadKind::RegistryUser
            | PayloadKind::Manifest
            | PayloadKind::Tag => return None,
        };
        names.get(key).map(String::as_str)
    }
}

/// A stack spec and the work that the caller must do before deploying it.
pub(crate) struct ConvertedStack {
    pub(crate) spec: StackSpec,
    /// Secret and config files to read.
    pub(crate) files: Vec<PayloadFile>,
    /// Project files to mount.
    pub(crate) paths: Vec<ProjectPath>,
    pub(crate) builds: Vec<ServiceBuild>,
}

/// Converts `project`, and reports all problems to `log`.
pub(crate) fn read(project: &Project, log: &mut Log) -> ConvertedStack {
    for (key, _) in top_level(project, "models") {
        log.warn_at(
            key.location,
            &format!("models.{}", key.name),
            &"has no effect: models are not supported",
        );
    }
    check_names(project, log);
    check_container_names(project, log);

    // Services refer to these resources, so they are converted first.
    let mut networks = network::read(top_level(project, "networks"), log);
    let volumes = volume::read(top_level(project, "volumes"), log);
    let secrets =
        secrets_configs::read(project, PayloadKind::Secret, top_level(project, "secrets"), log);
    let configs =
        secrets_configs::read(project, PayloadKind::Config, top_level(project, "configs"), log);
    let names = ProjectIndex {
        project,
        networks: network::owned_networks(&networks),
        volumes: volumes_by_key(&volumes),
        awaited: project.services().flat_map(|(_, service)| awaited_by(service)).collect(),
        secrets: secrets_configs::names(&secrets),
        configs: secrets_configs::names(&configs),
    };

    let mut services = read_services(&names, log);
    check_has_services(project, log);
    check_ports(project, &services, log);

    // The rest depends on how the services use the resources.
    finish_networks(project, &mut networks, &services, log);
    let mut volumes = with_backup_policies(&names, volumes, &services, log);
    let (payloads, files) = secrets_configs::retain_used(
        &project.environments.root,
        secrets.into_iter().chain(configs),
        &services,
        &volumes,
        log,
    );
    remove_unused_external(&mut volumes, &services);

    // Hooks come after the backup policies, whose commands run in the services of the file.
    pre_start::add_hooks(&names, &mut services, log);
    let paths = project_bind_mounts::read(project, &services, log);
    let builds = build::read(project, &services, log);

    let spec = StackSpec {
        name: project.name.clone(),
        services,
        networks,
        volumes,
        payloads,
        // The caller knows where the files came from and fills this in.
        source: String::new(),
        inactive: pre_start::inactive_names(&names),
        ..StackSpec::default()
    };
    ConvertedStack { spec, files, paths, builds }
}

/// Returns the entries of the top-level section `kind`, such as `networks`.
fn top_level<'a>(
    project: &'a Project,
    kind: &'static str,
) -> impl Iterator<Item = (&'a Key, &'a Node)> {
    project.root.get(kind).and_then(Node::as_map).into_iter().flatten()
}

fn volumes_by_key(volumes: &[(StackVolume, DataPolicy)]) -> BTreeMap<String, Volume> {
    let entries = volumes.iter().map(|(volume, policy)| {
        let properties =
            Volume { name: volume.name.clone(), policy: *policy, options: volume.options.clone() };
        (volume.key.clone(), properties)
    });
    entries.collect()
}

fn read_services(names: &ProjectIndex<'_>, log: &mut Log) -> Vec<StackService> {
    // Service specs are large, so avoid spare capacity.
    let mut services = Vec::with_capacity(names.project.services().count());
    for (key, node) in names.project.services().filter(|(_, node)| node.as_map().is_some()) {
        if log.is_full() {
            break;
        }
        let spec = service::read(names, &key.name, node, log);
        services.push(StackService {
            name: key.name.clone(),
            spec: Some(spec),
            replicas_omitted: None,
        });
    }
    services
}

fn check_has_services(project: &Project, log: &mut Log) {
    let all = project.root.get("services").unwrap_or(&project.root);
    // An invalid `services` value has already been reported.
    if project.services().next().is_none() && all.value != Value::Invalid {
        let rule = match project.inactive.is_empty() {
            true => "none defined; a stack needs at least one service",
            false => "all services are disabled by profiles; enable one (--profile)",
        };
        log.error(all.location, format!("services: {rule}"));
    }
}

/// Keeps only the networks that services attach to, and records their static address pairs.
fn finish_networks(
    project: &Project,
    networks: &mut Vec<StackNetwork>,
    services: &[StackService],
    log: &mut Log,
) {
    let used: BTreeSet<String> = services
        .iter()
        .flat_map(|service| service.spec.iter().flat_map(|spec| &spec.task))
        .flat_map(|task| task.networks.iter().map(|attached| attached.network_id.clone()))
        .collect();
    network::declare_default(networks, &project.name);
    networks.retain(|network| used.contains(&network.key));

    if let Some((network, error)) = network::record_address_pairs(networks, services) {
        let declaration = top_level(project, "networks")
            .find(|(key, _)| key.name == network)
            .map(|(key, _)| (key.location, format!("networks.{network}")));
        if let Some((place, path)) =
            network::locate_error(project, &network, &error).or(declaration)
        {
            log.error(place, format!("{path}: {error}"));
        }
    }
}

/// Returns the volumes with their backup policies, followed by the host paths that have a policy.
fn with_backup_policies(
    names: &ProjectIndex<'_>,
    volumes: Vec<(StackVolume, DataPolicy)>,
    services: &[StackService],
    log: &mut Log,
) -> Vec<StackVolume> {
    let mut volumes: Vec<_> = volumes.into_iter().map(|(volume, _)| volume).collect();
    for volume in &mut volumes {
        volume.backup = backup::read(names, services, (&volume.key, &volume.name), log);
    }
    volumes.extend(backup::read_paths(names, services, log));
    volumes
}

/// Removes the external volumes that no service mounts. As in Compose, they need not exist.
fn remove_unused_external(volumes: &mut Vec<StackVolume>, services: &[StackService]) {
    let tasks = services.iter().filter_map(|service| service.spec.as_ref()?.task.as_ref());
    let mounts = tasks.flat_map(|task| &task.container).flat_map(|container| &container.mounts);
    let mounted: BTreeSet<&str> = mounts.map(|mount| mount.source.as_str()).collect();
    volumes.retain(|volume| !volume.external || mounted.contains(volume.name.as_str()));
}

/// Returns the dependencies of `service` that have the condition `service_completed_successfully`.
fn awaited_by(service: &Node) -> impl Iterator<Item = &str> {
    let all = service.get("depends_on").and_then(Node::as_map).into_iter().flatten();
    let awaits_completion =
        |on: &Node| on.text_of("condition") == Some("service_completed_successfully");
    all.filter(move |(_, on)| awaits_completion(on)).map(|(key, _)| key.name.as_str())
}

/// Reports networks, secrets or configs with the same cluster-wide name, unless both are external.
/// Volumes may share a name.
fn check_names(project: &Project, log: &mut Log) {
    for kind in ["networks", "secrets", "configs"] {
        let mut seen: BTreeMap<&str, (&str, bool)> = BTreeMap::new();
        for (key, node) in top_level(project, kind) {
            let Some(name) = node.text_of("name") else { continue };
            let is_external = node.is_true("external");
            let previous = seen.insert(name, (&key.name, is_external));
            let Some((other, other_is_external)) = previous else { continue };
            let are_both_external = is_external && other_is_external;
            if !are_both_external {
                let rule = format!("{name:?} is already used by {kind}.{other}");
                log.error(key.location, format!("{kind}.{}.name: {rule}", key.name));
            }
        }
    }
}

/// Reports duplicate container names, which would be ambiguous.
fn check_container_names(project: &Project, log: &mut Log) {
    let mut seen: BTreeMap<&str, &str> = BTreeMap::new();
    for (key, service) in project.services() {
        let Some(node) = service.get("container_name") else { continue };
        let Some(name) = node.as_text().filter(|name| !name.is_empty()) else { continue };
        if let Some(other) = seen.insert(name, &key.name) {
            let at = format!("services.{}.container_name", key.name);
            log.error(node.location, format!("{at}: {name:?} is already used by service {other}"));
        }
    }
}

/// Reports conflicting published ports. Services may share a host-mode port because they can run on
/// different nodes.
fn check_ports(project: &Project, services: &[StackService], log: &mut Log) {
    const MAX_COMPARISONS: usize = 64;
    let place = |name: &str| -> Option<SourceLocation> {
        Some(project.root.get("services")?.get(name)?.get("ports")?.location)
    };

    // The earlier ports and their services, by published port number and protocol.
    let mut seen: BTreeMap<(u32, i32), Vec<(&str, &PortSpec)>> = BTreeMap::new();
    for service in services {
        let ports = service.spec.iter().flat_map(|spec| &spec.ports);
        for port in ports.filter(|port| port.published_port != 0) {
            // One service may publish a port several times, on different host addresses.
            let clashes = |(owner, other): &&(&str, &PortSpec)| match *owner == service.name {
                true => other.host_ip == port.host_ip,
                false => other.conflicts_with(port),
            };

            // Bound the work here. The managers perform the full check.
            let conflict = port.published_ports().find_map(|number| {
                let earlier = seen.entry((number, port.protocol)).or_default();
                let other =
                    earlier.iter().take(MAX_COMPARISONS).find(clashes).map(|(owner, _)| *owner);
                earlier.push((&service.name, port));
                Some((number, other?))
            });

            if let Some((number, other)) = conflict {
                let protocol = port.protocol();
                let name = &service.name;
                let rule =
                    format!("port {number}/{protocol} is published by {other} and by {name}");
                log.error(
                    place(name).unwrap_or_default(),
                    format!("services.{name}.ports: {rule}"),
                );
            }
        }
    }
}
