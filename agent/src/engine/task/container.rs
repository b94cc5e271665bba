//! From a task to a container that runs: image, mounts, files, spec, interfaces, start.

use std::collections::BTreeMap;
use std::str::FromStr;

use shoal_image::{Image, Platform, Reference};
use shoal_network::{AttachRequest, InterfaceSettings, PublishedPort};
use shoal_proto::api::time::std_duration;
use shoal_proto::net::mac;
use shoal_proto::spec::colocation::OF_SERVICE;
use shoal_proto::v1::{
    ContainerSpec, GenericResource, InterfaceSpec, Network, PortSpec, PullPolicy, Task, TaskSpec,
    TaskState,
};
use shoal_runtime::ContainerState;
use tokio::sync::watch;

use super::worker::Refusal;
use super::{assignments, fencing, payloads, template, volumes_from};
use crate::engine::container::{self, Place, StartError, UnknownMode, Wanted};
use crate::engine::node::{Node, port};
use crate::host;

fn rejected(error: impl ToString) -> Refusal {
    Refusal::Rejected(error.to_string())
}

/// The ports with a number that the node must open for the task.
pub(super) fn ports(task: &Task) -> Vec<PublishedPort> {
    task.ports.iter().filter_map(port).collect()
}

/// What its container is to be, with what the task holds of its node.
fn container_spec(task: &Task) -> ContainerSpec {
    let spec = task.spec.clone().unwrap_or_default();
    let mut container = spec.container.unwrap_or_default();
    container.env.extend(task.generic_resources.iter().map(variable));
    let limits = container.limits.get_or_insert_default();
    if limits.memory_reservation_bytes == 0 {
        limits.memory_reservation_bytes = spec.reservations.unwrap_or_default().memory_bytes;
    }
    let modes = [&mut container.network_mode, &mut container.ipc_mode, &mut container.pid_mode];
    for mode in modes {
        let shared = mode.strip_prefix(OF_SERVICE);
        let mut companions = task.companions.iter();
        if let Some(companion) = companions.find(|one| Some(one.service.as_str()) == shared) {
            *mode = format!("container:{}", companion.task_id);
        }
    }
    container
}

/// What the container of a task on this node is, for those who look into it.
pub(crate) fn described(node: &Node, task: &Task) -> Result<ContainerSpec, String> {
    let mut filled_in = task.clone();
    template::fill_in(node, &mut filled_in)?;
    Ok(container_spec(&filled_in))
}

/// Gets the images and the ports that have a number.
pub(super) async fn prepare(node: &Node, task: &Task) -> Result<Image, Refusal> {
    // Said where people look, and not found out by what does not answer.
    let trouble = node.network_trouble.borrow().clone().filter(|_| !task.networks.is_empty());
    if let Some(words) = trouble {
        return Err(Refusal::Rejected(words));
    }
    let image = image(node, task).await?;
    for name in container::images::mounted(&container_spec(task)) {
        let provided = container::images::provide(node, name, &node.task_logins(task)).await;
        provided.map_err(Refusal::Rejected)?;
    }
    let is_task = |owner: &str| node.statuses.status(owner).is_some();
    node.ports.check(&task.ports, is_task).map_err(rejected)?;
    node.network.claim_ports(&task.id, &ports(task)).await.map_err(rejected)?;
    Ok(image)
}

/// Of the platforms that a service asks for, the one that suits a node best; none where it leaves that to the node.
fn platform(spec: &TaskSpec, own: &Platform) -> Option<Platform> {
    let asked = spec.placement.iter().flat_map(|placement| &placement.platforms);
    let asked = asked.filter(|one| !one.architecture.is_empty()).map(Platform::from);
    let fit = asked.filter_map(|one| Some((own.rank(&one)?, one)));
    fit.min_by_key(|(rank, _)| *rank).map(|(_, one)| one)
}

/// The image that is here, or that its registry has, as the task wants it.
async fn image(node: &Node, task: &Task) -> Result<Image, Refusal> {
    // It goes on with what an attempt of the same spec has written to an image's files, whatever the tag means by now.
    let earlier = task.predecessors.iter().filter(|one| one.same_spec).map(|one| &one.task_id);
    for attempt in [&task.id].into_iter().chain(earlier) {
        if let Some(image) = made_of(node, attempt).await {
            return Ok(image);
        }
    }
    let spec = task.spec.clone().unwrap_or_default();
    let (pull, after) = (spec.pull(), spec.pull_after.as_ref().map(std_duration));
    let platform = platform(&spec, &host::platform());
    let name = spec.container.unwrap_or_default().image;
    let here = container::images::here(node, &name).await.map_err(rejected)?;
    let is_it =
        |image: &Image| platform.as_ref().is_none_or(|one| one.rank(&image.platform).is_some());
    let here = here.filter(is_it);
    let is_new = here.is_none();
    let reference = || Reference::from_str(&name).map_err(rejected);
    match (pull, here) {
        (PullPolicy::Never, None) => {
            return Err(Refusal::Rejected(format!(
                "image {name} is not on this node, and is never to be pulled"
            )));
        }
        (PullPolicy::Missing | PullPolicy::Never, Some(image)) => return Ok(image),
        (PullPolicy::Always, Some(image)) => {
            let pulled = node.images.pulled_at(&reference()?);
            let age = pulled.and_then(|at| at.elapsed().ok());
            let is_fresh = after.zip(age).is_some_and(|(after, age)| age < after);
            if is_fresh {
                return Ok(image);
            }
        }
        (PullPolicy::Missing | PullPolicy::Always, None) => {}
    }
    let logins = node.task_logins(task);
    let platform = platform.unwrap_or_else(Platform::host);
    let reference = reference()?;
    let image = node.images.pull(&reference, &platform, &logins, |_| {}).await.map_err(rejected)?;
    // One that was here may have lost the tag to a newer one.
    if is_new {
        node.images.adopt_tag(&reference).await.map_err(rejected)?;
    }
    Ok(image)
}

/// The image that the task's container was made of, if it is still on this node.
pub(super) async fn made_of(node: &Node, task: &str) -> Option<Image> {
    match node.images.snapshot(task).await {
        Ok(snapshot) => snapshot.and_then(|(_, image)| image),
        Err(error) => {
            tracing::warn!(task.id = task, %error, "the image's settings are unknown");
            None
        }
    }
}

/// Picks the numbers that are left to the node. Not before the task that it replaces has ended where
/// that comes first: a range may have too few for both.
pub(super) async fn pick_ports(node: &Node, task: &Task) -> Result<Vec<PortSpec>, Refusal> {
    let left = task.ports.iter().filter(|port| port.is_left_to_node());
    let left: Vec<PortSpec> = left.cloned().collect();
    node.ports.give(node, &task.id, &left, &[]).await.map_err(rejected)
}

/// Makes the container and starts its command; returns its pid.
pub(super) async fn start(
    node: &Node,
    task: &Task,
    networks: &BTreeMap<String, Network>,
    image: Image,
    desired: &watch::Receiver<TaskState>,
) -> Result<u32, Refusal> {
    let mut filled_in = task.clone();
    template::fill_in(node, &mut filled_in).map_err(Refusal::Rejected)?;
    let task = &filled_in;
    if let Some(service) = volumes_from::absent(node, task) {
        return Err(Refusal::Failed(gone(service), 137));
    }
    // What does not fit would have to be told so by each node on its way.
    let mtu = match node.address {
        Some(own) => Some(node.network.overlay_mtu(own).await.map_err(rejected)?),
        None => None,
    };
    let interfaces = interfaces(task, networks, mtu)?;
    // It may have got ready long ago, and under another agent.
    if !interfaces.is_empty() {
        node.fabric.require().await.map_err(rejected)?;
    }
    let mut spec = container_spec(task);
    let snapshot = node.images.prepare_snapshot(&task.id, &image).await.map_err(rejected)?;
    let companion = |id: &str| match task.companions.iter().any(|one| one.task_id == id) {
        true => Ok(id.to_owned()),
        false => Err(Unshared::Elsewhere),
    };
    let namespaces = container::namespaces(&spec, companion).map_err(rejected)?;
    let ids = container::ids(node, &task.id, &spec, &namespaces).map_err(Refusal::Rejected)?;
    let user = payloads::user(node, &spec, &image.config, &snapshot).await;
    let sent = |used: &_| payloads::sent(node, used);
    let given = payloads::give(node, task, &mut spec, (user, ids), &sent);
    let files = given.map_err(Refusal::Rejected)?;
    // One that goes on with the files of an attempt before it is no new container, if that one has come so far.
    if !snapshot.is_initialized() {
        let made = container::make_volumes(node, &task.id, &spec, &image.config, &snapshot).await;
        made.map_err(Refusal::Rejected)?;
        snapshot.set_initialized().map_err(rejected)?;
    }
    let kept = keep_for_good(node.clone(), task.id.clone());
    let networks = interfaces.iter().map(|one| (&one.network, one.address));
    let mut place = Place::on(container::uts_name(&task.id, &spec), networks);
    (place.files, place.namespaces) = (files, namespaces);
    let modes = [&spec.network_mode, &spec.ipc_mode, &spec.pid_mode];
    let is_within = |id: &str| modes.iter().any(|mode| mode.strip_prefix("container:") == Some(id));
    // Volumes outlive their containers.
    for companion in task.companions.iter().filter(|one| is_within(&one.task_id)) {
        // Just now: both are made anew, and nothing is wrong with this one.
        let state = container::state(node, &companion.task_id).await;
        if !matches!(state, Ok(ContainerState::Running { .. })) {
            return Err(Refusal::Failed(gone(&companion.service), 137));
        }
    }
    let wanted = Wanted {
        id: &task.id,
        name: &name(task),
        spec: &spec,
        image: &image.config,
        place: &place,
        console_size: (0, 0),
    };
    let is_unwanted = |desired: &TaskState| *desired > TaskState::Running;
    let lease = async {
        // It tells of its failures itself.
        let _ = kept.await;
        if task.spec.as_ref().is_some_and(|spec| spec.fenced) {
            let mut desired = desired.clone();
            tokio::select! {
                begun = fencing::begin(node, &task.id) => begun?,
                true = async { desired.wait_for(is_unwanted).await.is_ok() } => {}
            }
        }
        // A node that comes back hears of that before it has a lease: another may run in this one's place.
        match is_unwanted(&desired.borrow()) {
            true => Err(StartError::Setup("it is not wanted any more".to_owned())),
            false => Ok(()),
        }
    };
    let started = container::start(node, &wanted, snapshot, &interfaces, lease).await;
    started.map(|started| started.pid).map_err(|error| match error {
        StartError::Setup(_) if is_unwanted(&desired.borrow()) => Refusal::Unwanted,
        StartError::Exec { code, message } => Refusal::Failed(message, code),
        StartError::Setup(message) => Refusal::Rejected(message),
    })
}

/// Begins to bring to the disk what an agent finds the task's files by after a power cut, and how far it has come.
pub(super) fn keep_for_good(node: Node, task: String) -> tokio::task::JoinHandle<()> {
    tokio::task::spawn_blocking(move || {
        let synced = node.statuses.sync(&task).and_then(|()| node.images.sync_snapshot(&task));
        if let Err(error) = synced {
            tracing::warn!(task.id = task, %error, "a power cut could lose its state");
        }
    })
}

/// Of a service whose namespaces or volumes the task was to have.
fn gone(service: &str) -> String {
    format!("the container of {service} is gone, whose namespaces or volumes it shares")
}

/// Why a task's namespaces can't be had.
#[derive(Debug, thiserror::Error)]
enum Unshared {
    #[error("a task can't share another container's namespaces: that one may be on another node")]
    Elsewhere,
    #[error(transparent)]
    Mode(#[from] UnknownMode),
}

/// What people call the task's container.
pub(crate) fn name(task: &Task) -> String {
    format!("{}.{}.{}", task.service_name, task.slot, task.id)
}

fn interfaces(
    task: &Task,
    networks: &BTreeMap<String, Network>,
    mtu: Option<u32>,
) -> Result<Vec<AttachRequest>, Refusal> {
    let attach = |held: &shoal_proto::v1::NetworkAttachment| {
        let known = networks.get(&held.network_id)?;
        let network = assignments::network(known)?;
        let address: ipnet::Ipv4Net = held.address.parse().ok()?;
        let mtu = assignments::mtu(assignments::asked_mtu(known), mtu);
        let attached = task.spec.iter().flat_map(|spec| &spec.networks);
        let attached = attached.into_iter().find(|one| one.network_id == held.network_id);
        let interface = attached.and_then(|attached| attached.interface.clone());
        let settings = settings(interface.unwrap_or_default());
        Some(AttachRequest { network, address: address.addr(), mtu, settings })
    };
    let wanted = task.networks.iter();
    wanted
        .map(|held| {
            attach(held).ok_or_else(|| {
                Refusal::Rejected(format!("network {} is not known on this node", held.network_id))
            })
        })
        .collect()
}

/// What can't be read was refused where it was asked for.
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

/// How a container learns what its task holds, as in Swarm.
fn variable(held: &GenericResource) -> String {
    let value = match held.names.is_empty() {
        true => held.count.to_string(),
        false => held.names.join(","),
    };
    format!("DOCKER_RESOURCE_{}={value}", held.kind.to_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::v1::Placement;

    #[test]
    fn an_image_is_for_the_platform_that_its_service_asks_for() {
        let of = |platforms: &[&str]| {
            let platforms = platforms.iter().map(|one| one.parse::<Platform>().unwrap().into());
            let placement = Placement { platforms: platforms.collect(), ..Placement::default() };
            let spec = TaskSpec { placement: Some(placement), ..TaskSpec::default() };
            platform(&spec, &"linux/arm/v7".parse().unwrap()).map(|one| one.to_string())
        };
        assert_eq!(of(&["linux/arm/v6"]).as_deref(), Some("linux/arm/v6"));
        assert_eq!(
            of(&["linux/arm/v5", "linux/arm/v6", "linux/amd64"]).as_deref(),
            Some("linux/arm/v6")
        );
        assert_eq!(of(&[]), None);
    }

    #[test]
    fn a_container_is_told_what_its_task_holds_of_generic_resources() {
        let container = ContainerSpec {
            env: vec!["A=b".to_owned(), "DOCKER_RESOURCE_GPU=7".to_owned()],
            ..ContainerSpec::default()
        };
        let held = |kind: &str, count, names: &[&str]| GenericResource {
            kind: kind.to_owned(),
            count,
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        };
        let task = Task {
            spec: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }),
            generic_resources: vec![held("gpu", 2, &[]), held("nvme-ssd", 0, &["a", "b"])],
            ..Task::default()
        };
        // The last of a name counts.
        let expected = [
            "A=b",
            "DOCKER_RESOURCE_GPU=7",
            "DOCKER_RESOURCE_GPU=2",
            "DOCKER_RESOURCE_NVME-SSD=a,b",
        ];
        assert_eq!(container_spec(&task).env, expected);
    }
}
