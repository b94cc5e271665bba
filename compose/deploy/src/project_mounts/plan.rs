//! Chooses between mounting and copying each project path.
//!
//! A copy lets a service run on any node, but it neither keeps nor sees writes. A path is therefore
//! copied only if no task is expected to write to it.

use shoal_compose::{ProjectPath, Stack};
use shoal_proto::api::time::system_time;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    ClusterVolume, FileEntry, FileTree, Mount, ServiceSpec, SourceMount, VolumeReplicas,
};

use super::{Cluster, is_global, mode_of, mount_of, service_of};
use crate::stored_source::{below, mounted, relative};
use crate::{ProjectSource, TreeError};

/// How a project path reaches a service's tasks.
pub(super) enum Delivery {
    /// Each task gets a snapshot.
    Copy(FileTree),
    /// Each task gets a read-only snapshot, which an image holds because a payload is too small.
    ImageCopy,
    /// Tasks run on the deploying node and mount the path itself.
    Direct {
        /// Why the path cannot be copied. `None` if no copy was attempted, because the deploying
        /// node is the only node.
        copy_obstacle: Option<TreeError>,
    },
    /// Tasks mount the same path on whichever node they run.
    EachNode,
    /// Tasks mount files that the cluster holds, instead of the path itself.
    Stored(Location),
    /// The project omits the path or has not edited it, so tasks keep what they have.
    Inherited(Box<SourceMount>),
}

/// Where the cluster holds a project path.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Location {
    /// In a volume that services write to.
    Volume { name: String, subpath: String },
    /// In a volume that is named after its read-only contents.
    Snapshot { name: String, subpath: String },
    /// In the checkout on a node. The node ID is empty if every node has its own.
    Host { path: String, node_id: String },
}

/// One service's mount of a project path.
struct ProjectMount<'a> {
    path: &'a ProjectPath,
    service: &'a ServiceSpec,
    mount: &'a Mount,
    /// `None` if the path does not exist.
    is_dir: Option<bool>,
    /// Why this mount needs the real path, regardless of other mounts.
    copy_obstacle: Option<TreeError>,
}

/// Returns the delivery of each of the stack's project paths.
pub(super) fn plan(
    source: &impl ProjectSource,
    stack: &Stack,
    cluster: &Cluster<'_>,
) -> Vec<(ProjectPath, Delivery)> {
    let mounts: Vec<ProjectMount<'_>> = stack
        .paths
        .iter()
        .filter_map(|path| ProjectMount::new(source, stack, cluster, path))
        .collect();

    // A direct mount would keep services from failing over once more nodes have joined.
    let has_mirror = stack.spec.volumes.iter().any(|volume| volume.mirror_bytes > 0);
    let mounts_directly = cluster.is_single_node && cluster.project_node.is_some() && !has_mirror;

    let mut deliveries = Vec::new();
    for mount in &mounts {
        let deployed = mount.inherited(source).or_else(|| mount.unedited(source, stack, cluster));
        let delivery = if let Some(deployed) = deployed {
            Delivery::Inherited(Box::new(deployed.clone()))
        } else if mount.is_on_each_node() {
            Delivery::EachNode
        } else if mounts_directly {
            Delivery::Direct { copy_obstacle: None }
        } else {
            match read_copy(source, stack, mount, &mounts) {
                Ok(tree) => Delivery::Copy(tree),
                Err(reason) => Delivery::Direct { copy_obstacle: Some(reason) },
            }
        };
        deliveries.push((mount.path.clone(), delivery));
    }
    deliveries
}

/// Reads the files to copy for `mount`, or returns why it needs the real path.
fn read_copy(
    source: &impl ProjectSource,
    stack: &Stack,
    mount: &ProjectMount<'_>,
    all_mounts: &[ProjectMount<'_>],
) -> Result<FileTree, TreeError> {
    if let Some(reason) = &mount.copy_obstacle {
        return Err(reason.clone());
    }

    // A copy would miss writes made through a mount of this path, an ancestor or a descendant.
    let path = mount.path.path.as_str();
    let overlaps = |other: &str| below(path, other).or(below(other, path)).is_some();
    let writer = all_mounts
        .iter()
        .find(|other| other.writes_real_path() && overlaps(&other.path.path))
        .map(|writer| writer.service.name.clone())
        .or_else(|| source.writing_service(stack, path));
    match writer {
        Some(name) => Err(TreeError::WrittenByService { name }),
        None if mount.is_dir.is_none() => Ok(empty_directory()),
        None => source.read_tree(stack, path),
    }
}

pub(super) fn empty_directory() -> FileTree {
    FileTree { entries: vec![FileEntry { mode: 0o755, ..FileEntry::default() }] }
}

impl<'a> ProjectMount<'a> {
    fn new(
        source: &impl ProjectSource,
        stack: &'a Stack,
        cluster: &Cluster<'_>,
        path: &'a ProjectPath,
    ) -> Option<Self> {
        let mut mount = Self {
            path,
            service: service_of(&stack.spec, path)?,
            mount: mount_of(&stack.spec, path)?,
            is_dir: source.is_dir(&path.path).ok(),
            copy_obstacle: None,
        };
        mount.copy_obstacle = mount.reason_not_to_copy(source, cluster);
        Some(mount)
    }

    fn writes_real_path(&self) -> bool {
        self.copy_obstacle.is_some() && !self.mount.read_only
    }

    /// Returns how the path was last delivered, if the project omits it and that suits this mount.
    fn inherited<'s>(&self, source: &'s impl ProjectSource) -> Option<&'s SourceMount> {
        let deployed = source.inherited(&self.path.path)?;
        let path = relative(&deployed.directory, &self.path.path);
        let is_same_mount =
            |old: &SourceMount| old.service == self.service.name && old.target == self.path.target;

        let suitable = deployed.mounts.iter().filter(|old| {
            let is_copy = old.host_path.is_empty() && old.volume.is_empty();
            let keeps_writes = !is_copy || is_same_mount(old);
            let is_writable = !old.host_path.is_empty() || (!old.read_only && keeps_writes);
            let is_compatible = self.mount.read_only || is_writable;
            old.path == path && is_compatible
        });
        // Prefer this mount's own delivery to that of another mount of the path.
        suitable.max_by_key(|old| is_same_mount(old))
    }

    /// Returns how the path was last delivered, if a copy of the stored project has not changed it.
    /// Such a copy lacks the files' owners and modes, and is not on the node that may mount them.
    fn unedited<'c>(
        &self,
        source: &impl ProjectSource,
        stack: &Stack,
        cluster: &Cluster<'c>,
    ) -> Option<&'c SourceMount> {
        let is_stored_project = source.overrides().is_some();
        if !is_stored_project {
            return None;
        }

        let old = cluster
            .previous
            .iter()
            .find(|old| old.service == self.service.name && old.target == self.path.target)?;

        let is_copy = old.host_path.is_empty();
        let is_suitable = old.volume.is_empty()
            && old.read_only == self.mount.read_only
            && !cluster.relocates
            && !(is_copy && self.path.live);
        if !is_suitable {
            return None;
        }

        let files = mounted::read(source, stack, &self.path.path)?;
        (mounted::digest(&files) == old.stored_digest).then_some(old)
    }

    /// Returns whether tasks mount the path on whichever node they run, instead of on the deploying
    /// node.
    fn is_on_each_node(&self) -> bool {
        let is_data_dir = !self.mount.read_only && self.is_dir != Some(false) && !self.path.live;
        let is_separate = self.mount.replicas() == VolumeReplicas::Separate;
        let is_per_node_data = is_data_dir && (self.mount.disposable || is_global(self.service));
        self.mount.shared_storage || is_separate || is_per_node_data
    }

    /// Returns why this mount needs the real path, regardless of other mounts.
    fn reason_not_to_copy(
        &self,
        source: &impl ProjectSource,
        cluster: &Cluster<'_>,
    ) -> Option<TreeError> {
        let Some(is_dir) = self.is_dir else {
            // Git cannot store an empty directory, which Compose would create in the checkout.
            let stays_empty = self.mount.read_only && source.git_sync().is_some();
            return (!stays_empty).then_some(TreeError::Missing);
        };
        if self.path.live {
            return Some(TreeError::Live);
        }

        let is_file = !is_dir;
        if self.mount.read_only || (is_file && self.mount.disposable) {
            return None;
        }
        // A file that several replicas mount is usually a configuration file without `:ro`.
        if is_file && self.has_independent_replicas() {
            return self.may_be_modified(source, cluster).then_some(TreeError::Modified);
        }
        Some(TreeError::Writable)
    }

    fn has_independent_replicas(&self) -> bool {
        let has_several = match mode_of(self.service) {
            Some(Mode::Replicated(mode)) => mode.replicas > 1,
            Some(Mode::ReplicatedJob(mode)) => mode.total_completions > 1,
            Some(Mode::Global(_) | Mode::GlobalJob(_)) => true,
            None => false,
        };
        has_several && self.mount.replicas() != VolumeReplicas::Shared
    }

    /// Returns whether the file has changed since a task first mounted it writable. A task's write
    /// looks the same as an edit on the host, so both count.
    fn may_be_modified(&self, source: &impl ProjectSource, cluster: &Cluster<'_>) -> bool {
        let service = &self.service.name;
        let target = &self.path.target;
        if cluster.writable_copy(service, target).is_some() {
            return false;
        }

        let is_modified = |volume: &ClusterVolume| {
            let is_here = cluster.is_project_node(&volume.node_id);
            if is_here && volume.name == self.path.path {
                let mounted_at = volume.meta.and_then(|meta| meta.created_at).unwrap_or_default();
                return source.is_modified_since(&self.path.path, system_time(&mounted_at));
            }
            // The service uses a file in another checkout, which cannot be examined.
            let mut users = volume.users.iter().filter(|user| !user.former);
            users.any(|user| user.service == *service && user.target == *target)
        };
        cluster.volumes.iter().any(is_modified)
    }
}
