//! Decides what becomes of each device, and gives volumes to the devices that need them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use shoal_files::remove_tree;
use shoal_proto::v1::{ClusterVolume, VolumeMirror, VolumePhase, VolumeState, VolumeStep};
use shoal_proto::volume::copy_id::supersedes;

use super::{DEVICES_DIR, device_of, link, live_mirror, reserve};
use crate::volume::identity::Identity;
use crate::volume::staging::STAGING_PREFIX;
use crate::volume::{VolumeError, Volumes, entries, is_hidden, is_valid_name};

/// The state to which a device's supervisor brings it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Goal {
    /// Follow this record, which has a mirror, as its primary or its standby.
    Run(Box<ClusterVolume>),
    /// Stop the device and keep its files.
    Stop,
    /// Stop the device and mount its data for reading.
    Read,
    /// Stop the device and delete its files.
    Delete,
}

impl Volumes {
    /// Applies the roles of the node `node_id` to its volumes, and returns the goals by device ID.
    ///
    /// `steps` is `None` until a manager has sent assignments. Saved records may be incomplete, so
    /// devices without a role are left alone until then.
    pub(crate) fn settle_devices(
        &self,
        node_id: &str,
        steps: Option<&BTreeMap<String, VolumeStep>>,
    ) -> BTreeMap<String, Goal> {
        let mut goals = steps.map(|steps| staged(node_id, steps)).unwrap_or_default();
        let mut records: Vec<ClusterVolume> = Vec::new();
        records.extend(
            self.records.borrow().values().filter(|record| record.mirror.is_some()).cloned(),
        );

        for record in records {
            let Some(mirror) = record.mirror.as_ref().filter(|mirror| is_valid_name(&mirror.id))
            else {
                continue;
            };
            let is_standby =
                mirror.standby.as_ref().is_some_and(|standby| standby.node_id == node_id);
            if !is_standby && record.node_id != node_id {
                continue;
            }

            let _changing = self.changing();
            let is_deleted = (self.inventory.borrow().get(&record.name))
                .is_some_and(|copy| copy.removed && copy.copy_id == record.copy_id);
            let has_role = live_mirror(&record).is_some() && !is_deleted;
            self.record_role(&record, mirror, has_role, is_standby);
            if has_role {
                // A new device has no directory yet. The next call tries again.
                let _ = reserve::fill(&self.device_dir(&mirror.id));
                goals.insert(mirror.id.clone(), Goal::Run(Box::new(record.clone())));
            }
        }

        let mut without_role = entries(&self.dir.join(DEVICES_DIR)).unwrap_or_default();
        without_role.retain(|id| steps.is_some() && !goals.contains_key(id));
        for id in without_role {
            let goal = self.retire(&id).unwrap_or_else(|error| {
                tracing::warn!(mirror = id, %error, "cannot list the mirror as a stale volume");
                Goal::Stop
            });
            goals.insert(id, goal);
        }
        goals
    }

    /// Updates the volume's files on this node to match its role in `mirror`.
    fn record_role(
        &self,
        record: &ClusterVolume,
        mirror: &VolumeMirror,
        has_role: bool,
        is_standby: bool,
    ) {
        let settled = if !has_role {
            self.disown(&mirror.id).map_err(self.failed(&record.name))
        } else if mirror.restored || self.has_newer_copy(record, mirror) {
            // The record may be older than the data, so leave the files as they are.
            Ok(())
        } else if is_standby {
            self.become_standby(record, mirror).map_err(self.failed(&record.name))
        } else {
            self.become_primary(record, mirror)
        };
        // A full disk must not keep the device from following its record.
        if let Err(error) = settled {
            tracing::warn!(volume = record.name, %error, "cannot record the mirror's role");
        }
    }

    /// Returns whether the record is from an old cluster backup or from before a power loss.
    fn has_newer_copy(&self, record: &ClusterVolume, mirror: &VolumeMirror) -> bool {
        supersedes(&self.identity(&record.name).copy_id, &record.copy_id)
            || self
                .device_owner(&mirror.id)
                .is_some_and(|owner| supersedes(&owner.copy_id, &record.copy_id))
    }

    /// Records the device's owner, and deletes the volumes that refer to the device. A standby has
    /// none.
    fn become_standby(&self, record: &ClusterVolume, mirror: &VolumeMirror) -> io::Result<()> {
        // On a full disk, an outdated owner protects the data just as well.
        let recorded = self.set_owner(record, mirror);
        if self.has_owner(&mirror.id) {
            self.unlink_all(&mirror.id)?;
        }
        recorded
    }

    /// Makes the device the volume of `record`, and records its owner.
    fn become_primary(
        &self,
        record: &ClusterVolume,
        mirror: &VolumeMirror,
    ) -> Result<(), VolumeError> {
        let name = &record.name;
        let is_linked = self.device(name).as_ref() == Some(&mirror.id);
        // The first task gives a new device its volume, and an operation installs a staged device.
        let is_new = matches!(record.state(), VolumeState::New | VolumeState::Reset);
        let is_installed = || is_linked || self.has_owner(&mirror.id);
        if is_new || !is_installed() {
            return Ok(());
        }
        reserve::spend(&self.device_dir(&mirror.id), || self.take_name(record, mirror))?;
        self.set_owner(record, mirror).map_err(self.failed(name))
    }

    /// Makes a device the volume of `record`. Other data of that name becomes a stale volume.
    fn take_name(&self, record: &ClusterVolume, mirror: &VolumeMirror) -> Result<(), VolumeError> {
        let name = &record.name;
        if self.device(name).as_ref() != Some(&mirror.id) {
            self.unlink_all(&mirror.id).map_err(self.failed(name))?;
            self.set_aside(name)?;
            link(&self.dir(name), &mirror.id).map_err(self.failed(name))?;
        }
        let identity = Identity::new(name, &record.copy_id);
        if self.identity(name) != identity {
            self.set_identity(&identity)?;
        }
        Ok(())
    }

    /// Deletes the volumes that refer to a device, but not its data.
    fn unlink_all(&self, id: &str) -> io::Result<()> {
        for name in entries(&self.dir)? {
            if self.device(&name).as_deref() == Some(id) {
                let trash = self.unused_trash_dir();
                std::fs::rename(self.dir(&name), &trash)?;
                self.report(&name);
                remove_tree(&trash)?;
            }
        }
        Ok(())
    }

    /// Returns the goal of a device without a role. A former standby becomes a stale volume.
    fn retire(&self, id: &str) -> io::Result<Goal> {
        let _changing = self.changing();
        if self.volume_dirs()?.iter().any(|dir| device_of(dir).as_deref() == Some(id)) {
            return Ok(if self.devices.is_read(id) { Goal::Read } else { Goal::Stop });
        }
        if !self.has_owner(id) {
            return Ok(Goal::Delete);
        }

        let owner = self.device_owner(id).ok_or(ErrorKind::InvalidData)?;
        let name = match self.dir(&owner.name).exists() {
            true => self.stale_name(&owner.name),
            false => owner.name,
        };
        // With the identity first, a crash leaves no copy that looks current.
        let identity = Identity { stale: true, ..Identity::new(&name, &owner.copy_id) };
        self.set_identity(&identity).map_err(io::Error::other).inspect_err(|_| {
            // The next attempt would otherwise take another name.
            let _ = remove_tree(&self.dir(&name));
        })?;

        link(&self.dir(&name), id)?;
        self.report(&name);
        Ok(Goal::Stop)
    }

    /// Returns the directories of all volumes and staged copies.
    fn volume_dirs(&self) -> io::Result<Vec<PathBuf>> {
        let mut dirs = Vec::new();
        for entry in entries(&self.dir)? {
            let dir = self.dir(&entry);
            if entry.starts_with(STAGING_PREFIX) {
                dirs.extend(entries(&dir)?.iter().map(|name| dir.join(name)));
            } else if !is_hidden(&entry) {
                dirs.push(dir);
            }
        }
        Ok(dirs)
    }
}

/// Returns the goals of the devices on which the node `local_node` stages copies. Until the commit,
/// each runs like the device of a new volume.
fn staged(local_node: &str, steps: &BTreeMap<String, VolumeStep>) -> BTreeMap<String, Goal> {
    let operations = steps.values().filter_map(|step| step.operation.as_ref());
    let operations = operations.filter(|operation| {
        operation.target_node_id == local_node && operation.phase() < VolumePhase::Committed
    });
    let mirrors = operations.flat_map(|operation| operation.mirrors.values());
    let goal = |mirror: &VolumeMirror| {
        let node_id = local_node.to_owned();
        let id = mirror.id.clone();
        let mirror = Some(mirror.clone());
        (id, Goal::Run(Box::new(ClusterVolume { node_id, mirror, ..ClusterVolume::default() })))
    };
    mirrors.filter(|mirror| is_valid_name(&mirror.id)).map(goal).collect()
}
