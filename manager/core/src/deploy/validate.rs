//! Server-side validation of stack and service specs. `ctl` reports most of these errors earlier,
//! with line and column; other clients rely on these checks.

mod placement;
mod update;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::SystemTime;

use ipnet::IpNet;

use shoal_proto::net::port::format_range;
use shoal_proto::net::{dual_stack, interface, resolver};
use shoal_proto::spec::http_check::HttpTarget;
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::spec::{selinux, volume};
use shoal_proto::v1::{
    ContainerSpec, GenericReservation, MountType, NetworkSpec, PortProtocol, PortSpec, PublishMode,
    ServiceSpec, StackSpec, TaskSpec, service_mode,
};

use super::{DeployError, STACK_LABEL};
use crate::network;
use crate::rules::name::{NAME_RULE, is_name};
use crate::store::{Service, Stack};

/// Maximum number of replicas per service. A generous limit that guards against typos.
const MAX_REPLICAS: u64 = 100_000;

/// A validation error in a spec.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{object}: {rule}")]
pub struct SpecError {
    /// The invalid object, such as `service NAME`.
    pub object: String,
    /// Description of the invalid field and the violated rule.
    pub rule: String,
}

pub(super) fn invalid(object: &str, rule: impl Into<String>) -> SpecError {
    SpecError { object: object.to_owned(), rule: rule.into() }
}

/// Validates a stack's name, networks and services.
pub(super) fn stack(spec: &StackSpec, now: SystemTime) -> Result<(), SpecError> {
    let object = format!("stack {:?}", spec.name);
    if !is_name(&spec.name) {
        return Err(invalid(&object, NAME_RULE));
    }
    if spec.services.is_empty() {
        return Err(invalid(&object, "no services are defined"));
    }

    for network in &spec.networks {
        network_spec(&network.spec.clone().unwrap_or_default())?;
    }
    declared_services(spec, now)?;
    ports_of_services(spec)
}

fn network_spec(spec: &NetworkSpec) -> Result<(), SpecError> {
    let object = format!("network {:?}", spec.name);
    if !is_name(&spec.name) {
        return Err(invalid(&object, NAME_RULE));
    }
    network::check_fields(spec).map_err(|rule| invalid(&object, rule.to_string()))?;

    let subnet = spec.subnet.parse::<IpNet>();
    let is_usable = matches!(subnet, Ok(IpNet::V4(subnet)) if subnet.prefix_len() <= 30);
    if !spec.subnet.is_empty() && !is_usable {
        let rule = format!("subnet {:?} is not an IPv4 range of /30 or wider", spec.subnet);
        return Err(invalid(&object, rule));
    }
    if let Err(error) = dual_stack::requested_subnet(spec) {
        return Err(invalid(&object, format!("subnet6: {error}")));
    }
    Ok(())
}

/// Validates each service of the stack, and checks that the stack declares what it refers to.
fn declared_services(stack: &StackSpec, now: SystemTime) -> Result<(), SpecError> {
    let network_keys: BTreeSet<&str> =
        stack.networks.iter().map(|network| network.key.as_str()).collect();
    let declared_payloads: BTreeSet<(i32, &str)> = stack
        .payloads
        .iter()
        .filter_map(|declared| Some((declared.spec.as_ref()?.kind, declared.key.as_str())))
        .collect();

    let mut names = BTreeSet::new();
    for declared in &stack.services {
        let spec = declared.spec.clone().unwrap_or_default();
        service(&spec, now)?;
        payload_keys(&declared_payloads, &spec)?;

        let object = format!("service {}", spec.name);
        for attachment in spec.task.iter().flat_map(|task| &task.networks) {
            if !network_keys.contains(attachment.network_id.as_str()) {
                let rule = format!("network {:?} is not declared", attachment.network_id);
                return Err(invalid(&object, rule));
            }
        }
        if !names.insert(spec.name.clone()) {
            return Err(invalid(&object, "defined twice in the stack"));
        }
    }
    Ok(())
}

/// Checks that the stack declares all secrets and configs that the service uses. `declared` has
/// their kinds and keys.
fn payload_keys(declared: &BTreeSet<(i32, &str)>, service: &ServiceSpec) -> Result<(), SpecError> {
    let container = service.task.as_ref().and_then(|task| task.container.as_ref());
    let of_routes = service.routes.iter().flat_map(|route| route.secrets());
    for used in container.into_iter().flat_map(|container| &container.payloads).chain(of_routes) {
        if !declared.contains(&(used.kind, used.payload_id.as_str())) {
            let rule = format!("{} {:?} is not declared", used.kind(), used.payload_id);
            return Err(invalid(&format!("service {}", service.name), rule));
        }
    }
    Ok(())
}

/// Checks that no two services of the stack publish the same port.
fn ports_of_services(spec: &StackSpec) -> Result<(), SpecError> {
    let mut published: Vec<(&str, &PortSpec)> = Vec::new();
    for service in spec.services.iter().filter_map(|declared| declared.spec.as_ref()) {
        let with_fixed_port = service.ports.iter().filter(|port| port.published_port != 0);
        for port in with_fixed_port.clone() {
            let other = published.iter().find(|(_, other)| other.conflicts_with(port));
            if let Some((owner, other)) = other {
                let number = port.published_port.max(other.published_port);
                let protocol = port.protocol();
                let rule = format!(
                    "port {number}/{protocol} is also published by service {owner} in this stack"
                );
                return Err(invalid(&format!("service {}", service.name), rule));
            }
        }
        published.extend(with_fixed_port.map(|port| (service.name.as_str(), port)));
    }
    Ok(())
}

/// Validates a service's spec, without regard to the cluster state.
pub(super) fn service(spec: &ServiceSpec, now: SystemTime) -> Result<(), SpecError> {
    let object = format!("service {:?}", spec.name);
    if !is_name(&spec.name) {
        return Err(invalid(&object, NAME_RULE));
    }

    let task = spec.task();
    let image = task.container().image.as_str();
    if image.is_empty() {
        return Err(invalid(&object, "no image is specified"));
    }
    match spec.mode.as_ref().and_then(|mode| mode.mode.as_ref()) {
        Some(service_mode::Mode::Replicated(mode)) => replicas(&spec.name, mode.replicas)?,
        Some(service_mode::Mode::ReplicatedJob(mode)) => {
            completions(&spec.name, mode.total_completions)?;
        }
        _ => {}
    }

    placement::check(&object, spec, task)?;
    update::check(&object, spec, task, now)?;
    crate::rules::image_policy::validate(spec, now)
        .map_err(|error| invalid(&object, format!("x-shoal-image-update: {error}")))?;
    payloads(&object, spec)?;
    volumes(&object, task)?;
    super::routes::validate(&object, spec)?;
    generic_reservations(&object, &task.generic_reservations)?;

    for settings in task.networks.iter().filter_map(|attached| attached.interface.as_ref()) {
        interface::check(settings).map_err(|error| invalid(&object, error.to_string()))?;
    }
    if let Some(container) = &task.container {
        if !container.name.is_empty() && !is_name(&container.name) {
            let rule = format!("container name {:?}: {NAME_RULE}", container.name);
            return Err(invalid(&object, rule));
        }
        HttpTarget::of(container.healthcheck.as_ref())
            .map_err(|error| invalid(&object, format!("x-shoal-http: {error}")))?;
        dns_settings(&object, container)?;
        selinux::check(container).map_err(|error| invalid(&object, error.to_string()))?;
        namespaces(&object, container)?;
    }
    ports(&object, &spec.ports)
}

/// Rejects an image update policy for a service whose updates cannot be revisions of a `stack`.
pub(super) fn image_update_policy(
    stack: Option<&Stack>,
    spec: &ServiceSpec,
) -> Result<(), SpecError> {
    if spec.image_update.is_some() && stack.is_none_or(|stack| stack.revision == 0) {
        let rule = "image updates need a stack; deploy the service with \"ctl stack deploy\"";
        return Err(invalid(&format!("service {:?}", spec.name), rule));
    }
    Ok(())
}

/// Checks that a canary that waits for approval has a stack that a user can approve.
pub(super) fn canary_approval(stack: Option<&Stack>, spec: &ServiceSpec) -> Result<(), SpecError> {
    let canary = spec.update.and_then(|config| config.canary);
    if stack.is_none() && canary.is_some_and(|canary| canary.duration.is_none()) {
        let rule = "a canary that waits for approval needs a stack; give it a duration";
        return Err(invalid(&format!("service {:?}", spec.name), rule));
    }
    Ok(())
}

/// Validates volume options and names, which become directory names on nodes. Templated names are
/// validated after expansion.
fn volumes(object: &str, task: &TaskSpec) -> Result<(), SpecError> {
    let mounts = task.container.iter().flat_map(|container| &container.mounts);
    for mount in mounts.clone() {
        let Some(volume) = &mount.volume else { continue };
        let source = volume::source(&volume.options)
            .map_err(|error| invalid(object, format!("volume {:?}: {error}", mount.source)))?;
        if mount.source.is_empty() && source.kind != volume::Kind::Dir {
            return Err(invalid(object, "a volume with options needs a name"));
        }
        if volume.labels.get(STACK_LABEL).is_some_and(|stack| !is_name(stack)) {
            let rule = format!("volume {:?}: label {STACK_LABEL}: {NAME_RULE}", mount.source);
            return Err(invalid(object, rule));
        }
    }

    let mut named = mounts.filter(|mount| mount.r#type() == MountType::Volume);
    let wrong = named.find(|mount| {
        !mount.source.is_empty() && !mount.source.contains("{{") && !is_name(&mount.source)
    });
    match wrong {
        None => Ok(()),
        Some(mount) => Err(invalid(object, format!("volume {:?}: {NAME_RULE}", mount.source))),
    }
}

fn generic_reservations(
    object: &str,
    reservations: &[GenericReservation],
) -> Result<(), SpecError> {
    let mut kinds = BTreeSet::new();
    for GenericReservation { kind, count } in reservations {
        if kind.is_empty() {
            return Err(invalid(object, "a reservation of a generic resource has no kind"));
        }
        if *count == 0 {
            let rule = format!("cannot reserve 0 of generic resource {kind}: expected 1 or more");
            return Err(invalid(object, rule));
        }
        if !kinds.insert(kind) {
            return Err(invalid(object, format!("generic resource {kind} is reserved twice")));
        }
    }
    Ok(())
}

/// Validates the DNS settings that are written to resolv.conf(5).
fn dns_settings(object: &str, container: &ContainerSpec) -> Result<(), SpecError> {
    for text in &container.dns {
        resolver::server(text).map_err(|error| invalid(object, format!("dns: {error}")))?;
    }
    for (field, words) in
        [("dns_search", &container.dns_search), ("dns_options", &container.dns_options)]
    {
        for text in words {
            resolver::word(text).map_err(|error| invalid(object, format!("{field}: {error}")))?;
        }
    }
    Ok(())
}

/// Validates namespace modes. Services cannot use `container:ID`, because their tasks may run on
/// any node.
fn namespaces(object: &str, container: &ContainerSpec) -> Result<(), SpecError> {
    for (name, mode) in [
        ("pid", &container.pid_mode),
        ("ipc", &container.ipc_mode),
        ("uts", &container.uts_mode),
        ("cgroup", &container.cgroup_mode),
    ] {
        let is_shared =
            ["pid", "ipc"].contains(&name) && NamespaceMode::parse(mode).service().is_some();
        let is_shareable_ipc = name == "ipc" && mode.as_str() == "shareable";
        let is_supported =
            is_shared || is_shareable_ipc || ["", "private", "host"].contains(&mode.as_str());
        if !is_supported {
            let rule = format!(
                "{name} mode {mode:?} is not supported for services, whose tasks may run on any \
                 node; valid values: private, host or, for pid and ipc, service:NAME"
            );
            return Err(invalid(object, rule));
        }
    }
    Ok(())
}

pub(super) fn replicas(service: &str, replicas: u64) -> Result<(), SpecError> {
    if replicas <= MAX_REPLICAS {
        return Ok(());
    }
    let rule = format!("{replicas} replicas exceed the limit of {MAX_REPLICAS} per service");
    Err(invalid(&format!("service {service}"), rule))
}

/// Validates the number of completions of a replicated job.
pub(super) fn completions(service: &str, completions: u64) -> Result<(), SpecError> {
    if completions == 0 {
        let rule = "a replicated job must have at least 1 task";
        return Err(invalid(&format!("service {service}"), rule));
    }
    replicas(service, completions)
}

/// Validates each port, and checks that none is published twice on the same host address.
fn ports(object: &str, ports: &[PortSpec]) -> Result<(), SpecError> {
    let mut numbered = Vec::new();
    for port in ports {
        port_fields(object, port)?;
        let host_ip = specific_host_ip(object, port)?;
        if port.published_port != 0 {
            numbered.push((host_ip, port));
        }
    }

    // After sorting, a duplicate shows up between neighbors.
    numbered.sort_by_key(|(host_ip, port)| (*host_ip, port.protocol, port.published_port));
    for ((previous_ip, previous), (host_ip, port)) in numbered.iter().zip(numbered.iter().skip(1)) {
        if previous_ip == host_ip && previous.shares_number(port) {
            let rule =
                format!("port {}/{} is published twice", port.published_port, port.protocol());
            return Err(invalid(object, rule));
        }
    }
    Ok(())
}

fn port_fields(object: &str, port: &PortSpec) -> Result<(), SpecError> {
    if PortProtocol::try_from(port.protocol).is_err() || PublishMode::try_from(port.mode).is_err() {
        let rule = format!("port {} has an unknown protocol or mode", port.target_port);
        return Err(invalid(object, rule));
    }
    if !port.has_valid_numbers() {
        let rule = format!(
            "port {}:{} is not between 1 and 65535",
            format_range(port.published_ports()),
            format_range(port.target_ports())
        );
        return Err(invalid(object, rule));
    }

    let (from, to) = (port.published_from, port.published_to);
    let has_range = (from, to) != (0, 0);
    let has_invalid_start = has_range && !(1..=65535).contains(&from);
    if has_invalid_start || to < from || to > 65535 {
        return Err(invalid(object, format!("invalid port range {from}-{to}")));
    }

    let protocol = port.protocol();
    if port.proxy_protocol && protocol != PortProtocol::Tcp {
        let target = port.target_port;
        let rule = format!("port {target}/{protocol}: proxy_protocol is only supported for tcp");
        return Err(invalid(object, rule));
    }
    Ok(())
}

/// Parses the host address of a port. Returns `None` if the port is published on all addresses.
fn specific_host_ip(object: &str, port: &PortSpec) -> Result<Option<IpAddr>, SpecError> {
    let text = port.host_ip.as_str();
    if text.is_empty() {
        return Ok(None);
    }
    let Ok(ip) = text.parse::<IpAddr>() else {
        let rule = format!("invalid host IP address {text:?} for a published port");
        return Err(invalid(object, rule));
    };
    Ok((ip != IpAddr::from([0, 0, 0, 0])).then_some(ip))
}

/// Validates secret and config references, including that their target paths and variables are
/// unique.
fn payloads(object: &str, spec: &ServiceSpec) -> Result<(), SpecError> {
    let mut seen = BTreeSet::new();
    let container = spec.task.as_ref().and_then(|task| task.container.as_ref());
    for used in container.into_iter().flat_map(|container| &container.payloads) {
        let kind = used.kind();
        let name = &used.name;
        if used.env.contains(['=', '\0']) {
            let rule = format!("{kind} {name}: invalid variable name {:?}", used.env);
            return Err(invalid(object, rule));
        }
        if used.merge && (kind != shoal_proto::v1::PayloadKind::Files || !used.env.is_empty()) {
            return Err(invalid(
                object,
                format!("{kind} {name}: only project files can be merged into a volume"),
            ));
        }
        let may_have_image = kind == shoal_proto::v1::PayloadKind::Files && !used.writable;
        let is_valid_image = may_have_image && used.image.contains('@');
        if !used.image.is_empty() && !is_valid_image {
            let rule =
                format!("{kind} {name}: an image needs a digest and must hold project files");
            return Err(invalid(object, rule));
        }
        if used.mode > 0o7777 {
            let rule = format!("{kind} {name}: invalid file mode {:o}", used.mode);
            return Err(invalid(object, rule));
        }

        let target = if !used.env.is_empty() {
            format!("variable {}", used.env)
        } else if used.target.is_empty() {
            format!("{kind} {name}")
        } else if kind == shoal_proto::v1::PayloadKind::Secret && !used.target.starts_with('/') {
            format!("/run/secrets/{}", used.target)
        } else {
            used.target.clone()
        };
        if !seen.insert(target.clone()) {
            return Err(invalid(
                object,
                format!("duplicate target for {kind} {name}: {target} is used twice"),
            ));
        }
    }
    Ok(())
}

/// Checks that `spec` does not change the service's name or mode.
pub(super) fn immutable_fields(service: &Service, spec: &ServiceSpec) -> Result<(), DeployError> {
    let fixed = |what| DeployError::Immutable { service: service.spec.name.clone(), what };
    if spec.name != service.spec.name {
        return Err(fixed("its name"));
    }
    match has_same_mode(service, spec) {
        true => Ok(()),
        false => Err(fixed("its mode")),
    }
}

/// Returns whether `spec` has the same kind of mode as the service: replicated, global or job.
pub(super) fn has_same_mode(service: &Service, spec: &ServiceSpec) -> bool {
    let kind = |spec: &ServiceSpec| {
        spec.mode.as_ref().and_then(|mode| mode.mode.as_ref()).map(std::mem::discriminant)
    };
    kind(spec) == kind(&service.spec)
}
