//! Makes bind-mounted project files available to services.
//!
//! On a single-node cluster on this host, they are mounted directly, as in Docker Compose.
//! Otherwise, small files and read-only directories are copied to the nodes, and any other mount
//! pins its service to the node that has the files.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_compose::{Diagnostic, Errors, ProjectPath, Stack};
use shoal_proto::spec::host_path::looks_like_file;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    Dependency, DependencyCondition, FileTree, GetInfoRequest, ListNodesRequest,
    ListServicesRequest, Mount, MountType, NodeState, PayloadKind, PayloadReference, PayloadSpec,
    ServiceSpec, StackPayload, StackSpec, TaskSpec,
};
use shoal_rpc::client::Client;

use crate::{DeployError, Event, EventSink, ProjectSource, TreeError};

/// Maximum total size in bytes of the project files copied for a stack, bounded by the request size
/// limit.
const MAX_TOTAL_BYTES: usize = 15 << 20;
const NODE_CONSTRAINT_PREFIX: &str = "node.id==";

/// Reports the mount sources that do not exist and cannot be created as directories.
pub(crate) fn missing_sources(source: &impl ProjectSource, stack: &Stack) -> Vec<Diagnostic> {
    let errors = stack.paths.iter().filter_map(|path| {
        let is_missing =
            source.is_dir(&path.path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let mount = mount_of(&stack.spec, path)?;
        let may_create = mount.create_host_path
            && !looks_like_file(&path.path)
            && !looks_like_file(&path.target);
        let rule = match mount.create_host_path {
            true => "does not exist, and it looks like a file, so no directory is created",
            false => "does not exist",
        };
        (is_missing && !may_create).then(|| path.diagnostic(format!("{} {rule}", path.path)))
    });
    errors.collect()
}

fn task_of<'a>(spec: &'a StackSpec, path: &ProjectPath) -> Option<&'a TaskSpec> {
    spec.services.get(path.service)?.spec.as_ref()?.task.as_ref()
}

fn mount_of<'a>(spec: &'a StackSpec, path: &ProjectPath) -> Option<&'a Mount> {
    let container = task_of(spec, path)?.container.as_ref()?;
    container.mounts.iter().find(|mount| is_mount_of(mount, path))
}

fn is_mount_of(mount: &Mount, path: &ProjectPath) -> bool {
    mount.r#type() == MountType::Bind && mount.target == path.target
}

/// The node that has the project files.
struct LocalNode {
    id: String,
    name: String,
}

/// Copies each project mount into the spec or pins its service to this node.
pub(crate) async fn resolve(
    client: &mut Client,
    source: &impl ProjectSource,
    stack: &mut Stack,
    events: EventSink<'_>,
) -> Result<(), DeployError> {
    if stack.paths.is_empty() {
        return Ok(());
    }
    let info = client.control.get_info(GetInfoRequest {}).await?.into_inner();
    let is_local = !info.boot_id.is_empty() && source.boot_id() == Some(info.boot_id);
    let home = is_local.then_some(LocalNode { id: info.node_id, name: info.node_name });
    let is_single_node = info.nodes == 1;
    let (mut errors, mut size) = (Errors::default(), 0);
    let mut pinned: BTreeMap<usize, Vec<(String, TreeError)>> = BTreeMap::new();
    for path in &stack.paths {
        let Some(mount) = mount_of(&stack.spec, path) else { continue };
        if home.is_some() && is_single_node {
            if runs_to_completion(&stack.spec, path)
                && !source.is_untrusted(stack, &path.path)
                && let Ok((payload, _)) = pack(source, stack, &path.path, mount, None)
            {
                annotate_digest(&mut stack.spec, path, payload.key);
            }
            pinned.entry(path.service).or_default();
            continue;
        }
        match pack(source, stack, &path.path, mount, source.writing_service(stack, &path.path)) {
            Ok((payload, reference)) => {
                if reference.writable {
                    events(Event::WritableCopy { path: path.path.clone() });
                }
                size += payload.data.len();
                replace_mount(&mut stack.spec, path, payload, reference);
            }
            Err(reason) if home.is_some() => {
                pinned.entry(path.service).or_default().push((path.path.clone(), reason))
            }
            Err(reason) => {
                let rule = "and it cannot be mounted directly because the agent is on another host; use \
                     a volume";
                errors.push(path.diagnostic(format!("{} {reason}, {rule}", path.path)));
            }
        }
    }
    if !errors.as_slice().is_empty() {
        return Err(DeployError::InvalidProject { errors });
    }
    if size > MAX_TOTAL_BYTES {
        return Err(DeployError::MountsTooLarge { size: size >> 20, max: MAX_TOTAL_BYTES >> 20 });
    }
    let Some(home) = home else { return Ok(()) };
    check_moves(client, stack, &pinned, &home, events).await?;
    for (service, reason) in pinned {
        let Some(spec) = stack.spec.services.get_mut(service).and_then(|one| one.spec.as_mut())
        else {
            continue;
        };
        if !reason.is_empty() {
            events(Event::PinnedToNode {
                service: spec.name.clone(),
                node: home.name.clone(),
                paths: reason,
            });
        }
        let placement = spec.task.get_or_insert_default().placement.get_or_insert_default();
        placement.constraints.push(format!("{NODE_CONSTRAINT_PREFIX}{}", home.id));
    }
    Ok(())
}

/// Returns a tree's SHA-256 digest. Timestamps are excluded so that a fresh checkout has the same
/// digest.
pub fn tree_digest(tree: &FileTree) -> String {
    let mut tree = tree.clone();
    tree.entries.iter_mut().for_each(|entry| entry.modified_at = None);
    let digest = Sha256::digest(tree.encode_to_vec());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Packs a mounted path into a payload, and returns it with the reference that replaces the mount.
/// `writer` is a service with an overlapping writable mount.
fn pack(
    source: &impl ProjectSource,
    stack: &Stack,
    path: &str,
    mount: &Mount,
    writer: Option<String>,
) -> Result<(StackPayload, PayloadReference), TreeError> {
    let is_dir = source.is_dir(path).map_err(|_| TreeError::Missing)?;
    if is_dir && !mount.read_only {
        return Err(TreeError::Writable);
    }
    // A copy would miss writes made through a mount of this path, an ancestor or a descendant.
    if let Some(name) = writer {
        return Err(TreeError::WrittenByService { name });
    }
    let tree = source.read_tree(stack, path)?;
    let mut spec = PayloadSpec { name: tree_digest(&tree), ..PayloadSpec::default() };
    spec.set_kind(PayloadKind::Files);
    let key = spec.name.clone();
    let mut reference = PayloadReference {
        payload_id: key.clone(),
        name: key.clone(),
        target: mount.target.clone(),
        writable: !mount.read_only,
        ..PayloadReference::default()
    };
    reference.set_kind(PayloadKind::Files);
    let data = tree.encode_to_vec();
    Ok((StackPayload { key, spec: Some(spec), external: false, data }, reference))
}

/// Returns whether the service that mounts `path` is a job, or another service waits for it to
/// complete.
fn runs_to_completion(spec: &StackSpec, path: &ProjectPath) -> bool {
    let services = || spec.services.iter().filter_map(|service| service.spec.as_ref());
    let Some(own) = spec.services.get(path.service).and_then(|service| service.spec.as_ref())
    else {
        return false;
    };
    let is_end = |one: &Dependency| {
        one.service == own.name && one.condition() == DependencyCondition::Completed
    };
    let mode = own.mode.as_ref().and_then(|mode| mode.mode.as_ref());
    matches!(mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)))
        || services().flat_map(|service| &service.depends_on).any(is_end)
}

/// Records the digest of directly mounted files in a run-to-completion service's spec. Otherwise a
/// completed job, such as a migration, would not rerun when its files change.
fn annotate_digest(spec: &mut StackSpec, path: &ProjectPath, digest: String) {
    let service = spec.services.get_mut(path.service).and_then(|service| service.spec.as_mut());
    let Some(service) = service else { return };
    let container = service.task.get_or_insert_default().container.get_or_insert_default();
    container.annotations.insert(format!("shoal.mounted:{}", path.target), digest);
}

/// Replaces a bind mount with a reference to the copied files.
fn replace_mount(
    spec: &mut StackSpec,
    path: &ProjectPath,
    payload: StackPayload,
    reference: PayloadReference,
) {
    let service = spec.services.get_mut(path.service).and_then(|service| service.spec.as_mut());
    let Some(service) = service else { return };
    let container = service.task.get_or_insert_default().container.get_or_insert_default();
    container.mounts.retain(|mount| !is_mount_of(mount, path));
    container.payloads.push(reference);
    if !spec.payloads.iter().any(|one| one.key == payload.key) {
        spec.payloads.push(payload);
    }
}

/// Rejects a deploy from another node that would separate a service from data it has written to a
/// project directory. Only warns if the original node is not ready.
async fn check_moves(
    client: &mut Client,
    stack: &Stack,
    pinned: &BTreeMap<usize, Vec<(String, TreeError)>>,
    home: &LocalNode,
    events: EventSink<'_>,
) -> Result<(), DeployError> {
    let request = ListServicesRequest::default();
    let services = client.control.list_services(request).await?.into_inner().services;
    let deployed: BTreeMap<String, ServiceSpec> = services
        .into_iter()
        .filter_map(|summary| summary.service?.spec)
        .map(|spec| (spec.name.clone(), spec))
        .collect();
    let nodes = client.control.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
    for service in pinned.keys() {
        let own = stack.spec.services.get(*service).and_then(|one| one.spec.as_ref());
        let Some(old) = own.and_then(|own| deployed.get(&own.name)) else { continue };
        let Some(task) = &old.task else { continue };
        let constraints = task.placement.iter().flat_map(|placement| &placement.constraints);
        let mut homes = constraints.filter_map(|text| text.strip_prefix(NODE_CONSTRAINT_PREFIX));
        let other = homes.find(|id| *id != home.id);
        let node = other.and_then(|id| nodes.iter().find(|node| node.id == id));
        let mounts = task.container.iter().flat_map(|container| &container.mounts);
        let mut written = mounts.filter(|mount| {
            let is_same =
                |path: &&ProjectPath| path.service == *service && is_mount_of(mount, path);
            !mount.read_only && stack.paths.iter().any(|path| is_same(&path))
        });
        let Some((node, mount)) = node.zip(written.next()) else { continue };
        let is_ready = node.status.as_ref().is_some_and(|one| one.state() == NodeState::Ready);
        let node = node.spec.clone().unwrap_or_default().name;
        let (service, path) = (old.name.clone(), mount.source.clone());
        if is_ready {
            return Err(DeployError::DataOnOtherNode { service, path, node });
        }
        events(Event::DataLeftBehind { service, path, node });
    }
    Ok(())
}
