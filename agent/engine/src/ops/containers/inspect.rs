//! Builds the responses for container listings and `inspect`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use oci_spec::image::{Config, ImageConfiguration, RootFs};
use shoal_image::Image;
use shoal_proto::v1::{
    ContainerConfig, ContainerMountInfo, ContainerNetworkInfo, ContainerRecord, ContainerSpec,
    ContainerStateInfo, ContainerStatus, ContainerSummary, InspectContainerResponse, InterfaceSpec,
    MountType, PortSpec, Task, TaskState, TaskStatus,
};
use shoal_runtime::PauseHolder;

use crate::directory_size;
use crate::node::{Node, is_ownership_label};
use crate::standalone::{
    Attachment, StandaloneContainer, StandaloneContainers, shown_ports, unpublished_ports,
};
use crate::volume::is_by_name;
use crate::{Caller, container, task};

/// Lists containers, newest first. Task commands come only from the service spec until
/// [`add_task_images`] completes them.
pub(super) fn list(standalone: &StandaloneContainers, all: bool) -> Vec<ContainerSummary> {
    let mut images: BTreeMap<String, ImageConfiguration> = BTreeMap::new();
    let listed = standalone.all().into_iter().filter(|container| all || container.is_up());
    let of_standalone = listed.map(|container| {
        let record = container.record();
        let parse = || serde_json::from_str(&record.image_config).unwrap_or_default();
        summary(standalone, &record, images.entry(record.image_id.clone()).or_insert_with(parse))
    });

    let tasks = task::all(standalone.node()).into_iter();
    let tasks = tasks.filter_map(|task| task_summary(standalone.node(), &task));
    let mut shown: Vec<ContainerSummary> = of_standalone.chain(tasks).collect();

    shown.retain(|container| all || is_up(container));
    shown.sort_by_key(|container| {
        container.created_at.as_ref().map(|at| std::cmp::Reverse((at.seconds, at.nanos)))
    });
    add_compose_names(standalone, &mut shown);
    shown
}

/// Sets the Compose names of task containers, except those that a standalone container has taken.
pub(super) fn add_compose_names(standalone: &StandaloneContainers, shown: &mut [ContainerSummary]) {
    if shown.iter().all(|container| container.task_id.is_empty()) {
        return;
    }
    let mut holders = task::names::holders(standalone.node());
    for container in standalone.all() {
        holders.remove(&container.name());
    }
    let mut names: BTreeMap<_, _> = holders.into_iter().map(|(name, id)| (id, name)).collect();
    for container in shown {
        container.compose_name = names.remove(&container.task_id).unwrap_or_default();
    }
}

/// Completes the summaries of task containers with the defaults of their images.
pub(super) async fn add_task_images(node: &Node, shown: &mut [ContainerSummary]) {
    if shown.iter().all(|container| container.task_id.is_empty()) {
        return;
    }
    let tasks = task::all(node).into_iter().map(|task| (task.id.clone(), task));
    let tasks: BTreeMap<String, Task> = tasks.collect();
    // Loading an image reads and parses its config, so replicas share the result.
    let mut images: BTreeMap<_, Option<Image>> = BTreeMap::new();

    for container in shown {
        let Some(task) = tasks.get(&container.task_id) else { continue };
        let image = match images
            .entry((node.images.snapshot_image_id(&task.id), container.image.clone()))
        {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(image_of(node, task, &container.image).await),
        };
        add_task_image(container, task, image.as_ref());
    }
}

/// Shows the image ID for standalone containers whose image name no longer refers to that image, as
/// Docker does.
pub(super) fn replace_stale_image_names(node: &Node, shown: &mut [ContainerSummary]) {
    let mut ids = BTreeMap::new();
    for container in shown.iter_mut().filter(|container| container.task_id.is_empty()) {
        let resolve = || node.images.id_of(&container.image).map(|id| id.to_string());
        let current_id: &Option<String> =
            ids.entry(container.image.clone()).or_insert_with(resolve);
        if current_id.as_ref() != Some(&container.image_id) {
            container.image.clone_from(&container.image_id);
        }
    }
}

/// Adds the image's ID, default command, labels and exposed ports to the summary of a task.
fn add_task_image(summary: &mut ContainerSummary, task: &Task, image: Option<&Image>) {
    let spec = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
    let (Some(spec), Some(image)) = (spec, image) else { return };
    let image_config = image.config.config().clone().unwrap_or_default();

    summary.image_id = image.id.to_string();
    summary.command = container::command(
        spec,
        image_config.entrypoint().as_deref(),
        image_config.cmd().as_deref(),
    );
    summary.labels = with_image_labels(&image_config, &summary.labels);

    if is_up(summary) {
        // Ports of the routing mesh are exposed by the container, but published by its service.
        let targets = task.ports.iter().map(|port| PortSpec {
            protocol: port.protocol,
            target_port: port.target_port,
            ..PortSpec::default()
        });
        let labeled = labeled_ports(spec);
        let declared = image_config.exposed_ports().iter().flatten().chain(&labeled);
        let exposed = unpublished_ports(declared, &Vec::from_iter(targets), &summary.ports);
        summary.ports.extend(exposed);
    }
}

/// Returns the ports that a compose file lists under `expose`, with the first port for a range.
fn labeled_ports(spec: &ContainerSpec) -> Vec<String> {
    let entries = spec.labels.get("shoal.expose").into_iter().flat_map(|list| list.split(','));
    let first = |entry: &str| {
        let (ports, protocol) = entry.split_once('/').unwrap_or((entry, "tcp"));
        format!("{}/{protocol}", ports.split('-').next().unwrap_or_default())
    };
    entries.map(first).collect()
}

/// Returns the image that a task was created from. If its snapshot is gone, resolves `name`
/// instead, unless a deployer chose an image: the task may have been denied that image.
async fn image_of(node: &Node, task: &Task, name: &str) -> Option<Image> {
    let snapshot = node.images.snapshot(&task.id).await.ok().flatten();
    match snapshot.and_then(|(_, image)| image) {
        Some(image) => Some(image),
        None if !task.image_limits.is_empty() => None,
        None => container::image_mounts::resolve_local(node, name).await.ok().flatten(),
    }
}

fn is_up(summary: &ContainerSummary) -> bool {
    let status = summary.state.as_ref().map(ContainerStateInfo::status).unwrap_or_default();
    use ContainerStatus::{Paused, Restarting, Running};
    matches!(status, Running | Paused | Restarting)
}

fn summary(
    standalone: &StandaloneContainers,
    record: &ContainerRecord,
    image: &ImageConfiguration,
) -> ContainerSummary {
    let config = record.config.clone().unwrap_or_default();
    let spec = config.spec.unwrap_or_default();
    let image_defaults = image.config().clone().unwrap_or_default();
    let has_run = record.state.as_ref().is_some_and(|state| state.started_at.is_some());

    let attachments = standalone.current_attachments(record).into_iter();
    let endpoints = attachments.map(|(wanted, attachment)| match attachment {
        Some(attachment) => network_info(&attachment),
        None => ContainerNetworkInfo {
            // Portainer disconnects a stopped container by this ID.
            network_id: standalone.network_id(&wanted).filter(|_| has_run).unwrap_or_default(),
            name: wanted.network,
            mac_address: wanted.mac_address,
            aliases: wanted.aliases,
            ..ContainerNetworkInfo::default()
        },
    });
    let endpoints: Vec<_> = endpoints.chain(mode_endpoint(&spec)).collect();

    ContainerSummary {
        id: record.id.clone(),
        name: config.name,
        image: spec.image.clone(),
        command: match record.args.is_empty() {
            true => container::command(
                &spec,
                image_defaults.entrypoint().as_deref(),
                image_defaults.cmd().as_deref(),
            ),
            false => record.args.clone(),
        },
        created_at: record.created_at,
        state: record.state.clone(),
        ports: shown_ports(record, &image_defaults),
        labels: with_image_labels(&image_defaults, &spec.labels),
        image_id: record.image_id.clone(),
        mounts: mounts(standalone.node(), &record.id, &spec, image),
        networks: endpoints.iter().map(|endpoint| endpoint.name.clone()).collect(),
        endpoints,
        network_mode: spec.network_mode,
        ..ContainerSummary::default()
    }
}

/// Returns the endpoint, which has no address, of a container on the network `host` or `none`.
fn mode_endpoint(spec: &ContainerSpec) -> Option<ContainerNetworkInfo> {
    matches!(spec.network_mode.as_str(), "host" | "none").then(|| ContainerNetworkInfo {
        name: spec.network_mode.clone(),
        network_id: spec.network_mode.clone(),
        ..ContainerNetworkInfo::default()
    })
}

/// Returns `labels` on top of the image's labels. An image cannot set ownership labels.
fn with_image_labels(
    image: &Config,
    labels: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let of_image = image.labels().iter().flatten().filter(|(name, _)| !is_ownership_label(name));
    of_image.chain(labels).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns whether a task appears in container listings. It appears once it is starting, unless it
/// was rejected, and disappears once it has exited and is marked for removal.
fn is_shown(desired: TaskState, state: TaskState) -> bool {
    let is_removed = desired == TaskState::Remove && state.is_terminal();
    state >= TaskState::Starting && state != TaskState::Rejected && !is_removed
}

/// Fills in the name of the node's default log driver, but not its options, which may be secret.
fn with_log_driver(node: &Node, mut config: ContainerConfig) -> ContainerConfig {
    if let Some(spec) = &mut config.spec
        && node.log_driver.name != "json-file"
        && spec.log.as_ref().is_none_or(|driver| driver.name.is_empty())
    {
        spec.log.get_or_insert_default().name.clone_from(&node.log_driver.name);
    }
    config
}

/// Returns the summary of a task's container, or `None` if the task has no container.
fn task_summary(node: &Node, task: &Task) -> Option<ContainerSummary> {
    let status = node.statuses.status(&task.id)?;
    if !is_shown(task.desired_state(), status.state()) {
        return None;
    }

    let spec = task.spec().container().clone();
    let is_running = status.pid != 0;
    let state = task_state(node, task, &status);
    let mut endpoints = task_endpoints(node, task);
    endpoints.extend(mode_endpoint(&spec));
    let mounts = mounts(node, &task.id, &spec, &ImageConfiguration::default());

    Some(ContainerSummary {
        id: task.id.clone(),
        name: task::name(task),
        image: spec.image,
        command: [spec.command, spec.args].concat(),
        created_at: task.meta.as_ref().and_then(|meta| meta.created_at),
        state: Some(state),
        ports: status.host_ports(&task.ports).filter(|_| is_running).cloned().collect(),
        labels: task::labels(task, spec.labels),
        task_id: task.id.clone(),
        mounts,
        networks: endpoints.iter().map(|endpoint| endpoint.name.clone()).collect(),
        endpoints,
        network_mode: spec.network_mode,
        ..ContainerSummary::default()
    })
}

/// Converts a task's status to the state of its container.
fn task_state(node: &Node, task: &Task, status: &TaskStatus) -> ContainerStateInfo {
    let is_running = status.pid != 0;
    // Clients skip or refuse paused containers, so the brief pause of a backup is not shown.
    let is_shown = |holder: &PauseHolder| *holder != PauseHolder::Backup;
    let paused = is_running && node.runtime.paused_by(&task.id).iter().any(is_shown);
    let container_status = match (is_running, paused) {
        (true, true) => ContainerStatus::Paused,
        (true, false) => ContainerStatus::Running,
        (false, _) if status.state() == TaskState::Starting => ContainerStatus::Created,
        (false, _) => ContainerStatus::Exited,
    };

    ContainerStateInfo {
        status: container_status.into(),
        pid: status.pid,
        exit_code: status.exit_code.unwrap_or_default(),
        oom_killed: status.oom_killed || status.oom_kills.is_some(),
        oom_kills: status.oom_kills,
        error: status.error.clone(),
        started_at: status.since.filter(|_| is_running),
        finished_at: status.since.filter(|_| container_status == ContainerStatus::Exited),
        health: status.health,
        ..ContainerStateInfo::default()
    }
}

/// Fills in a container's disk usage, unless its files are gone or the client has disconnected.
pub(super) async fn add_size(node: &Node, summary: &mut ContainerSummary, caller: &Caller) {
    if caller.is_disconnected() {
        return;
    }
    let Ok(Some((snapshot, image))) = node.images.snapshot(&summary.id).await else { return };
    let caller = caller.clone();
    let measure = move || directory_size::dir_size(&snapshot.upper, || !caller.is_disconnected());
    let Ok(writable_bytes) = shoal_spawn::blocking(measure).await else { return };
    summary.size_rw = Some(writable_bytes);
    summary.size_root_fs = image.map(|image| image.size + writable_bytes);
}

pub(super) fn inspect_standalone(
    standalone: &StandaloneContainers,
    container: &StandaloneContainer,
) -> InspectContainerResponse {
    let node = standalone.node();
    let record = container.record();
    let mut config = record.config.clone().unwrap_or_default();
    if let Some(spec) = config.spec.as_mut().filter(|spec| spec.hostname.is_empty()) {
        spec.hostname = standalone.inherited_hostname(spec).unwrap_or_default();
    }

    let image = serde_json::from_str(&record.image_config).unwrap_or_default();
    let summary = summary(standalone, &record, &image);
    let mut networks = summary.endpoints.clone();
    networks.retain(|endpoint| !matches!(endpoint.network_id.as_str(), "host" | "none"));
    let first = networks.first().cloned().unwrap_or_default();
    let checks = node.health_results.get(&container.id);

    InspectContainerResponse {
        image_id: record.image_id.clone(),
        args: summary.command.clone(),
        log_path: node.log_path(&container.id).display().to_string(),
        address: strip_prefix_len(&first.address),
        gateway: first.gateway,
        address6: strip_prefix_len(&first.address6),
        gateway6: first.gateway6,
        mounts: summary.mounts.clone(),
        summary: Some(summary),
        config: Some(with_log_driver(node, config)),
        networks,
        image_config: record.image_config.clone(),
        health_results: checks.last.into(),
        failing_streak: checks.failing,
        ..InspectContainerResponse::default()
    }
}

/// Strips the prefix length from an address.
pub(super) fn strip_prefix_len(address: &str) -> String {
    address.split('/').next().unwrap_or_default().to_owned()
}

fn network_info(attachment: &Attachment) -> ContainerNetworkInfo {
    let Attachment { network, address, .. } = attachment;
    let mac = attachment.mac.unwrap_or_else(|| shoal_network::hardware_address(*address));
    let ipv6 = |address| network.ipv6_for(address);
    let address6 = network.subnet6.zip(ipv6(*address));
    let mac: Vec<String> = mac.iter().map(|byte| format!("{byte:02x}")).collect();

    ContainerNetworkInfo {
        name: network.name.clone(),
        network_id: network.id.clone(),
        address: format!("{address}/{}", network.subnet.prefix_len()),
        gateway: network.gateway.to_string(),
        mac_address: mac.join(":"),
        aliases: attachment.aliases.clone(),
        address6: address6
            .map(|(subnet, ipv6)| format!("{ipv6}/{}", subnet.prefix_len()))
            .unwrap_or_default(),
        gateway6: ipv6(network.gateway).map(|ipv6| ipv6.to_string()).unwrap_or_default(),
    }
}

fn task_endpoints(node: &Node, task: &Task) -> Vec<ContainerNetworkInfo> {
    let cluster = node.cluster.borrow();
    let attachment = |allocated: &shoal_proto::v1::NetworkAttachment| {
        let address: ipnet::Ipv4Net = allocated.address.parse().ok()?;
        let network = cluster.networks.get(&allocated.network_id)?.clone();
        let aliases = allocated.aliases.clone();
        Some(network_info(&Attachment {
            network,
            address: address.addr(),
            mac: None,
            aliases,
            interface: InterfaceSpec::default(),
        }))
    };
    task.networks.iter().filter_map(attachment).collect()
}

pub(super) async fn inspect_task(node: &Node, task: &Task) -> InspectContainerResponse {
    let mut task = task.clone();
    // A task with an invalid template never had a container, so show its spec unexpanded.
    let _ = task::expand_templates(node, &mut task);

    let mut summary = task_summary(node, &task);
    let spec = task.spec().container();
    let image = image_of(node, &task, &spec.image).await;
    if let Some(summary) = &mut summary {
        add_task_image(summary, &task, image.as_ref());
    }

    let config = ContainerConfig {
        name: task::name(&task),
        spec: Some(ContainerSpec {
            labels: task::labels(&task, spec.labels.clone()),
            ..spec.clone()
        }),
        ..ContainerConfig::default()
    };

    let image_id = image.as_ref().map(|image| image.id.to_string()).unwrap_or_default();
    let mut image = image.map(|image| image.config).unwrap_or_default();
    // The task's deployer receives this unredacted, but only admins may see layers and history.
    image.set_rootfs(RootFs::default()).set_history(None);

    let networks = task_endpoints(node, &task);
    let first = networks.first().cloned().unwrap_or_default();
    let checks = node.health_results.get(&task.id);
    InspectContainerResponse {
        args: summary.as_ref().map(|summary| summary.command.clone()).unwrap_or_default(),
        summary,
        image_id,
        log_path: node.log_path(&task.id).display().to_string(),
        address: strip_prefix_len(&first.address),
        gateway: first.gateway,
        address6: strip_prefix_len(&first.address6),
        gateway6: first.gateway6,
        mounts: mounts(node, &task.id, spec, &image),
        config: Some(with_log_driver(node, config)),
        networks,
        image_config: image.to_string().unwrap_or_default(),
        health_results: checks.last.into(),
        failing_streak: checks.failing,
        ..InspectContainerResponse::default()
    }
}

/// Returns a container's effective mounts, including the volumes that its image declares.
fn mounts(
    node: &Node,
    id: &str,
    spec: &ContainerSpec,
    image: &ImageConfiguration,
) -> Vec<ContainerMountInfo> {
    // Invalid mounts were rejected before the container was created.
    let mounts =
        container::mounts_of(&node.volumes, id, spec, image).unwrap_or_default().into_iter();
    let shown = mounts.map(|mount| {
        let name = container::volume(&node.volumes, id, &mount);
        let kind = match mount.r#type() {
            MountType::Volume => "volume",
            MountType::Bind => "bind",
            MountType::Tmpfs => "tmpfs",
            MountType::Image => "image",
        };
        let source = name.as_ref().map(|name| node.volumes.mountpoint(name).display().to_string());

        ContainerMountInfo {
            r#type: kind.to_owned(),
            by_name: name.is_some() && is_by_name(&mount),
            source: source.unwrap_or(mount.source),
            target: mount.target,
            read_only: mount.read_only,
            name: name.unwrap_or_default(),
            subpath: mount.subpath,
            recursive: mount.recursive,
        }
    });
    shown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_swarm_and_compose_labels() {
        let task = Task {
            id: "t1".to_owned(),
            service_name: "app_web".to_owned(),
            slot: 2,
            ..Task::default()
        };
        let alone = task::labels(&task, BTreeMap::new());
        assert_eq!(alone["com.docker.swarm.service.name"], "app_web");
        assert_eq!(alone["com.docker.swarm.task.name"], "app_web.2.t1");
        assert!(!alone.contains_key("com.docker.compose.service"));
        let stack = ("com.docker.stack.namespace".to_owned(), "app".to_owned());
        assert_eq!(task::labels(&task, [stack].into())["com.docker.compose.service"], "web");
    }

    #[test]
    fn lists_task_from_start_until_removal() {
        use TaskState::{
            Complete, Failed, Preparing, Rejected, Remove, Running, Shutdown, Starting,
        };
        for (desired, state, expected) in [
            (Running, Preparing, false),
            (Running, Starting, true),
            (Shutdown, Failed, true),
            (Shutdown, Complete, true),
            (Shutdown, Rejected, false),
            (Remove, Running, true),
            (Remove, Shutdown, false),
            (Remove, Failed, false),
        ] {
            assert_eq!(is_shown(desired, state), expected, "state {state}, desired {desired}");
        }
    }
}
