//! Makes bind-mounted project files available to services.
//!
//! A project path exists only on the host that deploys it. It is either mounted there, which pins
//! its service to that node, or copied into the stack. [`plan`] makes that choice.

mod changes;
mod plan;
mod summary;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::ErrorKind;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_compose::{Diagnostic, Errors, ProjectPath, Stack};
use shoal_proto::spec::host_path::looks_like_file;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ClusterVolume, ClusterVolumeRequest, ContainerSpec, Dependency, DependencyCondition, FileTree,
    GetInfoRequest, ListClusterVolumesRequest, Mount, MountType, PayloadKind, PayloadReference,
    PayloadSpec, ServiceSpec, StackPayload, StackSpec,
};
use shoal_rpc::client::Client;

use crate::{DeployError, Event, EventSink, ProjectSource};
use plan::Delivery;

/// Maximum total size in bytes of the project files copied for a stack, bounded by the request size
/// limit.
const MAX_TOTAL_BYTES: usize = 15 << 20;

/// Reports the mount sources that do not exist and cannot be created as directories.
pub(crate) fn missing_sources(source: &impl ProjectSource, stack: &Stack) -> Vec<Diagnostic> {
    let errors = stack.paths.iter().filter_map(|path| {
        let is_missing =
            source.is_dir(&path.path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let mount = mount_of(&stack.spec, path)?;
        let may_create = mount.create_host_path
            && !looks_like_file(&path.path)
            && !looks_like_file(&path.target);
        // Shared storage need not be mounted on this host.
        (is_missing && !may_create && !mount.shared_storage).then(|| {
            let why = if mount.create_host_path { " and looks like a file" } else { "" };
            path.diagnostic(format!(
                "{} does not exist{why}; create it with \"touch\" for a file or \"mkdir -p\" for \
                 a directory, or remove the mount",
                path.path
            ))
        })
    });
    errors.collect()
}

fn service_of<'a>(spec: &'a StackSpec, path: &ProjectPath) -> Option<&'a ServiceSpec> {
    spec.services.get(path.service)?.spec.as_ref()
}

fn container_of(service: &ServiceSpec) -> Option<&ContainerSpec> {
    service.task.as_ref()?.container.as_ref()
}

fn mode_of(service: &ServiceSpec) -> Option<&Mode> {
    service.mode.as_ref()?.mode.as_ref()
}

fn is_global(service: &ServiceSpec) -> bool {
    matches!(mode_of(service), Some(Mode::Global(_) | Mode::GlobalJob(_)))
}

fn mount_of<'a>(spec: &'a StackSpec, path: &ProjectPath) -> Option<&'a Mount> {
    container_of(service_of(spec, path)?)?.mounts.iter().find(|mount| is_mount_of(mount, path))
}

fn is_mount_of(mount: &Mount, path: &ProjectPath) -> bool {
    mount.r#type() == MountType::Bind && mount.target == path.target
}

/// The node that has the project files.
struct LocalNode {
    id: String,
    name: String,
}

/// The cluster state that decides how project paths are delivered.
struct Cluster<'a> {
    /// `None` if the project is not on the agent's host.
    home: Option<LocalNode>,
    is_single_node: bool,
    /// The stack's current services, by full name.
    deployed: &'a BTreeMap<String, ServiceSpec>,
    records: Vec<ClusterVolume>,
}

impl Cluster<'_> {
    /// Returns whether the current tasks of `service` have writable copies at `target`.
    fn has_writable_copy(&self, service: &str, target: &str) -> bool {
        let container = self.deployed.get(service).and_then(container_of);
        let mut payloads = container.iter().flat_map(|container| &container.payloads);
        payloads.any(|used| used.writable && used.target == target)
    }
}

/// Copies each project mount into the spec or binds it to this node, and marks the services whose
/// mount sources were replaced for an update. Returns the notices to show if the deploy is accepted.
pub(crate) async fn resolve(
    client: &mut Client,
    source: &impl ProjectSource,
    stack: &mut Stack,
    deployed: &BTreeMap<String, ServiceSpec>,
    events: EventSink<'_>,
) -> Result<Vec<Event>, DeployError> {
    let containers = stack.spec.services.iter().filter_map(|one| container_of(one.spec.as_ref()?));
    if containers.map(|container| container.mounts.len()).sum::<usize>() == 0 {
        return Ok(Vec::new());
    }
    let info = client.control.get_info(GetInfoRequest {}).await?.into_inner();
    let changes = changes::list(client, &stack.spec.name, deployed, &info.node_id, events).await?;
    let records = client.list(ListClusterVolumesRequest::default()).await?;
    let is_local = !info.boot_id.is_empty() && source.boot_id() == Some(info.boot_id);
    let cluster = Cluster {
        home: is_local.then_some(LocalNode { id: info.node_id, name: info.node_name }),
        is_single_node: info.nodes == 1,
        deployed,
        records: records,
    };
    changes.check_copies(stack, &cluster)?;
    let mut notices = deliver(source, stack, &cluster)?;
    notices.extend(changes.force_updates(&mut stack.spec, deployed));
    for record in deleted_paths(source, stack, &cluster) {
        let request = ClusterVolumeRequest { volume: record.id.clone() };
        // If the record remains, the tasks report the missing path and its remedy.
        if client.control.remove_cluster_volume(request).await.is_ok() {
            events(Event::PathDeleted { path: record.name.clone() });
        }
    }
    Ok(notices)
}

/// Returns the records of the project paths that were deleted while no service mounted them. As in
/// Compose, removing a stack, deleting its data and deploying it again asks for an empty start.
fn deleted_paths<'a>(
    source: &impl ProjectSource,
    stack: &Stack,
    cluster: &'a Cluster<'_>,
) -> Vec<&'a ClusterVolume> {
    let deleted = cluster.records.iter().filter(|record| {
        cluster.home.as_ref().is_some_and(|home| home.id == record.node_id)
            && record.users.iter().all(|user| user.former)
            && stack.paths.iter().any(|path| path.path == record.name)
            && source.is_dir(&record.name).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    });
    deleted.collect()
}

/// Rewrites the project mounts as planned, and returns the summary.
fn deliver(
    source: &impl ProjectSource,
    stack: &mut Stack,
    cluster: &Cluster<'_>,
) -> Result<Vec<Event>, DeployError> {
    let plan = plan::plan(source, stack, cluster);
    let notices = summary::summarize(&stack.spec, &plan, cluster);
    let mut errors = Errors::default();
    for (path, delivery) in plan {
        match (delivery, &cluster.home) {
            (Delivery::Copy(tree), _) => replace_mount(&mut stack.spec, &path, &tree),
            (Delivery::Direct(_), Some(home)) => {
                let digest = job_input_digest(source, stack, &path);
                bind_to_node(&mut stack.spec, &path, home, digest);
            }
            (Delivery::Direct(Some(reason)), None) => errors.push(path.diagnostic(format!(
                "{} {reason}, and it cannot be mounted directly because the agent is on another \
                 host; use a volume or deploy on a node (only small, read-only paths are copied)",
                path.path
            ))),
            (Delivery::EachNode | Delivery::Direct(None), _) => {}
        }
    }
    if !errors.as_slice().is_empty() {
        return Err(DeployError::InvalidProject { errors });
    }
    let is_copy = |spec: &PayloadSpec| spec.kind() == PayloadKind::Files;
    let copies = stack.spec.payloads.iter().filter(|one| one.spec.as_ref().is_some_and(is_copy));
    let size: usize = copies.map(|payload| payload.data.len()).sum();
    if size > MAX_TOTAL_BYTES {
        return Err(DeployError::MountsTooLarge { size: size >> 20, max: MAX_TOTAL_BYTES >> 20 });
    }
    Ok(notices)
}

/// Returns a tree's SHA-256 digest. Timestamps are excluded so that a fresh checkout has the same
/// digest.
pub fn tree_digest(tree: &FileTree) -> String {
    let mut tree = tree.clone();
    tree.entries.iter_mut().for_each(|entry| entry.modified_at = None);
    let digest = Sha256::digest(tree.encode_to_vec());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns whether `service` is a job, or another service waits for it to complete.
fn runs_to_completion(spec: &StackSpec, service: &ServiceSpec) -> bool {
    let services = spec.services.iter().filter_map(|service| service.spec.as_ref());
    let awaits_service = |one: &Dependency| {
        one.service == service.name && one.condition() == DependencyCondition::Completed
    };
    matches!(mode_of(service), Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)))
        || services.flat_map(|service| &service.depends_on).any(awaits_service)
}

/// Returns the digest of files that a run-to-completion service mounts directly. Without it in the
/// spec, a completed job, such as a migration, would not rerun when its files change.
fn job_input_digest(
    source: &impl ProjectSource,
    stack: &Stack,
    path: &ProjectPath,
) -> Option<String> {
    let is_input = runs_to_completion(&stack.spec, service_of(&stack.spec, path)?)
        && (mount_of(&stack.spec, path)?.read_only || !source.is_dir(&path.path).ok()?)
        && !source.is_untrusted(stack, &path.path);
    let tree = is_input.then(|| source.read_tree(stack, &path.path))?;
    tree.ok().as_ref().map(tree_digest)
}

fn container_mut<'a>(spec: &'a mut StackSpec, path: &ProjectPath) -> Option<&'a mut ContainerSpec> {
    spec.services.get_mut(path.service)?.spec.as_mut()?.task.as_mut()?.container.as_mut()
}

fn bind_to_node(
    spec: &mut StackSpec,
    path: &ProjectPath,
    home: &LocalNode,
    digest: Option<String>,
) {
    let Some(container) = container_mut(spec, path) else { return };
    for mount in container.mounts.iter_mut().filter(|mount| is_mount_of(mount, path)) {
        mount.node_id.clone_from(&home.id);
    }
    if let Some(digest) = digest {
        container.annotations.insert(format!("shoal.mounted:{}", path.target), digest);
    }
}

/// Replaces a bind mount with a reference to a copy of `tree`.
fn replace_mount(spec: &mut StackSpec, path: &ProjectPath, tree: &FileTree) {
    let writable = mount_of(spec, path).is_some_and(|mount| !mount.read_only);
    let Some(container) = container_mut(spec, path) else { return };
    let (key, kind) = (tree_digest(tree), PayloadKind::Files.into());
    container.mounts.retain(|mount| !is_mount_of(mount, path));
    container.payloads.push(PayloadReference {
        kind,
        payload_id: key.clone(),
        name: key.clone(),
        target: path.target.clone(),
        writable,
        ..PayloadReference::default()
    });
    if !spec.payloads.iter().any(|one| one.key == key) {
        let payload = PayloadSpec { kind, name: key.clone(), ..PayloadSpec::default() };
        let data = tree.encode_to_vec();
        spec.payloads.push(StackPayload { key, spec: Some(payload), external: false, data });
    }
}
