//! What a project asks of the cluster. What it can't do yet is refused here, each thing at its place.

mod build;
mod driver_opts;
mod ip_range;
mod network;
mod project_path;
mod secrets_configs;
mod volume;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{NetworkSpec, PayloadKind, PortSpec, StackService, StackSpec, VolumeOptions};

pub use build::ServiceBuild;
pub(crate) use network::ranges;
pub use project_path::ProjectPath;
pub(crate) use project_path::written;
pub use secrets_configs::PayloadFile;

use crate::project::SeccompFileError;
use crate::diagnostic::{Diagnostic, Log};
use crate::tree::{Node, Place, Value};
use crate::{Project, service};

/// A project as the cluster takes it.
#[derive(Debug, Clone)]
pub struct Stack {
    /// Without the data that are in files.
    pub spec: StackSpec,
    /// Where those data are, for the caller to read.
    pub files: Vec<PayloadFile>,
    /// What services mount of the project's own files, for the caller to find a way for.
    pub paths: Vec<ProjectPath>,
    /// What images are built from, for the caller to have them built.
    pub builds: Vec<ServiceBuild>,
    /// What the user should know although it is no error.
    pub warnings: Vec<Diagnostic>,
    /// What it was made of.
    pub(crate) project: Project,
}

impl Stack {
    /// The value that a variable has outside the files, for whoever looks at those of Compose.
    #[must_use]
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.project.environments.own.get(name).map(String::as_str)
    }

    /// The first of the files that it was made of, as the user gave it.
    #[must_use]
    pub fn first_file(&self) -> &str {
        &self.project.log.source(0).path
    }

    /// Paths of the host's that services mount to write to, each with the service's name; also of those whose profiles
    /// are not active, which may run all the same.
    #[must_use]
    pub fn written_paths(&self) -> Vec<(String, String)> {
        written(&self.project)
    }

    /// What the cluster has against it, shown at the line with the last of those keys that a file has:
    /// `services/web/ports`. None when none has any.
    #[must_use]
    pub fn diagnostic(&self, place: &str, rule: &str) -> Option<Diagnostic> {
        let mut node = Some(&self.project.root);
        let (mut path, mut found) = (String::new(), None);
        for name in place.split('/') {
            let Some((key, below)) = node.and_then(Node::as_map).and_then(|all| {
                all.get_key_value(name).filter(|(key, _)| key.place != Place::default())
            }) else {
                break;
            };
            path += if path.is_empty() { "" } else { "." };
            path += name;
            (node, found) = (Some(below), Some(key.place));
        }
        found.map(|place| self.project.log.diagnostic(place, format!("{path}: {rule}")))
    }
}

/// What services refer to, by the keys of the project.
pub(crate) struct Names<'a> {
    project: &'a Project,
    /// Those that the stack makes.
    pub(crate) networks: BTreeMap<String, NetworkSpec>,
    pub(crate) volumes: BTreeMap<String, Volume>,
    /// Services whose end others wait for.
    awaited: BTreeSet<&'a str>,
    /// Full names.
    secrets: BTreeMap<String, String>,
    configs: BTreeMap<String, String>,
}

/// What a service must know of a volume.
pub(crate) struct Volume {
    /// On the node.
    pub(crate) name: String,
    pub(crate) movable: bool,
    /// None for one that was made elsewhere.
    pub(crate) options: Option<VolumeOptions>,
}

impl Names<'_> {
    /// A service's name in the cluster.
    pub(crate) fn full(&self, service: &str) -> String {
        format!("{}_{service}", self.project.name)
    }

    /// What a service's image is called when only its build is known.
    pub(crate) fn built(&self, service: &str) -> String {
        self.project.built(service)
    }

    pub(crate) fn service(&self, name: &str) -> Option<&Node> {
        self.project.root.get("services")?.get(name)
    }

    /// The service whose container is called so.
    pub(crate) fn contained(&self, container: &str) -> Option<&str> {
        let is_it = |service: &Node| service.text_of("container_name") == Some(container);
        self.project.services().find(|(_, one)| is_it(one)).map(|(key, _)| key.name.as_str())
    }

    /// The text of a seccomp profile that a service names.
    pub(crate) fn profile(&self, file: &str) -> Result<&str, &SeccompFileError> {
        match self.project.seccomp.get(file) {
            Some(Ok(text)) => Ok(text),
            Some(Err(error)) => Err(error),
            None => Err(&SeccompFileError::NotLoaded),
        }
    }

    pub(crate) fn has_service(&self, name: &str) -> bool {
        self.service(name).is_some()
    }

    /// Whether a service is a job that runs when it is due.
    pub(crate) fn is_scheduled(&self, name: &str) -> bool {
        let schedule = self.service(name).and_then(|service| service.get("x-shoal-schedule"));
        schedule.is_some_and(|schedule| schedule.value != Value::Null)
    }

    /// Whether another service waits for this one's end.
    pub(crate) fn is_awaited(&self, name: &str) -> bool {
        self.awaited.contains(name)
    }

    /// Whether a service says that nobody looks at its health.
    pub(crate) fn is_unchecked(&self, name: &str) -> bool {
        let check = self.service(name).and_then(|service| service.get("healthcheck"));
        check.is_some_and(|check| {
            let test = check.get("test").and_then(|test| test.as_list().first());
            check.is_true("disable") || test.and_then(Node::as_text) == Some("NONE")
        })
    }

    /// The full name of a secret or config.
    pub(crate) fn payload(&self, kind: PayloadKind, key: &str) -> Option<&str> {
        let names = match kind {
            PayloadKind::Secret => &self.secrets,
            PayloadKind::Config => &self.configs,
            // Nobody gives them names.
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

/// What the cluster is asked for, and what the caller has to do for it before.
pub(crate) struct Read {
    pub(crate) spec: StackSpec,
    /// Files that have data of it.
    pub(crate) files: Vec<PayloadFile>,
    /// Those that are to be mounted.
    pub(crate) paths: Vec<ProjectPath>,
    pub(crate) builds: Vec<ServiceBuild>,
}

pub(crate) fn read(project: &Project, log: &mut Log) -> Read {
    let of = |kind: &str| project.root.get(kind).and_then(Node::as_map).into_iter().flatten();
    for (key, _) in of("models") {
        log.error(key.place, format!("models.{}: not supported yet", key.name));
    }
    check_names(project, log);
    check_container_names(project, log);
    let mut networks = network::read(of("networks"), log);
    let volumes = volume::read(of("volumes"), log);
    let secrets = secrets_configs::read(project, PayloadKind::Secret, of("secrets"), log);
    let configs = secrets_configs::read(project, PayloadKind::Config, of("configs"), log);
    let names = Names {
        project,
        networks: network::own(&networks),
        volumes: volumes
            .iter()
            .map(|(volume, movable)| {
                let (name, options) = (volume.name.clone(), volume.options.clone());
                (volume.key.clone(), Volume { name, movable: *movable, options })
            })
            .collect(),
        awaited: project.services().flat_map(|(_, service)| awaited_by(service)).collect(),
        secrets: secrets_configs::names(&secrets),
        configs: secrets_configs::names(&configs),
    };
    // They are large: there is no place for some that nobody has.
    let mut services = Vec::with_capacity(project.services().count());
    for (key, node) in project.services().filter(|(_, node)| node.as_map().is_some()) {
        if log.is_full() {
            break;
        }
        let spec = service::read(&names, &key.name, node, log);
        services.push(StackService { name: key.name.clone(), spec: Some(spec) });
    }
    let all = project.root.get("services").unwrap_or(&project.root);
    if project.services().next().is_none() && all.value != Value::Wrong {
        let rule = match project.inactive.is_empty() {
            true => "there is none; a stack has at least one service",
            false => "none is left without its profile; name one with --profile",
        };
        log.error(all.place, format!("services: {rule}"));
    }
    check_ports(project, &services, log);
    let used: BTreeSet<String> = services
        .iter()
        .flat_map(|service| service.spec.iter().flat_map(|spec| &spec.task))
        .flat_map(|task| task.networks.iter().map(|attached| attached.network_id.clone()))
        .collect();
    networks.retain(|network| network.external || used.contains(&network.key));
    if let Some((network, error)) = network::pair(&mut networks, &services) {
        let own = of("networks").find(|(key, _)| key.name == network);
        let own = own.map(|(key, _)| (key.place, format!("networks.{network}")));
        if let Some((place, path)) = network::asker(project, &network, &error).or(own) {
            log.error(place, format!("{path}: {error}"));
        }
    }
    let (payloads, files) = secrets_configs::kept(secrets.into_iter().chain(configs), &services);
    let volumes = volumes.into_iter().map(|(volume, _)| volume).collect();
    let paths = project_path::read(project, &services, log);
    let builds = build::read(project, &services, log);
    let name = project.name.clone();
    // Whoever has read the files knows where they are.
    let source = String::new();
    let inactive = project.inactive.keys().map(|key| names.full(&key.name)).collect();
    let spec = StackSpec { name, services, networks, volumes, payloads, source, inactive };
    Read { spec, files, paths, builds }
}

/// The services whose end a service waits for.
fn awaited_by(service: &Node) -> impl Iterator<Item = &str> {
    let all = service.get("depends_on").and_then(Node::as_map).into_iter().flatten();
    let is_end = |on: &Node| on.text_of("condition") == Some("service_completed_successfully");
    all.filter(move |(_, on)| is_end(on)).map(|(key, _)| key.name.as_str())
}

/// What the stack makes has a name of its own in the cluster. Two may be the same that was made elsewhere,
/// or the same volume.
fn check_names(project: &Project, log: &mut Log) {
    for kind in ["networks", "secrets", "configs"] {
        let mut seen: BTreeMap<&str, (&str, bool)> = BTreeMap::new();
        for (key, node) in project.root.get(kind).and_then(Node::as_map).into_iter().flatten() {
            let Some(name) = node.text_of("name") else { continue };
            let is_external = node.is_true("external");
            match seen.insert(name, (&key.name, is_external)) {
                Some((other, other_is)) if !(is_external && other_is) => {
                    let rule = format!("{name:?} is the name of {kind}.{other} too");
                    log.error(key.place, format!("{kind}.{}.name: {rule}", key.name));
                }
                _ => {}
            }
        }
    }
}

/// People would reach one of the two.
fn check_container_names(project: &Project, log: &mut Log) {
    let mut seen: BTreeMap<&str, &str> = BTreeMap::new();
    for (key, service) in project.services() {
        let Some(node) = service.get("container_name") else { continue };
        let Some(name) = node.as_text().filter(|name| !name.is_empty()) else { continue };
        if let Some(other) = seen.insert(name, &key.name) {
            let at = format!("services.{}.container_name", key.name);
            log.error(node.place, format!("{at}: {name:?} is the name of {other}'s container"));
        }
    }
}

/// A port of the nodes is one service's; in host mode it may be another's on another node.
fn check_ports(project: &Project, services: &[StackService], log: &mut Log) {
    const MOST_COMPARED: usize = 64;
    let place = |name: &str| -> Option<Place> {
        Some(project.root.get("services")?.get(name)?.get("ports")?.place)
    };
    let mut seen: BTreeMap<(u32, i32), Vec<(&str, &PortSpec)>> = BTreeMap::new();
    for service in services {
        let ports = service.spec.iter().flat_map(|spec| &spec.ports);
        for port in ports.filter(|port| port.published_port != 0) {
            let earlier = seen.entry((port.published_port, port.protocol)).or_default();
            let clashes = |(owner, other): &&(&str, &PortSpec)| match *owner == service.name {
                true => other.host_ip == port.host_ip,
                false => other.excludes(port),
            };
            // The managers compare them all.
            let other = earlier.iter().take(MOST_COMPARED).find(clashes).map(|(owner, _)| *owner);
            earlier.push((&service.name, port));
            if let Some(other) = other {
                let (number, protocol) = (port.published_port, port.protocol());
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
