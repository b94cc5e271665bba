//! Determines the nodes on which a task finds its data.

mod anonymous;
mod host_path;
mod migrated;
mod named;

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use shoal_proto::v1::{
    AnonymousMount, Mount, MountType, NodeState, Remedy, TaskSpec, VolumeReplicas, VolumeState,
};
use shoal_proto::{Advice, NodeId, VolumeId};

use super::anonymous::disposable_advice;
use super::unavailable::Unavailable;
use super::written_sources::{SlotSources, WrittenSources};
use super::{advice, copy_id, describe, device, mounts, node_names};
use crate::rules::placement::PlacementRules;
use crate::store::{Node, Service, Slot, Store, Task, Volume};

/// Maximum number of mounts of a task that is scheduled. The API accepts no more, but release 0.2
/// did. Each mount gets a record, which the volume loop compares with all other mounts.
pub(crate) const MAX_MOUNTS: usize = 1000;

/// The restriction that one mount places on a task's node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Requirement {
    /// Volume name or host path.
    pub(crate) name: String,
    /// The only nodes that have the data, or `None` if it does not exist yet.
    pub(crate) only: Option<BTreeSet<NodeId>>,
    /// Nodes on which the path holds another slot's data.
    excluded: BTreeSet<NodeId>,
    /// Whether the data has a record, or gets one when the task is assigned.
    pub(super) is_tracked: bool,
    pub(crate) record: Option<VolumeId>,
    /// Whether the volume should be created on a node that can mirror it.
    pub(crate) wants_mirror: bool,
    /// The owning slot, if replicas have separate data.
    pub(super) slot: Option<Slot>,
    pub(super) source: String,
    /// Mount target. Empty if the task only reads a directory above or below the path.
    pub(super) target: String,
    /// Whether the task gets the volume although its spec does not name it.
    pub(crate) is_implicit: bool,
    /// The entry of the anonymous volume whose data this volume takes over.
    pub(super) takes_over: Option<AnonymousMount>,
}

impl Requirement {
    pub(crate) fn allows(&self, node: NodeId) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&node)) && !self.excluded.contains(&node)
    }

    pub(crate) fn allows_any_node(&self) -> bool {
        self.only.is_none() && self.excluded.is_empty()
    }

    /// Describes where the data is, for a task that cannot run there.
    pub(crate) fn location(&self, store: &Store) -> Option<String> {
        let only = self.only.as_ref()?;
        let data = describe(&self.name);
        let nodes = node_names(store, only.iter().copied());
        let others = store.copies(&self.name).map(|(node, _)| node.id);
        Some(match node_names(store, others.filter(|node| !only.contains(node))).as_str() {
            "" => format!("{data} is on {nodes}"),
            others => format!("{data} is on {nodes} (a different copy is on {others})"),
        })
    }

    /// Describes how to run the task on another node.
    pub(crate) fn remedy(&self, store: &Store) -> Option<Advice> {
        let node = store.node(*self.only.as_ref()?.first()?)?;
        let record = store.volume(self.record?).filter(|record| !record.is_unwritten())?;
        let name = &self.name;
        if node.is_shutting_down() {
            return Some("the host was shut down, and the task returns with it".into());
        }
        Some(match node.status.state() {
            NodeState::Ready if record.storage.backup_only => return None,
            NodeState::Ready if record.is_path() => {
                format!("to run elsewhere, copy it and run \"ctl volume adopt {name} --node NODE\"")
                    .into()
            }
            NodeState::Ready => {
                let hint = disposable_advice(record, '"').map(|hint| format!(", or {hint}"));
                let hint = hint.unwrap_or_default();
                shoal_proto::advice!(
                    "to run elsewhere, run \"{relocate}\"{hint}",
                    relocate = Remedy::move_volume(name)
                )
            }
            _ => format!("bring the node back, or {}", advice::choices(store, record, '"')).into(),
        })
    }
}

/// A slot whose requirements are being determined.
pub(crate) struct Request<'a> {
    pub(crate) store: &'a Store,
    pub(crate) service: &'a Service,
    pub(crate) spec: &'a TaskSpec,
    pub(crate) slot: Slot,
    /// The node of a global service's task.
    pub(crate) pinned_node: Option<NodeId>,
}

/// Returns the requirements of a task's mounts, or the reason why the task must wait.
pub(crate) fn for_task(store: &Store, task: &Task) -> Result<Vec<Requirement>, Unavailable> {
    for_task_cached(store, task, &mut WrittenSources::default())
}

/// Like [`for_task`], with a cache that several tasks share.
pub(crate) fn for_task_cached(
    store: &Store,
    task: &Task,
    sources: &mut WrittenSources,
) -> Result<Vec<Requirement>, Unavailable> {
    let Some(service) = store.service(task.service) else { return Ok(Vec::new()) };
    let stack = service.stack.and_then(|id| store.stack(id));
    if let Some(preview) = stack.filter(|stack| stack.awaited_original().is_some()) {
        let origin = preview.spec.clone_origin.clone().unwrap_or_default();
        let error = origin.preview.unwrap_or_default().copy_error;
        return Err(Unavailable::Uncopied { original: origin.stack, error });
    }
    let request = Request {
        store,
        service,
        spec: &task.spec,
        slot: task.slot,
        pinned_node: task.pinned_node,
    };

    let written = LazyCell::new(|| sources.get(store, service, task.slot));
    let mut all = request.requirements(&written)?;
    anonymous::add(&request, task, &mut all)?;
    all.extend(migrated::requirements(store, service, task));
    Ok(all)
}

impl Request<'_> {
    /// Returns the requirements of the slot's mounts. `written` collects the paths that the stack
    /// writes to on first use.
    pub(crate) fn requirements(
        &self,
        written: &impl Deref<Target = SlotSources>,
    ) -> Result<Vec<Requirement>, Unavailable> {
        let count = self.spec.container().mounts.len();
        if count > MAX_MOUNTS {
            return Err(Unavailable::TooManyMounts { count, limit: MAX_MOUNTS });
        }

        let mut all = Vec::new();
        for mount in mounts::of_task(self.spec).filter(|mount| !mount.source.is_empty()) {
            let Some(mut requirement) = self.unrestricted(mount) else { continue };
            if let Some(operation) = self.backup_record(mount).and_then(|record| record.held_by()) {
                return Err(Unavailable::Held { name: requirement.name, kind: operation.kind() });
            }

            match mount.r#type() {
                MountType::Volume => self.restrict_volume(mount, &mut requirement)?,
                MountType::Bind => self.restrict_path(mount, written, &mut requirement)?,
                MountType::Tmpfs | MountType::Image => {}
            }
            self.check_filled(&requirement)?;
            if requirement.is_tracked || !requirement.allows_any_node() {
                all.push(requirement);
            }
        }
        Ok(all)
    }

    /// Checks that the volume is not a clone's volume whose data failed to arrive.
    fn check_filled(&self, requirement: &Requirement) -> Result<(), Unavailable> {
        let record = requirement.record.and_then(|id| self.store.volume(id));
        if let Some(record) = record
            && record.state == VolumeState::New
            && record.operation.is_some()
            && let Some(stack) = self.service.stack.and_then(|id| self.store.stack(id))
            && stack.spec.clone_origin.iter().any(|origin| origin.volumes.contains(&record.name))
        {
            // The leader repeats the copy for a preview.
            let origin = stack.spec.clone_origin.as_ref();
            if let Some(origin) = origin.filter(|origin| origin.preview.is_some()) {
                let error = record.operation.iter().map(|failed| failed.error.clone()).collect();
                return Err(Unavailable::Uncopied { original: origin.stack.clone(), error });
            }
            return Err(Unavailable::Unfilled {
                name: record.name.clone(),
                stack: stack.spec.name.clone(),
            });
        }
        Ok(())
    }

    /// Returns the record of a mount's data if it exists only for backups.
    fn backup_record(&self, mount: &Mount) -> Option<&Arc<Volume>> {
        let name = mounts::source(self.service, mount, self.slot)?;
        if let Some(local) = self.pinned_node.and_then(|node| self.store.volume_on(&name, node)) {
            return local.storage.backup_only.then_some(local);
        }
        self.store.volumes_named(&name).find(|record| {
            let is_user = || record.services().any(|user| user == self.service.spec.name);
            record.storage.backup_only && !record.per_node && (record.storage.shared || is_user())
        })
    }

    /// Returns the mount's requirement before any node is ruled out.
    fn unrestricted(&self, mount: &Mount) -> Option<Requirement> {
        let is_tracked = mount.is_node_local();
        let is_separate = is_tracked
            && mounts::replicas(self.store, self.service, mount) == VolumeReplicas::Separate;
        Some(Requirement {
            name: mounts::source(self.service, mount, self.slot)?,
            is_tracked,
            wants_mirror: self.store.declared_mirror_bytes(&mount.source) > 0,
            slot: is_separate.then_some(self.slot),
            source: mount.source.clone(),
            target: mount.target.clone(),
            ..Requirement::default()
        })
    }

    /// Returns the nodes among `nodes` that meet the placement constraints.
    fn eligible(&self, nodes: impl IntoIterator<Item = NodeId>) -> BTreeSet<NodeId> {
        // The image must not decide between copies: an update would then switch to other data.
        let rules = PlacementRules::ignoring_image(self.service, self.spec);
        let nodes = nodes.into_iter().filter_map(|id| self.store.node(id));
        nodes.filter(|node| rules.violation(node).is_none()).map(|node| node.id).collect()
    }

    /// Checks that no node can have data under `name` that the managers do not know about.
    fn check_all_reported(&self, name: &str) -> Result<(), Unavailable> {
        self.store.unreported_node().map_or(Ok(()), |node| {
            Err(Unavailable::Unreported { name: name.to_owned(), node: node.shell_safe_name() })
        })
    }
}

/// Returns whether a record's node is fixed: it has the data, or a task is about to create it there.
fn is_bound(store: &Store, volume: &Volume) -> bool {
    let is_creating =
        |task: &Arc<Task>| task.is_live() && !store.is_lost(task) && task.node == volume.node;
    // After a restore, a new record can describe a host directory that tasks have already used.
    let copy = volume.node.and_then(|node| store.node(node)?.copy(&volume.name));
    let is_used_path = volume.is_path()
        && volume.state == VolumeState::New
        && copy.is_some_and(|copy| !copy.stale);
    !volume.is_unwritten() || is_used_path || store.volume_tasks(volume.id).any(is_creating)
}

/// Returns whether no record other than `volume` accounts for the data of its name on `node`.
pub(super) fn is_unclaimed(store: &Store, volume: &Volume, node: NodeId) -> bool {
    store.node_volumes(node).all(|other| other.id == volume.id || other.name != volume.name)
}

/// Returns a node with a copy that was created after the record was written to a cluster backup.
pub(crate) fn newer_copy<'a>(store: &'a Store, volume: &'a Volume) -> Option<&'a Arc<Node>> {
    if volume.per_node {
        return None;
    }
    let newer = store.copies(&volume.name).filter(|(node, copy)| {
        // An unwritten record may have been dropped and created again under another ID.
        let is_related = copy_id::volume(&copy.copy_id) == Some(volume.id)
            || (volume.is_unwritten() && is_unclaimed(store, volume, node.id));
        is_related
            && copy_id::generation(&copy.copy_id) > copy_id::generation(&volume.copy_id)
            && !volume.lists_as_stale(node.id, &copy.copy_id)
    });
    newer.max_by_key(|(_, copy)| copy_id::generation(&copy.copy_id)).map(|(node, _)| node)
}

/// Makes `requirement` follow a record, and restricts it to the record's node if that is fixed.
fn require_record(
    store: &Store,
    volume: &Volume,
    requirement: &mut Requirement,
) -> Result<(), Unavailable> {
    requirement.record = Some(volume.id);
    let name = volume.name.clone();
    let node = volume.node_name.clone();

    if let Some(operation) = volume.held_by() {
        return Err(Unavailable::Held { name, kind: operation.kind() });
    }
    if volume.backup.unrestored {
        return Err(Unavailable::unrestored(store, volume));
    }
    if let Some(reason) = device::wait_reason(store, volume) {
        return Err(Unavailable::Mirror { name, reason });
    }
    if let Some(newer) = newer_copy(store, volume) {
        return Err(Unavailable::Superseded { name, node: newer.shell_safe_name() });
    }

    if !is_bound(store, volume) {
        return Ok(());
    }
    let choices = || advice::choices(store, volume, '"');
    let Some(host) = volume.node.and_then(|id| store.node(id)) else {
        return Err(Unavailable::NodeRemoved { name, node, choices: choices() });
    };

    requirement.only = Some(BTreeSet::from([host.id]));
    // In the suggested commands, the plain name may select a replicated service's volume.
    let name = if volume.per_node { format!("{name}@{}", host.shell_safe_name()) } else { name };
    match (volume.state, host.copy(&volume.name)) {
        (VolumeState::Removed, _) => Err(Unavailable::Deleted { name, node, choices: choices() }),
        // Host paths change without the agent's knowledge, so it checks them at each start.
        _ if volume.is_path() || host.status.state() != NodeState::Ready => Ok(()),
        (VolumeState::Ready | VolumeState::Adopting, None) => {
            Err(Unavailable::Missing { name, node, choices: choices() })
        }
        (VolumeState::Ready, Some(copy)) if copy.stale || copy.copy_id != volume.copy_id => {
            Err(Unavailable::Stale { name, node })
        }
        _ => Ok(()),
    }
}
