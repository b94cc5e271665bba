//! Prepares and starts a task's container: image, mounts, files, spec and interfaces.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::{Duration, Instant};

use oci_spec::runtime::Mount as OciMount;
use shoal_image::{Image, ImageError, Platform, Reference, RegistryCredentials, Snapshot};
use shoal_network::{AttachRequest, InterfaceSettings, NetworkError};
use shoal_proto::api::time::std_duration;
use shoal_proto::net::mac;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::spec::namespace::NamespaceMode;
use shoal_proto::v1::{
    ContainerSpec, GenericResource, InterfaceSpec, MountType, Network, NetworkAttachment, PortSpec,
    PullPolicy, Task, TaskSpec, TaskState,
};
use shoal_runtime::{ContainerState, Namespaces};
use tokio::sync::watch;

use super::worker::TaskError;
use super::{
    assignments, fencing, file_images, secrets_configs, template, volume_claims, volumes_from,
};
use crate::container::{self, CreateParams, Sandbox, StartError, UnknownMode};
use crate::host;
use crate::node::{Node, port};
use crate::span;

/// How long a pull waits for an image that only other nodes have. Covers an election, and a restart
/// of the agent that has the image.
const IMAGE_SOURCE_TIMEOUT: Duration = Duration::from_secs(20);
const IMAGE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Exit code of a task whose co-located container is gone: that of a process killed by SIGKILL.
const KILLED_EXIT_CODE: i32 = 137;

pub(super) fn rejected(error: impl ToString) -> TaskError {
    TaskError::Rejected(error.to_string())
}

/// Claims `ports` for the task.
pub(super) async fn claim_ports(
    node: &Node,
    task: &Task,
    ports: &[PortSpec],
) -> Result<(), NetworkError> {
    let assigned = node.statuses.assignments();
    let node_id = node.id.to_string();
    let ports: Vec<_> = ports
        .iter()
        .filter(|port_spec| assigned.may_open(&node_id, port_spec))
        .filter_map(port)
        .collect();
    node.network.claim_ports(&task.id, &assignments::port_holder(task), &ports).await
}

/// Returns the task's container spec, with its reservations, generic resources and co-located tasks
/// applied.
fn container_spec(task: &Task) -> ContainerSpec {
    let spec = task.spec();
    let mut container = spec.container().clone();
    container.env.extend(task.generic_resources.iter().map(variable));

    let limits = container.limits.get_or_insert_default();
    if limits.memory_reservation_bytes == 0 {
        limits.memory_reservation_bytes = spec.reservations.unwrap_or_default().memory_bytes;
    }

    let modes = [&mut container.network_mode, &mut container.ipc_mode, &mut container.pid_mode];
    for mode in modes {
        let shared = NamespaceMode::parse(mode).service();
        let mut companions = task.colocated_tasks.iter();
        if let Some(companion) = companions.find(|other| Some(other.service.as_str()) == shared) {
            *mode = NamespaceMode::Container(&companion.task_id).to_string();
        }
    }
    container
}

/// Returns a local task's effective container spec, with templates expanded.
pub(crate) fn effective_spec(node: &Node, task: &Task) -> anyhow::Result<ContainerSpec> {
    let mut expanded = task.clone();
    template::expand_templates(node, &mut expanded)?;
    Ok(container_spec(&expanded))
}

/// Pulls the task's images and binds its explicitly numbered ports.
pub(super) async fn prepare(node: &Node, task: &Task) -> Result<Image, TaskError> {
    // Report network failures in the task's status, rather than starting an unreachable container.
    let network_error = node.network_error.borrow().clone().filter(|_| !task.networks.is_empty());
    if let Some(message) = network_error {
        return Err(TaskError::Rejected(message));
    }

    let image = resolve_or_pull_image(node, task).await?;
    for name in container::image_mounts::mounted(&container_spec(task)) {
        container::image_mounts::ensure(node, name, &credentials(node, task, name)).await?;
    }
    for name in task.spec().container().file_images() {
        file_images::ensure(node, task, name).await?;
    }

    if !task.ports.is_empty() {
        // A restarted agent must first learn who holds the sockets that it adopted.
        node.fabric.ensure_applied().await.map_err(rejected)?;
        claim_ports(node, task, &task.ports).await.map_err(rejected)?;
    }
    Ok(image)
}

/// Checks the task's mounts and the symlinks in their sources. Returns the warnings, one per line.
pub(super) fn check_mounts(node: &Node, task: &Task, image: &Image) -> Result<String, TaskError> {
    let spec = effective_spec(node, task)?;
    let mut warnings = container::check_symlinks(node, &spec, &image.config).map_err(rejected)?;
    warnings.extend(super::pre_start::unshared_volumes(task, &spec, image));
    Ok(warnings.join("\n"))
}

/// Returns the service's platform that best matches this node, or `None` to use the node's default.
fn platform(spec: &TaskSpec, node_platform: &Platform) -> Option<Platform> {
    let requested = spec.placement.iter().flat_map(|placement| &placement.platforms);
    let requested =
        requested.filter(|candidate| !candidate.architecture.is_empty()).map(Platform::from);
    requested
        .filter(|candidate| node_platform.runs(candidate))
        .min_by_key(|candidate| node_platform.rank(candidate).unwrap_or(u8::MAX))
}

/// Returns the credentials with which the task reads the image `name`.
pub(super) fn credentials(node: &Node, task: &Task, name: &str) -> RegistryCredentials {
    container::image_mounts::limited(node.task_registry_auth(task), &task.image_limits, name)
}

/// Resolves or pulls the task's image according to its pull policy.
async fn resolve_or_pull_image(node: &Node, task: &Task) -> Result<Image, TaskError> {
    // Reuse the image of an earlier attempt with the same spec, even if the tag has moved, because
    // its writable layer is reused.
    let earlier = task
        .predecessors
        .iter()
        .filter(|predecessor| predecessor.same_spec)
        .map(|predecessor| &predecessor.task_id);
    for attempt in [&task.id].into_iter().chain(earlier) {
        if let Some(image) = image_of(node, attempt).await {
            return Ok(image);
        }
    }

    let mut first_failure = None;
    loop {
        let error = match image_with(node, task, node.task_registry_auth(task)).await {
            Ok(image) => return Ok(image),
            Err(error) => error,
        };

        let reference = Reference::from_str(&task.spec().container().image).ok();
        let cause = error.downcast_ref::<ImageError>().zip(reference);
        // Retry for a while if another node may have the image but cannot be reached.
        let may_recover = cause.is_some_and(|(cause, image)| cause.is_cluster_outage(&image))
            && node.peers.borrow().len() > 1
            && first_failure.get_or_insert_with(Instant::now).elapsed() < IMAGE_SOURCE_TIMEOUT;
        if !may_recover {
            return Err(error.into());
        }
        tokio::time::sleep(IMAGE_RETRY_INTERVAL).await;
    }
}

/// Resolves or pulls the image of a task's spec, with the registry logins in `auth`.
pub(crate) async fn image_with(
    node: &Node,
    task: &Task,
    auth: RegistryCredentials,
) -> anyhow::Result<Image> {
    let spec = task.spec();
    let pull = spec.pull();
    let max_age = spec.pull_after.as_ref().map(std_duration);
    let platform = platform(spec, &host::platform());
    let origin = spec.image_origin();
    let name = spec.container().image.clone();

    let local = container::image_mounts::resolve_local(node, &name).await?;
    let matches_platform = |image: &Image| {
        platform.as_ref().is_none_or(|wanted| wanted.rank(&image.platform).is_some())
    };
    let local = local.filter(matches_platform);
    let was_missing = local.is_none();

    let reference = || Reference::from_str(&name);
    let credentials =
        container::image_mounts::limited(auth, &task.image_limits, &name).for_origin(origin);
    match (pull, local) {
        (PullPolicy::Never, None) => {
            anyhow::bail!("image {name} is not on this node, and the pull policy is never");
        }
        (_, Some(image)) => {
            // Even with `always`, an image that was pulled less than `max_age` ago is used.
            let is_usable = pull != PullPolicy::Always || {
                let age = node.images.pulled_at(&reference()?).and_then(|at| at.elapsed().ok());
                max_age.zip(age).is_some_and(|(max_age, age)| age < max_age)
            };
            if is_usable {
                node.images.authorize(&image.id, &name, &credentials).await?;
                return Ok(image);
            }
        }
        (PullPolicy::Missing | PullPolicy::Always, None) => {}
    }

    let platform = platform.unwrap_or_else(Platform::host);
    let reference = reference()?;
    let image = node.images.pull(&reference, &platform, &credentials, |_| {}).await?;
    // Do not retag an existing image, whose tag may have moved to a newer one.
    if was_missing && !task.untrusted_tag {
        node.images.adopt_tag(&reference).await?;
    }
    Ok(image)
}

/// Returns the image that a task's container was created from, if it is still on this node.
pub(super) async fn image_of(node: &Node, task: &str) -> Option<Image> {
    match node.images.snapshot(task).await {
        Ok(snapshot) => snapshot.and_then(|(_, image)| image),
        Err(error) => {
            tracing::warn!(task.id = task, %error, "cannot look up the task's image");
            None
        }
    }
}

/// Allocates the ports that the node chooses. In a stop-first update, call this after the old task
/// has exited, because the range may be too small for both.
pub(super) async fn pick_ports(node: &Node, task: &Task) -> Result<Vec<PortSpec>, TaskError> {
    // The old task's socket may have hidden a host process from the first claim.
    let fixed = task.ports.iter().filter(|port| port.is_fixed_host_port());
    claim_ports(node, task, &Vec::from_iter(fixed.cloned())).await.map_err(rejected)?;

    let unnumbered: Vec<PortSpec> =
        task.ports.iter().filter(|port| port.is_node_assigned()).cloned().collect();
    let holder = assignments::port_holder(task);
    let previous_ports: &[PortSpec] = &[];
    node.ports
        .allocate(node, &task.id, &holder, &unnumbered, previous_ports)
        .await
        .map_err(rejected)
}

/// Creates and starts the task's container. Returns its PID.
pub(super) async fn start(
    node: &Node,
    task: &Task,
    networks: &BTreeMap<String, Network>,
    image: Image,
    desired: &watch::Receiver<TaskState>,
) -> Result<u32, TaskError> {
    let mut expanded = task.clone();
    template::expand_templates(node, &mut expanded)?;
    let task = &expanded;
    if let Some(service) = volumes_from::missing_service(node, task) {
        return Err(TaskError::Failed(missing_companion(service), KILLED_EXIT_CODE));
    }

    let interfaces = prepare_network(node, task, networks).await?;

    let mut spec = container_spec(task);
    let snapshot = node.images.prepare_snapshot(&task.id, &image).await.map_err(rejected)?;
    let namespaces = resolve_namespaces(task, &spec).map_err(rejected)?;
    let user = secrets_configs::user(node, &spec, &image.config, &snapshot).await;
    let files = inject_payloads(node, task, &mut spec, user, &namespaces).await?;
    prepare_storage(node, task, &spec, &image, &snapshot, user, desired).await?;
    super::file_copies::written::restore(node, task)?;
    let syncing = sync_in_background(node.clone(), task.id.clone());

    let addresses = interfaces.iter().map(|interface| (&interface.network, interface.address));
    let mut sandbox = Sandbox::new(container::uts_name(&task.id, &spec), addresses);
    sandbox.files = files;
    sandbox.namespaces = namespaces;
    sandbox.image_limits.clone_from(&task.image_limits);
    check_namespace_owners(node, task, &spec).await?;

    let params = CreateParams {
        id: &task.id,
        name: &name(task),
        spec: &spec,
        image: &image.config,
        image_id: &image.id.to_string(),
        labels: &labels(task, spec.labels.clone()),
        sandbox: &sandbox,
        console_size: (0, 0),
    };
    let confirmed = confirm_start(node, task, desired, syncing);
    node.task_logs.register(task, &node.log_driver, std::time::SystemTime::now());

    match container::start(node, &params, snapshot, &interfaces, confirmed).await {
        Ok(started) => {
            super::mount_changes::record_sources(node, &task.id, &spec).await;
            Ok(started.pid)
        }
        Err(error) => Err(task_error(error, &image, desired)),
    }
}

/// Returns the container's interfaces, once the node's network rules are in place.
async fn prepare_network(
    node: &Node,
    task: &Task,
    networks: &BTreeMap<String, Network>,
) -> Result<Vec<AttachRequest>, TaskError> {
    // Use the overlay MTU, so that containers do not depend on path MTU discovery.
    let mtu = match node.address() {
        Some(node_address) => Some(node.network.overlay_mtu(node_address).await.map_err(rejected)?),
        None => None,
    };
    let interfaces = interfaces(task, networks, mtu)?;

    // Check the rules again, because the task may have become ready long ago or before an agent
    // restart.
    if !interfaces.is_empty() {
        node.fabric.ensure_applied().await.map_err(rejected)?;
    }
    Ok(interfaces)
}

/// Resolves the task's namespaces. It can share only those of its co-located tasks.
fn resolve_namespaces(task: &Task, spec: &ContainerSpec) -> Result<Namespaces, NamespaceError> {
    let companion = |id: &str| match task.colocated_tasks.iter().any(|other| other.task_id == id) {
        true => Ok(id.to_owned()),
        false => Err(NamespaceError::NotColocated),
    };
    container::namespaces(spec, companion)
}

/// Writes the task's secrets, configs and project files, and returns their mounts.
async fn inject_payloads(
    node: &Node,
    task: &Task,
    spec: &mut ContainerSpec,
    user: (u32, u32),
    namespaces: &Namespaces,
) -> anyhow::Result<Vec<OciMount>> {
    let ids = container::id_mapping(node, &task.id, spec, namespaces)?;
    file_images::create_copies(node, task, &spec.payloads, user, ids).await?;
    let sent = |used: &_| secrets_configs::assigned_payload(node, used);
    secrets_configs::inject(node, task, spec, user, ids, &sent)
}

/// Provides the task's volumes and the sources of its bind mounts.
async fn prepare_storage(
    node: &Node,
    task: &Task,
    spec: &ContainerSpec,
    image: &Image,
    snapshot: &Snapshot,
    user: (u32, u32),
    desired: &watch::Receiver<TaskState>,
) -> Result<(), TaskError> {
    volume_claims::fulfill(node, task, spec, MountType::Volume, desired).await?;
    super::volume_files::deliver(node, task, Some(user)).await?;

    // Skip volume population if an earlier attempt already initialized this writable layer.
    if !snapshot.is_initialized() {
        container::create_volumes(node, &task.id, spec, &image.config, snapshot).await?;
        super::pre_start::share_volumes(node, task, spec, image).await?;
        snapshot.set_initialized().map_err(rejected)?;
    }
    volume_claims::take_over_data(node, task).await?;

    // Bind sources come last, because `create_volumes` first rejects a missing source whose target
    // is a file in the image.
    volume_claims::fulfill(node, task, spec, MountType::Bind, desired).await
}

/// Checks that the tasks whose namespaces this task joins are running. Shared volumes need no such
/// check, because they outlive their container.
async fn check_namespace_owners(
    node: &Node,
    task: &Task,
    spec: &ContainerSpec,
) -> Result<(), TaskError> {
    let modes = [&spec.network_mode, &spec.ipc_mode, &spec.pid_mode];
    let is_joined =
        |id: &str| modes.iter().any(|mode| NamespaceMode::parse(mode).container() == Some(id));

    for companion in task.colocated_tasks.iter().filter(|other| is_joined(&other.task_id)) {
        // If the other task has just exited, both are recreated. Fail rather than reject, since
        // this task's spec is valid.
        let state = container::state(&node.runtime, &companion.task_id).await;
        if !matches!(state, Ok(ContainerState::Running { .. })) {
            return Err(TaskError::Failed(missing_companion(&companion.service), KILLED_EXIT_CODE));
        }
    }
    Ok(())
}

/// Runs between the creation of the container and the start of its command. Waits until the task's
/// state is on disk and a fenced task has its lease, and fails if the task is no longer wanted.
async fn confirm_start(
    node: &Node,
    task: &Task,
    desired: &watch::Receiver<TaskState>,
    syncing: shoal_spawn::Blocking<()>,
) -> Result<(), StartError> {
    // The sync logs its own errors.
    let _ = syncing.await;

    if task.spec.as_ref().is_some_and(|spec| spec.fenced) {
        let mut desired = desired.clone();
        tokio::select! {
            begun = fencing::grant(&node.lease, &node.runtime, &task.id) => begun?,
            true = async { desired.wait_for(is_unwanted).await.is_ok() } => {}
        }
    }

    // A reconnected node learns of a shutdown before it gets a lease. A replacement may already be
    // running elsewhere.
    match is_unwanted(&desired.borrow()) {
        true => Err(StartError::Setup("the task was shut down before it started".to_owned())),
        false => super::start_marker::remove(node, &task.id).map_err(|error| {
            StartError::Setup(format!("cannot record the start of the task: {error}"))
        }),
    }
}

/// Returns whether the desired state asks for the task to stop. States are in lifecycle order.
fn is_unwanted(desired: &TaskState) -> bool {
    *desired > TaskState::Running
}

/// Decides whether a failed start shuts down, fails or rejects the task.
fn task_error(error: StartError, image: &Image, desired: &watch::Receiver<TaskState>) -> TaskError {
    match error {
        StartError::Setup(_) if is_unwanted(&desired.borrow()) => TaskError::Shutdown,
        StartError::Exec { code, message } => exec_failure(image, code, message),
        StartError::Setup(message) => TaskError::Rejected(message),
    }
}

/// Returns the error for a command that cannot be executed, with the platform if that is the cause.
pub(super) fn exec_failure(image: &Image, code: i32, message: String) -> TaskError {
    match host::platform_mismatch(&image.platform) {
        Some(mismatch) => TaskError::Failed(format!("{mismatch}: {message}"), code),
        None => TaskError::Failed(message, code),
    }
}

/// Starts syncing the task's status and snapshot metadata, so that they survive a power failure.
pub(super) fn sync_in_background(node: Node, task: String) -> shoal_spawn::Blocking<()> {
    span::spawn_blocking(move || {
        let synced = node.statuses.sync(&task).and_then(|()| node.images.sync_snapshot(&task));
        if let Err(error) = synced {
            tracing::warn!(task.id = task, %error, "cannot sync the task's state; it may be lost in a power failure");
        }
    })
}

/// Returns the error for a co-located service whose container has disappeared.
fn missing_companion(service: &str) -> String {
    format!("the container of {service} is gone, but this task shares its namespaces or volumes")
}

/// An error from resolving a task's namespaces.
#[derive(Debug, thiserror::Error)]
enum NamespaceError {
    #[error(
        "a task cannot share another container's namespaces, because that container may be on \
         another node"
    )]
    NotColocated,
    #[error(transparent)]
    Mode(#[from] UnknownMode),
}

/// Returns the name of a task's container, `SERVICE.SLOT.ID`.
pub(crate) fn name(task: &Task) -> String {
    format!("{}.{}.{}", task.service_name, task.slot, task.id)
}

/// Adds the labels that Swarm and Compose set on containers, for tools that filter by them.
pub(crate) fn labels(
    task: &Task,
    mut labels: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let stack = labels.get(STACK_LABEL).cloned().unwrap_or_default();
    let in_stack = task.service_name.strip_prefix(&stack).and_then(|rest| rest.strip_prefix('_'));
    let swarm = [
        ("com.docker.swarm.node.id", task.node_id.clone()),
        ("com.docker.swarm.service.id", task.service_id.clone()),
        ("com.docker.swarm.service.name", task.service_name.clone()),
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", task.id.clone()),
        ("com.docker.swarm.task.name", name(task)),
    ];

    let service = in_stack.filter(|_| !stack.is_empty());
    // Without com.docker.compose.config-hash, `docker compose` leaves these containers alone.
    let compose = service.into_iter().flat_map(|name| {
        [
            ("com.docker.compose.service", name.to_owned()),
            ("com.docker.compose.container-number", task.slot.max(1).to_string()),
            ("com.docker.compose.oneoff", "False".to_owned()),
        ]
    });

    let added = swarm.into_iter().chain(compose);
    labels.extend(added.map(|(name, value)| (name.to_owned(), value)));
    labels
}

fn interfaces(
    task: &Task,
    networks: &BTreeMap<String, Network>,
    mtu: Option<u32>,
) -> Result<Vec<AttachRequest>, TaskError> {
    let mut interfaces = Vec::new();
    for allocated in &task.networks {
        let Some(interface) = attach_request(task, allocated, networks, mtu) else {
            let message = format!("network {} is not known on this node", allocated.network_id);
            return Err(TaskError::Rejected(message));
        };
        interfaces.push(interface);
    }
    Ok(interfaces)
}

/// Returns the interface for one of the task's addresses, or `None` if its network is unknown.
fn attach_request(
    task: &Task,
    allocated: &NetworkAttachment,
    networks: &BTreeMap<String, Network>,
    overlay_mtu: Option<u32>,
) -> Option<AttachRequest> {
    let known = networks.get(&allocated.network_id)?;
    let network = assignments::network(known)?;
    let address: ipnet::Ipv4Net = allocated.address.parse().ok()?;
    let mtu = assignments::mtu(
        assignments::configured_mtu(known),
        overlay_mtu.filter(|_| network.lan.is_none()),
    );

    let mut requested = task.spec.iter().flat_map(|spec| &spec.networks);
    let attached = requested.find(|attached| attached.network_id == allocated.network_id);
    let interface = attached.and_then(|attached| attached.interface.clone());
    let settings = settings(interface.unwrap_or_default());
    Some(AttachRequest { network, address: address.addr(), mtu, settings })
}

/// Converts an interface spec. Invalid values are ignored because the API has already rejected
/// them.
pub(crate) fn settings(interface: InterfaceSpec) -> InterfaceSettings {
    InterfaceSettings {
        mac: mac::parse(&interface.mac_address).ok(),
        name: Some(interface.name).filter(|name| !name.is_empty()),
        gateway_priority: interface.gateway_priority,
        link_local: interface.link_local.iter().filter_map(|text| text.parse().ok()).collect(),
        sysctls: interface.sysctls.into_iter().collect(),
        ..InterfaceSettings::default()
    }
}

/// Formats the environment variable for an assigned generic resource, as in Swarm.
fn variable(allocated: &GenericResource) -> String {
    let value = match allocated.names.is_empty() {
        true => allocated.count.to_string(),
        false => allocated.names.join(","),
    };
    format!("DOCKER_RESOURCE_{}={value}", allocated.kind.to_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::v1::Placement;

    #[test]
    fn selects_best_matching_service_platform() {
        let of = |platforms: &[&str]| {
            let platforms = platforms.iter().map(|text| text.parse::<Platform>().unwrap().into());
            let placement = Placement { platforms: platforms.collect(), ..Placement::default() };
            let spec = TaskSpec { placement: Some(placement), ..TaskSpec::default() };
            platform(&spec, &"linux/arm/v7".parse().unwrap()).map(|best| best.to_string())
        };
        assert_eq!(of(&["linux/arm/v6"]).as_deref(), Some("linux/arm/v6"));
        assert_eq!(
            of(&["linux/arm/v5", "linux/arm/v6", "linux/amd64"]).as_deref(),
            Some("linux/arm/v6")
        );
        assert_eq!(of(&[]), None);
    }

    #[test]
    fn exposes_generic_resources_as_env() {
        let container = ContainerSpec {
            env: vec!["A=b".to_owned(), "DOCKER_RESOURCE_GPU=7".to_owned()],
            ..ContainerSpec::default()
        };
        let allocated = |kind: &str, count, names: &[&str]| GenericResource {
            kind: kind.to_owned(),
            count,
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        };
        let task = Task {
            spec: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }),
            generic_resources: vec![
                allocated("gpu", 2, &[]),
                allocated("nvme-ssd", 0, &["a", "b"]),
            ],
            ..Task::default()
        };
        // The last value of a variable wins.
        let expected = [
            "A=b",
            "DOCKER_RESOURCE_GPU=7",
            "DOCKER_RESOURCE_GPU=2",
            "DOCKER_RESOURCE_NVME-SSD=a,b",
        ];
        assert_eq!(container_spec(&task).env, expected);
    }
}
