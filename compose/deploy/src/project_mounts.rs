//! Makes bind-mounted project files available to services.
//!
//! A project path exists only on the host that deploys it. It is either mounted there, which pins
//! its service to that node, or copied into the stack. [`plan`] makes that choice. If that host
//! is not a node, [`remote`] moves the paths that cannot be copied into volumes. Files that do
//! not fit in a payload travel in [`images`]. Only [`steps`] write to the cluster.

mod abandoned;
mod backup;
mod changes;
mod compare;
mod contents;
mod host_paths;
mod images;
mod merge;
mod plan;
mod remote;
mod rewrite;
mod seed;
mod steps;
mod stored_paths;
mod summary;
#[cfg(test)]
mod tests;
mod vanished;
mod volume_files;

use std::collections::BTreeMap;
use std::io::ErrorKind;

use prost::Message;
use sha2::{Digest, Sha256};
use shoal_compose::{Diagnostic, Errors, ProjectPath, Stack};
use shoal_proto::spec::host_path::looks_like_file;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ClusterVolume, ContainerSpec, Dependency, DependencyCondition, FileChoices, FileTree, Mount,
    MountType, PayloadKind, PayloadSpec, ServiceSpec, SourceMount, StackNode, StackSpec,
};

use crate::stored_source::relative;
use crate::{DeployError, DeployState, Event, ProjectSource, TreeError};
use changes::MountChanges;
pub(crate) use changes::list_changes;
use contents::Contents;
use images::FileImages;
pub(crate) use merge::Merges;
use plan::{Delivery, Location};
pub(crate) use remote::HashWriter;
use seed::Seed;
pub(crate) use steps::{Step, StepContext, describe};
use volume_files::Purpose;

/// Maximum total size in bytes of the project files copied for a stack, bounded by the request size
/// limit.
const MAX_TOTAL_BYTES: usize = 15 << 20;
/// The first protocol version whose managers accept [`SourceMount::origin_path`].
const FIRST_PROTOCOL_WITH_ORIGINS: u32 = 12;

/// Reports the mount sources that do not exist and cannot be created as directories.
pub(crate) fn missing_sources(source: &impl ProjectSource, stack: &Stack) -> Vec<Diagnostic> {
    stack.paths.iter().filter_map(|path| missing_source(source, stack, path)).collect()
}

/// Returns the paths that [`missing_sources`] reports.
pub(crate) fn missing_paths<'a>(source: &impl ProjectSource, stack: &'a Stack) -> Vec<&'a str> {
    let missing = stack.paths.iter().filter(|path| missing_source(source, stack, path).is_some());
    missing.map(|path| path.path.as_str()).collect()
}

fn missing_source(
    source: &impl ProjectSource,
    stack: &Stack,
    path: &ProjectPath,
) -> Option<Diagnostic> {
    let is_missing =
        source.is_dir(&path.path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
    let mount = mount_of(&stack.spec, path)?;
    let may_create =
        mount.create_host_path && !looks_like_file(&path.path) && !looks_like_file(&path.target);
    // Shared storage need not be mounted on this host.
    if !is_missing || may_create || mount.shared_storage {
        return None;
    }

    let why = if mount.create_host_path { " and looks like a file" } else { "" };
    let fix = match source.git_sync() {
        Some(_) => "commit it, store it with the source (--secret-file PATH=FILE)",
        None if source.is_upload() => "add it to the project's files and mount it as ./NAME",
        None => "create it with \"touch\" for a file or \"mkdir -p\" for a directory",
    };
    Some(path.diagnostic(format!("{} does not exist{why}; {fix}, or remove the mount", path.path)))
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
pub(crate) struct Cluster<'a> {
    /// The node that has the project files. `None` if the project is not on the agent's host.
    project_node: Option<LocalNode>,
    is_single_node: bool,
    /// The stack's current services, by full name.
    deployed: &'a BTreeMap<String, ServiceSpec>,
    /// The volumes and host paths that the managers track. A host path's name is its absolute path.
    volumes: Vec<ClusterVolume>,
    /// How the previous deploy delivered its paths.
    previous: &'a [SourceMount],
    /// Whether to leave the data in a node's checkout behind.
    relocates: bool,
    /// The ready nodes that have tasks of the stack.
    nodes: &'a [StackNode],
    /// The protocol version that all managers support.
    protocol: u32,
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(state: &'a DeployState, is_local: bool, relocates: bool) -> Self {
        let id = state.info.node_id.clone();
        let name = state.info.node_name.clone();
        Self {
            project_node: is_local.then_some(LocalNode { id, name }),
            is_single_node: state.info.nodes == 1,
            deployed: &state.services,
            volumes: state.stack.volumes.clone(),
            previous: state.stack.source.as_ref().map_or(&[], |source| &source.mounts),
            relocates,
            nodes: &state.stack.nodes,
            protocol: state.stack.cluster_protocol,
        }
    }

    /// Returns whether the node `node_id` has the project files.
    fn is_project_node(&self, node_id: &str) -> bool {
        self.project_node.as_ref().is_some_and(|node| node.id == node_id)
    }

    /// Returns whether tasks would get only what the project has at a path, because the cluster has
    /// nothing for it.
    fn needs_contents(&self, delivery: &Delivery) -> bool {
        match delivery {
            Delivery::Stored(Location::Volume { name, .. }) => !self.has_volume(name),
            Delivery::Stored(Location::Host { .. })
            | Delivery::EachNode
            | Delivery::Inherited(_) => false,
            Delivery::Stored(Location::Snapshot { .. })
            | Delivery::Copy(_)
            | Delivery::ImageCopy
            | Delivery::Direct { .. } => true,
        }
    }

    fn has_volume(&self, name: &str) -> bool {
        self.volumes.iter().any(|volume| volume.name == name && remote::is_in_use(volume))
    }

    /// Returns the digest of the file of which the current tasks of `service` have writable copies at
    /// `target`.
    fn writable_copy(&self, service: &str, target: &str) -> Option<&str> {
        let container = self.deployed.get(service).and_then(container_of)?;
        let used = container.payloads.iter().find(|used| used.writable && used.target == target)?;
        Some(&used.name)
    }
}

/// The outcome of [`resolve`].
pub(crate) struct ResolvedMounts {
    /// The notices to show if the deploy is accepted.
    pub(crate) notices: Vec<Event>,
    /// How each path is delivered.
    pub(crate) delivered: Vec<SourceMount>,
    /// The volumes to fill before the deploy.
    seeds: Vec<Seed>,
    /// The changed files to check before the deploy.
    pub(crate) merges: Merges,
    /// The images to build before the deploy.
    pub(crate) images: FileImages,
    /// The host paths whose data the delivered paths lack.
    pub(crate) abandoned: Vec<String>,
    /// See [`deleted_paths`].
    deleted: Vec<ClusterVolume>,
}

/// Rewrites the project mounts, and marks the services whose mount sources were replaced for an
/// update.
pub(crate) fn resolve(
    source: &impl ProjectSource,
    stack: &mut Stack,
    cluster: &Cluster<'_>,
    changes: &MountChanges,
    choices: &FileChoices,
) -> Result<ResolvedMounts, DeployError> {
    let written = changes.written_files(stack, cluster);
    let mut mounts = deliver(source, stack, cluster)?;
    changes::check_written(&written, &mounts.delivered, choices)?;
    mounts.notices.extend(changes.force_updates(&mut stack.spec, cluster.deployed));
    mounts.abandoned = abandoned::abandoned_paths(source, cluster, changes, &mounts.delivered);
    mounts.deleted = deleted_paths(source, stack, cluster).into_iter().cloned().collect();
    Ok(mounts)
}

/// Returns the tracked project paths that were deleted while no service mounted them. As in
/// Compose, removing a stack, deleting its data and deploying it again asks for an empty start.
fn deleted_paths<'a>(
    source: &impl ProjectSource,
    stack: &Stack,
    cluster: &'a Cluster<'_>,
) -> Vec<&'a ClusterVolume> {
    let deleted = cluster.volumes.iter().filter(|volume| {
        cluster.is_project_node(&volume.node_id)
            && volume.users.iter().all(|user| user.former)
            && stack.paths.iter().any(|path| path.path == volume.name)
            && source.is_dir(&volume.name).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    });
    deleted.collect()
}

/// Rewrites the project mounts as planned.
fn deliver(
    source: &impl ProjectSource,
    stack: &mut Stack,
    cluster: &Cluster<'_>,
) -> Result<ResolvedMounts, DeployError> {
    vanished::check(source, stack, cluster)?;
    let mut plan = plan::plan(source, stack, cluster);
    let per_node: Vec<String> = plan
        .iter()
        .filter(|(_, delivery)| matches!(delivery, Delivery::EachNode))
        .map(|(path, _)| path.path.clone())
        .collect();
    let seeds = remote::store_paths(source, stack, cluster, &mut plan)
        .map_err(|errors| DeployError::InvalidProject { errors })?;
    let notices = summary::summarize(&stack.spec, &plan, cluster);

    let mut builder = MountBuilder {
        source,
        cluster,
        per_node,
        notices,
        merges: Merges::default(),
        contents: Contents::new(cluster),
        errors: Errors::default(),
    };
    let mut delivered = Vec::new();
    for (path, delivery) in plan {
        let (mount, files) = builder.build(stack, &path, delivery);
        rewrite::apply(&mut stack.spec, &path, &mount, files);
        delivered.push(mount);
    }

    let MountBuilder { notices, merges, contents, mut errors, .. } = builder;
    contents.images.set_references(&mut stack.spec);
    backup::move_policies(stack, &delivered, &mut errors);
    if !errors.as_slice().is_empty() {
        return Err(DeployError::InvalidProject { errors });
    }
    check_total_size(&stack.spec)?;
    Ok(ResolvedMounts {
        notices,
        delivered,
        seeds,
        merges,
        images: contents.images,
        abandoned: Vec::new(),
        deleted: Vec::new(),
    })
}

/// Converts planned deliveries to [`SourceMount`]s, and collects what to check or report.
struct MountBuilder<'a, S> {
    source: &'a S,
    cluster: &'a Cluster<'a>,
    /// The paths of which each node or replica has its own volume.
    per_node: Vec<String>,
    notices: Vec<Event>,
    merges: Merges,
    contents: Contents,
    errors: Errors,
}

impl<S: ProjectSource> MountBuilder<'_, S> {
    /// Describes how `path` is delivered. Also returns the encoded files that the stack carries for
    /// it, if any.
    fn build(
        &mut self,
        stack: &Stack,
        path: &ProjectPath,
        delivery: Delivery,
    ) -> (SourceMount, Option<Vec<u8>>) {
        let source = self.source;
        let cluster = self.cluster;
        let mut mount = new_source_mount(source, stack, path);
        let old = cluster.previous.iter().find(|old| old.path == mount.path);

        if source.is_omitted(&path.path) && cluster.needs_contents(&delivery) {
            self.errors.push(omitted_from_export(path));
            return (mount, None);
        }

        let mut files = None;
        match (delivery, &cluster.project_node) {
            (Delivery::Copy(tree), _) => {
                if source.is_dir(&path.path).is_err() {
                    self.notices.push(Event::PathEmpty { path: path.path.clone() });
                }
                mount.digest = tree_digest(&tree);
                let data = tree.encode_to_vec();
                // A task can write only to a copy from a payload.
                let fits = self.contents.reserve_payload(&mount.digest, data.len());
                if fits || !mount.read_only {
                    files = Some(data);
                    self.record_origin(stack, path, &mut mount);
                } else {
                    files = self.copy_from_image(stack, path, &mut mount);
                }
            }
            (Delivery::ImageCopy, _) => files = self.copy_from_image(stack, path, &mut mount),
            (Delivery::Direct { .. }, Some(project_node)) => {
                mount.digest = job_input_digest(source, stack, path).unwrap_or_default();
                mount.host_path.clone_from(&path.path);
                mount.node_id.clone_from(&project_node.id);
            }
            // The path can be neither copied nor mounted from a node.
            (Delivery::Direct { copy_obstacle: Some(reason) }, None) => {
                self.errors.push(undeliverable(path, &reason))
            }
            (Delivery::EachNode | Delivery::Direct { copy_obstacle: None }, _) => {
                mount.host_path.clone_from(&path.path)
            }
            (Delivery::Stored(Location::Host { path: host_path, node_id }), _) => {
                mount.host_path = host_path;
                mount.node_id = node_id;
                self.add_host_path(stack, path, &mut mount, old);
            }
            (Delivery::Stored(Location::Volume { name, subpath }), _) => {
                mount.volume = name;
                mount.subpath = subpath;
                files = self.add_volume_path(stack, path, &mut mount);
            }
            (Delivery::Stored(Location::Snapshot { name, subpath }), _) => {
                mount.volume = name;
                mount.subpath = subpath;
            }
            (Delivery::Inherited(deployed), _) => {
                let is_omitted = source.inherited(&path.path).is_some();
                let was_stored = old.is_some_and(|old| !old.stored_digest.is_empty());
                if is_omitted && was_stored {
                    self.notices.push(Event::PathOmitted { path: path.path.clone() });
                }
                let SourceMount { service, target, read_only, .. } = mount;
                mount = SourceMount { service, target, read_only, ..*deployed };
            }
        }
        (mount, files)
    }

    /// Records the node from which `path` is copied, so that its later changes reach the copies.
    fn record_origin(&self, stack: &Stack, path: &ProjectPath, mount: &mut SourceMount) {
        let is_supported = self.cluster.protocol >= FIRST_PROTOCOL_WITH_ORIGINS;
        if let Some(node) = self.cluster.project_node.as_ref().filter(|_| is_supported)
            && let Some(real_path) = self.source.real_path(stack, &path.path)
        {
            mount.origin_node_id.clone_from(&node.id);
            mount.origin_path = real_path;
        }
    }

    /// Plans an image for the read-only `path`, and sets the digest of `mount`. Returns the data of its
    /// payload.
    fn copy_from_image(
        &mut self,
        stack: &Stack,
        path: &ProjectPath,
        mount: &mut SourceMount,
    ) -> Option<Vec<u8>> {
        match self.contents.pack_in_image(self.source, stack, &path.path, Purpose::Copy) {
            Ok(packed) => {
                mount.digest = packed.digest;
                Some(packed.data)
            }
            Err(error) => {
                self.errors.push(path.diagnostic(format!("cannot copy {}: {error}", path.path)));
                None
            }
        }
    }
}

/// Describes the mount of `path`, without the fields that depend on its delivery.
fn new_source_mount(source: &impl ProjectSource, stack: &Stack, path: &ProjectPath) -> SourceMount {
    SourceMount {
        service: service_of(&stack.spec, path)
            .map(|service| service.name.clone())
            .unwrap_or_default(),
        target: path.target.clone(),
        path: relative(source.load_options(None).working_dir, &path.path),
        is_file: source.is_dir(&path.path).is_ok_and(|is_dir| !is_dir),
        read_only: mount_of(&stack.spec, path).is_some_and(|mount| mount.read_only),
        ..SourceMount::default()
    }
}

/// Fails if the copied project files exceed [`MAX_TOTAL_BYTES`].
fn check_total_size(stack: &StackSpec) -> Result<(), DeployError> {
    let is_copy = |spec: &PayloadSpec| spec.kind() == PayloadKind::Files;
    let copies = stack.payloads.iter().filter(|payload| payload.spec.as_ref().is_some_and(is_copy));
    let size: usize = copies.map(|payload| payload.data.len()).sum();
    if size > MAX_TOTAL_BYTES {
        return Err(DeployError::MountsTooLarge { size: size >> 20, max: MAX_TOTAL_BYTES >> 20 });
    }
    Ok(())
}

/// Returns a tree's SHA-256 digest. Timestamps are excluded so that a fresh checkout has the same
/// digest.
pub fn tree_digest(tree: &FileTree) -> String {
    hex::encode(Sha256::digest(tree.encode_without_times()))
}

/// Returns whether `service` is a job, or another service waits for it to complete.
fn runs_to_completion(spec: &StackSpec, service: &ServiceSpec) -> bool {
    let services = spec.services.iter().filter_map(|service| service.spec.as_ref());
    let awaits_service = |dependency: &Dependency| {
        dependency.service == service.name
            && dependency.condition() == DependencyCondition::Completed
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

/// Explains why a path that an export omits cannot be deployed.
fn omitted_from_export(path: &ProjectPath) -> Diagnostic {
    path.diagnostic(format!(
        "the export omits the files of {}, and the stack has no copy that this mount can use; add \
         them to the export, or an empty directory to start without them, and delete the path from \
         \"omitted\" in shoal-export.json",
        path.path
    ))
}

/// Explains why a read-only path cannot be deployed from a machine that is not a node.
fn undeliverable(path: &ProjectPath, reason: &TreeError) -> Diagnostic {
    path.diagnostic(match reason {
        TreeError::Missing => format!("{} does not exist; add it or remove the mount", path.path),
        reason => format!(
            "{} {reason}, and it cannot be mounted directly because the project is not on a node; \
             use a volume or deploy on a node",
            path.path
        ),
    })
}
