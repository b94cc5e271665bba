//! Indexes and queries for volume records and for the copies that nodes report. They keep the cost
//! of placing a task independent of the number of nodes and volumes.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use shoal_proto::v1::{BackupPolicy, ObjectKind, VolumeCopy};
use shoal_proto::{NodeId, StackId, TaskId, VolumeId};

use super::{Key, Node, Object, Stack, Store, Task, Volume};

#[derive(Debug, Clone, Default)]
pub(super) struct VolumeIndex {
    by_name: OrdMap<String, OrdSet<VolumeId>>,
    by_node: OrdMap<NodeId, OrdSet<VolumeId>>,
    by_service: OrdMap<String, OrdSet<VolumeId>>,
    tasks: OrdMap<VolumeId, OrdSet<TaskId>>,
    /// Nodes by the volume names and host paths that they have reported.
    copies: OrdMap<String, OrdSet<NodeId>>,
    /// Nodes by the IDs that their hosts had before.
    successors: OrdMap<String, OrdSet<NodeId>>,
    /// Nodes that have not reported their volumes since the cluster was restored.
    outdated: OrdSet<NodeId>,
    /// Volumes with a running operation.
    busy: OrdSet<VolumeId>,
    /// Volumes whose current copy is on a replicated block device, or should be.
    mirrored: OrdSet<VolumeId>,
    /// Each `x-shoal-backup` by mount source, as a stack and a position among its volumes.
    policies: OrdMap<PathBuf, OrdSet<(StackId, usize)>>,
    /// Each `x-shoal-mirror` by volume name, as a size and the stack that declares it.
    mirror_sizes: OrdMap<String, OrdSet<(u64, StackId)>>,
}

/// The operation to apply to the index entries of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Edit {
    Add,
    Remove,
}

impl VolumeIndex {
    /// Replaces the entries for `old` with the entries for `new`.
    pub(super) fn update(&mut self, old: Option<&Object>, new: Option<&Object>) {
        if let Some(old) = old {
            self.set_entries(old, new, Edit::Remove);
        }
        if let Some(new) = new {
            self.set_entries(new, old, Edit::Add);
        }
    }

    /// Adds or removes an object's entries. `other` is its version before or after the change.
    fn set_entries(&mut self, object: &Object, other: Option<&Object>, edit: Edit) {
        match object {
            Object::Volume(volume) => self.set_volume_entries(volume, edit),
            Object::Stack(stack) => {
                let volumes = stack.spec.volumes.iter().enumerate();
                for (at, volume) in volumes.filter(|(_, volume)| volume.backup.is_some()) {
                    set(&mut self.policies, &PathBuf::from(&volume.name), (stack.id, at), edit);
                }
                for volume in stack.spec.volumes.iter().filter(|volume| volume.mirror_bytes > 0) {
                    set(
                        &mut self.mirror_sizes,
                        &volume.name,
                        (volume.mirror_bytes, stack.id),
                        edit,
                    );
                }
            }
            Object::Task(task) if task.holds_resources() => {
                task.volumes().for_each(|volume| set(&mut self.tasks, &volume, task.id, edit));
            }
            Object::Node(node) => self.set_node_entries(node, other, edit),
            _ => {}
        }
    }

    fn set_volume_entries(&mut self, volume: &Volume, edit: Edit) {
        set(&mut self.by_name, &volume.name, volume.id, edit);
        volume.nodes().for_each(|node| set(&mut self.by_node, &node, volume.id, edit));
        for user in &volume.users {
            set(&mut self.by_service, &user.service, volume.id, edit);
        }

        match edit == Edit::Add && volume.running_operation().is_some() {
            true => self.busy.insert(volume.id),
            false => self.busy.remove(&volume.id),
        };
        let is_mirrored = volume.mirror.is_some() || volume.mirror_bytes > 0;
        match edit == Edit::Add && is_mirrored {
            true => self.mirrored.insert(volume.id),
            false => self.mirrored.remove(&volume.id),
        };
    }

    fn set_node_entries(&mut self, node: &Node, other: Option<&Object>, edit: Edit) {
        // A copy that both versions of the node report keeps its entry.
        let is_in_both = |name: &str| match other {
            Some(Object::Node(other)) => other.description.volumes.contains_key(name),
            _ => false,
        };
        for name in node.description.volumes.keys().filter(|name| !is_in_both(name)) {
            set(&mut self.copies, name, node.id, edit);
        }

        for former in &node.spec.former_ids {
            set(&mut self.successors, former, node.id, edit);
        }
        match edit == Edit::Add && node.description.volumes_outdated {
            true => self.outdated.insert(node.id),
            false => self.outdated.remove(&node.id),
        };
    }
}

fn set<K: Ord + Clone, V: Ord + Clone>(
    index: &mut OrdMap<K, OrdSet<V>>,
    key: &K,
    value: V,
    edit: Edit,
) {
    if edit == Edit::Add {
        index.entry(key.clone()).or_default().insert(value);
    } else if let Some(values) = index.get_mut(key) {
        values.remove(&value);
        if values.is_empty() {
            index.remove(key);
        }
    }
}

impl Store {
    /// Returns the volume record with the given ID.
    #[must_use]
    pub fn volume(&self, id: VolumeId) -> Option<&Arc<Volume>> {
        self.tables.volumes.get(&id)
    }

    /// Returns the backup policies that stacks declare for a volume name or host path.
    pub(crate) fn backup_policies<'a>(
        &'a self,
        source: &str,
    ) -> impl Iterator<Item = (&'a Stack, &'a BackupPolicy)> + use<'a> {
        let found = self.volume_index.policies.get(&PathBuf::from(source));
        found.into_iter().flatten().filter_map(move |&(id, at)| {
            let stack = &**self.stack(id)?;
            Some((stack, stack.spec.volumes.get(at)?.backup.as_ref()?))
        })
    }

    /// Returns the `x-shoal-mirror` sizes that stacks declare for a mount source, smallest first.
    pub(crate) fn declared_mirrors<'a>(
        &'a self,
        source: &str,
    ) -> impl Iterator<Item = (u64, StackId)> + use<'a> {
        self.volume_index.mirror_sizes.get(source).into_iter().flatten().copied()
    }

    /// Returns the `mirror_bytes` of a new record for a mount source.
    pub(crate) fn declared_mirror_bytes(&self, source: &str) -> u64 {
        self.declared_mirrors(source).last().map_or(0, |(bytes, _)| bytes)
    }

    /// Returns all volume records in ID order.
    pub fn volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.tables.volumes.values()
    }

    /// Returns the record of the named volume that replicated services use.
    #[must_use]
    pub fn volume_by_name(&self, name: &str) -> Option<&Arc<Volume>> {
        match self.claims.name(ObjectKind::Volume, name)? {
            Key::Volume(id) => self.volume(id),
            _ => None,
        }
    }

    /// Returns the record whose current copy has the given name or path on `node`.
    #[must_use]
    pub fn volume_on(&self, name: &str, node: NodeId) -> Option<&Arc<Volume>> {
        let named = self.volume_by_name(name).filter(|volume| volume.node == Some(node));
        named.or_else(|| self.volume_by_name(&format!("{name}@{node}")))
    }

    /// Returns all records with the given name or path.
    pub fn volumes_named<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        self.resolve_volumes(self.volume_index.by_name.get(name))
    }

    /// Returns the records whose [`Volume::nodes`] include `node`.
    pub fn node_volumes(&self, node: NodeId) -> impl Iterator<Item = &Arc<Volume>> {
        self.resolve_volumes(self.volume_index.by_node.get(&node))
    }

    /// Returns the records that the service with the given name uses or has used.
    pub fn service_volumes<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = &'a Arc<Volume>> + use<'a> {
        self.resolve_volumes(self.volume_index.by_service.get(name))
    }

    /// Returns the records on which an operation is running.
    pub fn busy_volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.resolve_volumes(Some(&self.volume_index.busy))
    }

    /// Returns the records that have a mirror.
    pub fn mirrored_volumes(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.mirror_candidates().filter(|volume| volume.mirror.is_some())
    }

    /// Returns the records that have or ask for a mirror.
    pub(crate) fn mirror_candidates(&self) -> impl Iterator<Item = &Arc<Volume>> {
        self.resolve_volumes(Some(&self.volume_index.mirrored))
    }

    /// Returns whether a service runs on `node` although it is drained or paused, because a mirror of
    /// that service or of a co-located service has failed over to it.
    pub(crate) fn is_last_resort(&self, node: NodeId, service: &str) -> bool {
        self.node_volumes(node).any(|volume| {
            volume.node == Some(node)
                && volume.mirror.as_ref().is_some_and(|mirror| mirror.last_resort)
                && !self
                    .with_providers(volume.services().collect())
                    .is_disjoint(&self.with_providers(vec![service]))
        })
    }

    /// Returns the named services and, transitively, those whose namespaces or volumes they share.
    fn with_providers<'a>(&'a self, mut pending: Vec<&'a str>) -> BTreeSet<&'a str> {
        let mut all = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if all.insert(name)
                && let Some(service) = self.service_by_name(name)
            {
                pending.extend(service.spec.task().colocated_services());
            }
        }
        all
    }

    fn resolve_volumes<'a>(
        &'a self,
        ids: Option<&'a OrdSet<VolumeId>>,
    ) -> impl Iterator<Item = &'a Arc<Volume>> {
        ids.into_iter().flatten().filter_map(|id| self.volume(*id))
    }

    /// Returns the non-terminal tasks that have a claim on any copy of a volume or, if its record
    /// exists only for backups, the assigned tasks of its users.
    pub fn volume_tasks(&self, id: VolumeId) -> impl Iterator<Item = &Arc<Task>> {
        let backup_only = self.volume(id).filter(|volume| volume.storage.backup_only);
        let unclaimed = backup_only.into_iter().flat_map(move |volume| {
            let users = volume.services().filter_map(move |name| self.service_by_name(name));
            users.flat_map(move |service| self.service_tasks(service.id)).filter(move |task| {
                task.holds_resources()
                    && task.node.is_some()
                    && (volume.storage.shared || task.node == volume.node)
            })
        });
        self.resolve(self.volume_index.tasks.get(&id)).chain(unclaimed)
    }

    /// Returns the existing copies that nodes have reported under a name or path.
    pub fn copies<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<Node>, &'a VolumeCopy)> {
        let nodes = self.volume_index.copies.get(name).into_iter().flatten();
        let nodes = nodes.filter_map(|id| self.node(*id));
        nodes.filter_map(move |node| Some((node, node.copy(name)?)))
    }

    /// Returns the names with the given prefix under which nodes have reported copies.
    pub(crate) fn copy_names<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let following = self.volume_index.copies.range(prefix.to_owned()..);
        following.map(|(name, _)| name.as_str()).take_while(move |name| name.starts_with(prefix))
    }

    /// Returns the node of the host that has, or once had, the given node ID.
    #[must_use]
    pub fn host(&self, id: &str) -> Option<&Arc<Node>> {
        // During a drill, a node exists beside its successor.
        let successor = self.volume_index.successors.get(id).and_then(|all| all.get_min());
        self.node(successor.copied().or_else(|| id.parse().ok())?)
    }

    /// Returns a node that has not reported its volumes since the cluster was restored. An isolated
    /// cluster expects no reports.
    #[must_use]
    pub fn unreported_node(&self) -> Option<&Arc<Node>> {
        self.node(*self.volume_index.outdated.get_min()?).filter(|_| !self.is_isolated())
    }
}
