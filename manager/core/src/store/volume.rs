//! The record of a local volume or a writable host path. See [`crate::volume`].

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{
    self, StaleCopy, VolumeOperation, VolumeOperationKind, VolumePhase, VolumeReplicas,
    VolumeState, VolumeUser,
};
use shoal_proto::volume::{anonymous_creator, copy_id, describe};
use shoal_proto::{NodeId, VolumeId};

use super::convert::ConvertError;
use super::object::{Meta, Node, Slot};
use crate::clock_random::Context;

/// Number of former users that a record remembers.
const MAX_FORMER_USERS: usize = 32;
/// Number of earlier operations whose results a record keeps, besides its last outcome.
const MAX_EARLIER_OPERATIONS: usize = 3;
/// Number of replaced copies that a record describes.
const MAX_REPLACEMENTS: usize = 8;
/// How long the record of a volume that was never filled is kept, so that clients can read the error.
const RESULT_RETENTION: Duration = Duration::from_secs(30);

/// Records which copy of a volume or host path is current. It references no other object, so it
/// outlives its services and its node.
#[derive(Debug, Clone, PartialEq)]
pub struct Volume {
    /// The record's ID.
    pub id: VolumeId,
    /// Version and timestamps.
    pub meta: Meta,
    /// Name of the volume on its node, or an absolute host path.
    pub name: String,
    /// Mount source in the service spec. Differs from `name` for templates and per-slot volumes.
    pub source: String,
    /// The owning slot, if replicas have separate volumes.
    pub slot: Option<Slot>,
    /// Whether only global services use the volume. Each node then has a record of this name.
    pub per_node: bool,
    /// Identity of the current copy. See [`copy_id`].
    pub copy_id: String,
    /// Node of the current copy, which may have been removed. `None` until a task is scheduled.
    pub node: Option<NodeId>,
    /// Last known name of `node`.
    pub node_name: String,
    /// State of the current copy.
    pub state: VolumeState,
    /// Services that use or have used the volume.
    pub users: Vec<VolumeUser>,
    /// How several replicas use the volume, unless their mount specifies it.
    pub replicas: VolumeReplicas,
    /// Superseded copies that are still on their nodes.
    pub stale_copies: Vec<StaleCopy>,
    /// Describes data outside the agent's data directory.
    pub storage: v1::VolumeStorage,
    /// Results of the volume's backups.
    pub backup: v1::BackupStatus,
    /// The running or most recent operation. See [`crate::volume_operation`].
    pub operation: Option<VolumeOperation>,
    /// The last few operations before `operation`, newest first and without their parameters.
    pub earlier_operations: Vec<VolumeOperation>,
    /// Size that `x-shoal-mirror` asks for, or 0 if the volume is not to be mirrored.
    pub mirror_bytes: u64,
    /// Set if the current copy is on a replicated block device. See [`crate::mirror`].
    pub mirror: Option<v1::VolumeMirror>,
    /// The slots that get the volume without naming it. See [`crate::volume::anonymous`].
    pub anonymous_mounts: Vec<v1::AnonymousMount>,
    /// Whether the node has reported that nothing was written to the current copy.
    pub empty: bool,
    /// The last few copies that an operation has replaced, oldest first.
    pub replacements: Vec<v1::CopyReplacement>,
}

impl Volume {
    /// How long after its start a failed operation is reported, unless another attempt succeeds.
    pub(crate) const FAILURE_PERIOD: Duration = Duration::from_secs(24 * 3600);

    /// Creates the record of a new volume that has no node yet.
    pub fn new(name: &str, context: &mut Context<'_>) -> Self {
        let volume = Self::with_id(VolumeId::from_random(context.bits()), name);
        Self { copy_id: volume.copy_id_after(0, context), ..volume }
    }

    /// Creates a record whose identity the caller must set.
    pub(crate) fn with_id(id: VolumeId, name: &str) -> Self {
        Self {
            id,
            meta: Meta::default(),
            name: name.to_owned(),
            source: name.to_owned(),
            slot: None,
            per_node: false,
            copy_id: String::new(),
            node: None,
            node_name: String::new(),
            state: VolumeState::New,
            users: Vec::new(),
            replicas: VolumeReplicas::Unspecified,
            stale_copies: Vec::new(),
            storage: v1::VolumeStorage::default(),
            backup: v1::BackupStatus::default(),
            operation: None,
            earlier_operations: Vec::new(),
            mirror_bytes: 0,
            mirror: None,
            anonymous_mounts: Vec::new(),
            empty: false,
            replacements: Vec::new(),
        }
    }

    /// Returns whether this is a host path rather than a named volume.
    #[must_use]
    pub fn is_path(&self) -> bool {
        self.name.starts_with('/')
    }

    /// Returns whether the volume's name was generated for a task.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        anonymous_creator(&self.name).is_some()
    }

    /// Returns the name under which the data is backed up. It has no slash.
    #[must_use]
    pub fn backup_name(&self) -> String {
        match self.storage.repository_name.as_str() {
            "" => shoal_proto::volume::file_name(&self.name),
            name => name.to_owned(),
        }
    }

    /// Returns whether the data is outside the node's data directory, where other hosts may see it.
    pub(crate) fn may_be_shared(&self) -> bool {
        self.is_path() || self.storage.shared || !self.storage.options.is_empty()
    }

    /// Returns whether the record exists only for the images that have written to shared storage.
    pub(crate) fn only_remembers_images(&self) -> bool {
        self.storage.backup_only
            && self.storage.shared
            && self.services().next().is_none()
            && self.operation.is_none()
            && self.backup.succeeded_at.is_none()
    }

    /// Returns a record without data or users that takes the place of this one.
    pub(crate) fn emptied(&self) -> Self {
        let (meta, copy_id) = (self.meta.clone(), self.copy_id.clone());
        Self { meta, copy_id, ..Self::with_id(self.id, &self.name) }
    }

    /// Returns whether `snapshot` has the data of this record, not of another with the same name.
    #[must_use]
    pub fn is_source_of(&self, snapshot: &v1::VolumeSnapshot) -> bool {
        snapshot.history.starts_with(&self.id.to_string())
            || snapshot.is_untagged(&self.backup.snapshot_id)
    }

    /// Returns whether no container can have written to the current copy.
    #[must_use]
    pub fn is_unwritten(&self) -> bool {
        matches!(self.state, VolumeState::New | VolumeState::Reset)
    }

    /// Returns whether the current copy may have written data. It does until its node reports
    /// otherwise.
    #[must_use]
    pub fn holds_data(&self) -> bool {
        !self.is_unwritten() && !self.empty
    }

    /// Returns the names of the services that mount the volume, even if they have no tasks.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        self.users.iter().filter(|user| !user.former).map(|user| user.service.as_str())
    }

    /// Returns the nodes that are sent this record.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let stale = self.stale_copies.iter().filter_map(|stale| stale.node_id.parse().ok());
        let target =
            self.running_operation().and_then(|operation| operation.target_node_id.parse().ok());
        self.node.into_iter().chain(self.standby()).chain(stale).chain(target)
    }

    /// Returns the node of the mirror's second copy, which may have been removed.
    #[must_use]
    pub fn standby(&self) -> Option<NodeId> {
        self.mirror.as_ref()?.standby.as_ref()?.node_id.parse().ok()
    }

    /// Returns whether `node` has the current copy or is its standby.
    pub(crate) fn has_role_on(&self, node: NodeId) -> bool {
        [self.node, self.standby()].contains(&Some(node))
    }

    /// Returns an identity for a copy on `node`. It is newer than the current copy and than the
    /// data that the node has under this name.
    pub fn next_copy_id(&self, node: &Node, context: &mut Context<'_>) -> String {
        let existing = node.description.volumes.get(&self.name);
        self.copy_id_after(existing.map_or(0, |copy| copy_id::generation(&copy.copy_id)), context)
    }

    /// Returns a new identity that is newer than `generation` and than the current copy.
    fn copy_id_after(&self, generation: u64, context: &mut Context<'_>) -> String {
        // The clock orders this copy after copies that a restored cluster does not know about.
        let now = context.now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let next = generation.max(copy_id::generation(&self.copy_id)).saturating_add(1);
        copy_id::format(self.id, next.max(u64::try_from(now).unwrap_or(0)), context.bits())
    }

    /// Makes a copy on `node` current. The previous copy becomes stale.
    pub fn relocate(&mut self, node: &Node, copy_id: String, state: VolumeState) {
        self.retire_copy();
        // The new copy takes the place of any other copy on its node.
        self.stale_copies.retain(|stale| stale.node_id != node.id.to_string());
        (self.node, self.copy_id, self.state) = (Some(node.id), copy_id, state);
        self.node_name.clone_from(&node.spec.name);
    }

    /// Records that `operation` is about to replace the current copy, if any, with a copy on `node`.
    pub(crate) fn record_replacement(
        &mut self,
        operation: VolumeOperationKind,
        node: &Node,
        context: &Context<'_>,
    ) {
        if self.node.is_none() {
            return;
        }
        if self.replacements.len() >= MAX_REPLACEMENTS {
            self.replacements.remove(0);
        }
        self.replacements.push(v1::CopyReplacement {
            copy_id: self.copy_id.clone(),
            replaced_at: Some(context.stamp()),
            operation: operation.into(),
            node_name: node.spec.name.clone(),
        });
    }

    /// Leaves the volume without a node. The previous copy becomes stale.
    pub(crate) fn detach(&mut self, state: VolumeState, context: &mut Context<'_>) {
        self.retire_copy();
        (self.copy_id, self.state) = (self.copy_id_after(0, context), state);
    }

    /// Returns the history to which snapshots of the current copy belong: the identity of the copy
    /// with which the data began.
    #[must_use]
    pub fn history(&self) -> &str {
        if self.backup.history.is_empty() { &self.copy_id } else { &self.backup.history }
    }

    /// Unsets the volume's node, and lists the current copy and its standby as stale.
    fn retire_copy(&mut self) {
        self.backup.history = String::new();
        self.backup.restored = false;
        self.backup.unrestored = false;
        self.empty = false;
        let node_name = std::mem::take(&mut self.node_name);
        let has_copy = self.state != VolumeState::Removed && !self.storage.backup_only;
        if let Some(node) = self.node.take().filter(|_| has_copy) {
            let (node_id, copy_id) = (node.to_string(), self.copy_id.clone());
            self.stale_copies.push(StaleCopy { node_id, node_name, copy_id, superseded_at: None });
        }
        self.retire_mirror();
    }

    /// Gives up the volume's device. The standby's copy becomes stale.
    pub(crate) fn retire_mirror(&mut self) {
        if let Some(standby) = self.mirror.take().and_then(|mirror| mirror.standby) {
            let v1::MirrorStandby { node_id, node_name, .. } = standby;
            let copy_id = self.copy_id.clone();
            self.stale_copies.retain(|stale| stale.node_id != node_id);
            self.stale_copies.push(StaleCopy { node_id, node_name, copy_id, superseded_at: None });
        }
    }

    /// Lists the copy on `node` as stale.
    pub(crate) fn add_stale(&mut self, node: &Node, copy_id: &str) {
        if !self.lists_as_stale(node.id, copy_id) {
            let (node_id, node_name) = (node.id.to_string(), node.spec.name.clone());
            self.stale_copies.retain(|stale| stale.node_id != node_id);
            self.stale_copies.push(StaleCopy {
                node_id,
                node_name,
                copy_id: copy_id.to_owned(),
                superseded_at: None,
            });
        }
    }

    pub(crate) fn lists_as_stale(&self, node: NodeId, copy_id: &str) -> bool {
        let mut stale = self.stale_copies.iter();
        stale.any(|stale| stale.copy_id == copy_id && stale.node_id.parse() == Ok(node))
    }

    pub(crate) fn user(&self, service: &str) -> Option<&VolumeUser> {
        self.users.iter().find(|user| user.service == service)
    }

    /// Records that `service` mounts the volume at `target`.
    pub(crate) fn add_user(&mut self, service: &str, slot: Option<Slot>, target: &str) {
        if self.user(service).is_none() {
            let former = self.users.iter().filter(|user| user.former).count();
            if let Some(oldest) = self.users.iter().position(|user| user.former)
                && former >= MAX_FORMER_USERS
            {
                self.users.remove(oldest);
            }
            self.users.push(VolumeUser { service: service.to_owned(), ..VolumeUser::default() });
        }

        for user in self.users.iter_mut().filter(|user| user.service == service) {
            user.former = false;
            target.clone_into(&mut user.target);
            if let Some(Slot(slot)) = slot
                && let Err(index) = user.slots.binary_search(&slot)
            {
                user.slots.insert(index, slot);
            }
        }
    }

    /// Returns the name that no other record may have, which also selects the record in commands.
    pub(crate) fn unique_name(&self) -> String {
        if !self.per_node && !self.is_path() {
            return self.name.clone();
        }
        match self.node {
            Some(node) => format!("{}@{node}", self.name),
            None => self.id.to_string(),
        }
    }

    /// Returns the operation that is in progress on the volume, if any.
    #[must_use]
    pub fn running_operation(&self) -> Option<&VolumeOperation> {
        self.operation.as_ref().filter(|operation| operation.is_running())
    }

    /// Returns the operations that the record knows, newest first.
    pub fn operations(&self) -> impl Iterator<Item = &VolumeOperation> {
        self.operation.iter().chain(&self.earlier_operations)
    }

    /// Returns the running or ended operation with this ID, if the record still knows it.
    #[must_use]
    pub fn operation_by_id(&self, id: &str) -> Option<&VolumeOperation> {
        self.operations().find(|operation| operation.id == id)
    }

    /// Keeps the result of an operation that has ended, for the clients and loops that await it.
    pub(crate) fn keep_result(&mut self, mut ended: VolumeOperation) {
        ended.backup = None;
        ended.jobs.clear();
        ended.originals.clear();
        ended.mirrors.clear();

        self.earlier_operations.insert(0, ended);
        let outcome = self.earlier_operations.iter().position(is_outcome);
        if let Some(index) = outcome.filter(|index| *index >= MAX_EARLIER_OPERATIONS) {
            self.earlier_operations.swap(MAX_EARLIER_OPERATIONS, index);
            self.earlier_operations.truncate(MAX_EARLIER_OPERATIONS + 1);
        } else {
            self.earlier_operations.truncate(MAX_EARLIER_OPERATIONS);
        }
    }

    /// Returns the failed operation that no later one has made up for. Backups and canceled
    /// operations neither count as failures nor hide one.
    pub(crate) fn last_failure(&self) -> Option<&VolumeOperation> {
        let outcome = self.operations().find(|operation| is_outcome(operation))?;
        (outcome.phase() == VolumePhase::Failed).then_some(outcome)
    }

    /// Returns the operation that keeps tasks off the volume, if any. A volume without data is held
    /// from the start, so that no task initializes it while it is being filled.
    #[must_use]
    pub fn held_by(&self) -> Option<&VolumeOperation> {
        self.running_operation()
            .filter(|operation| operation.holds_volume() || self.state != VolumeState::Ready)
    }

    /// Returns whether an operation may keep the new tasks of the volume's users unscheduled. The
    /// users of a volume on a drained node wait during all phases of its move.
    pub(crate) fn delays_new_tasks(&self) -> bool {
        use VolumeOperationKind::{Move, Switch};
        let kind = self.running_operation().map(VolumeOperation::kind);
        matches!(kind, Some(Move | Switch)) || self.held_by().is_some()
    }

    /// Converts the record for a client, which must not see the shared secret of its mirror.
    #[must_use]
    pub fn without_secret(&self) -> v1::ClusterVolume {
        let mut shown = v1::ClusterVolume::from(self);
        shown.earlier_operations.clear();
        for standby in shown.mirror.iter_mut().flat_map(|mirror| &mut mirror.standby) {
            standby.secret.clear();
        }
        shown
    }

    /// Returns the time until which an otherwise unused record must not be deleted.
    pub(crate) fn result_kept_until(&self, now: SystemTime) -> Option<SystemTime> {
        let has_failed = self.operation.as_ref()?.phase() == VolumePhase::Failed;
        let mut until = system_time(&self.meta.updated_at) + RESULT_RETENTION;

        // The alert for a failed import or restore into a new name has no other record.
        if let Some(failure) = self.last_failure()
            && matches!(failure.kind(), VolumeOperationKind::Import | VolumeOperationKind::Restore)
            && failure.batch.is_empty()
            && self.users.is_empty()
        {
            until = until
                .max(system_time(&failure.started_at.unwrap_or_default()) + Self::FAILURE_PERIOD);
        }
        (has_failed && self.is_unwritten() && until > now).then_some(until)
    }
}

/// Returns whether an operation other than a backup has succeeded or failed by itself.
fn is_outcome(operation: &VolumeOperation) -> bool {
    !operation.is_running() && !operation.is_backup() && operation.cancellation.is_empty()
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe(&self.name))
    }
}

impl From<&Volume> for v1::ClusterVolume {
    fn from(volume: &Volume) -> Self {
        Self {
            id: volume.id.to_string(),
            meta: Some((&volume.meta).into()),
            name: volume.name.clone(),
            source: volume.source.clone(),
            slot: volume.slot.map_or(0, |slot| slot.0),
            per_node: volume.per_node,
            copy_id: volume.copy_id.clone(),
            node_id: volume.node.map(|node| node.to_string()).unwrap_or_default(),
            node_name: volume.node_name.clone(),
            state: volume.state.into(),
            users: volume.users.clone(),
            replicas: volume.replicas.into(),
            stale_copies: volume.stale_copies.clone(),
            storage: Some(volume.storage.clone())
                .filter(|own| *own != v1::VolumeStorage::default()),
            backup: Some(volume.backup.clone()),
            operation: volume.operation.clone(),
            earlier_operations: volume.earlier_operations.clone(),
            mirror_bytes: volume.mirror_bytes,
            mirror: volume.mirror.clone(),
            mirror_status: None,
            health: None,
            anonymous_mounts: volume.anonymous_mounts.clone(),
            empty: volume.empty,
            replacements: volume.replacements.clone(),
        }
    }
}

impl TryFrom<v1::ClusterVolume> for Volume {
    type Error = ConvertError;

    fn try_from(volume: v1::ClusterVolume) -> Result<Self, ConvertError> {
        Ok(Self {
            id: volume.id.parse()?,
            state: volume.state(),
            replicas: volume.replicas(),
            node: (!volume.node_id.is_empty()).then(|| volume.node_id.parse()).transpose()?,
            meta: volume.meta.into(),
            name: volume.name,
            source: volume.source,
            slot: (volume.slot > 0).then_some(Slot(volume.slot)),
            per_node: volume.per_node,
            copy_id: volume.copy_id,
            node_name: volume.node_name,
            users: volume.users,
            stale_copies: volume.stale_copies,
            storage: volume.storage.unwrap_or_default(),
            backup: volume.backup.unwrap_or_default(),
            operation: volume.operation,
            earlier_operations: volume.earlier_operations,
            mirror_bytes: volume.mirror_bytes,
            mirror: volume.mirror,
            anonymous_mounts: volume.anonymous_mounts,
            empty: volume.empty,
            replacements: volume.replacements,
        })
    }
}

#[cfg(test)]
mod tests {
    use VolumeOperationKind::{Backup, Import};
    use VolumePhase::{Failed, Succeeded};

    use super::*;

    fn ended(kind: VolumeOperationKind, phase: VolumePhase, cancellation: &str) -> VolumeOperation {
        VolumeOperation {
            kind: kind.into(),
            phase: phase.into(),
            cancellation: cancellation.to_owned(),
            started_at: Some(UNIX_EPOCH.into()),
            ..VolumeOperation::default()
        }
    }

    #[test]
    fn failure_lasts_until_a_success_that_is_not_a_backup() {
        for (later, is_reported) in [
            (ended(Backup, Succeeded, ""), true),
            (ended(Backup, Failed, ""), true),
            (ended(Import, Failed, "canceled by ann"), true),
            (ended(Import, Succeeded, ""), false),
        ] {
            let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
            volume.operation = Some(ended(Import, Failed, ""));
            for _ in 0..10 {
                let previous = volume.operation.replace(later.clone()).unwrap();
                volume.keep_result(previous);
                assert_eq!(volume.last_failure().is_some(), is_reported, "{later:?}");
            }
            assert!(volume.earlier_operations.len() <= MAX_EARLIER_OPERATIONS + 1);
        }
    }

    #[test]
    fn record_of_a_failed_import_into_a_new_name_lasts_as_long_as_its_alert() {
        let alert_end = UNIX_EPOCH + Volume::FAILURE_PERIOD;
        for (cancellation, expected) in [("", Some(alert_end)), ("canceled by ann", None)] {
            let mut volume = Volume::with_id(VolumeId::from_bits(1), "data");
            volume.operation = Some(ended(Import, Failed, cancellation));
            assert_eq!(volume.result_kept_until(UNIX_EPOCH + 2 * RESULT_RETENTION), expected);
            assert_eq!(volume.result_kept_until(alert_end), None);
        }
    }
}
