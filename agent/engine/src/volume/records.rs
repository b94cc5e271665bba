//! Applies the managers' volume records to the copies on this node, and verifies a copy before a
//! task mounts it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_proto::v1::{ClusterVolume, VolumeState};
use shoal_proto::volume::node_copy::{self, Action};
use shoal_proto::volume::{copy_id, describe};
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

use super::identity::{Identity, is_path};
use super::location::mount_point_of;
use super::{VolumeError, Volumes, is_valid_name};

/// How long a removal waits for the managers to record it.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Volume records by ID.
pub(super) type Records = BTreeMap<String, ClusterVolume>;

/// The reason why the data on this node is not the copy that the managers expect.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error(
        "{data} is missing on this node; restore it, or start empty with \"ctl volume reset {0}\"",
        data = describe(.0)
    )]
    Missing(String),
    #[error(
        "this node has a stale or different copy of {data}; choose a copy with \"ctl volume adopt {0} \
         --node NODE\"", data = describe(.0)
    )]
    Different(String),
    #[error(
        "{} was on a filesystem that is no longer mounted at {}; mount it, or accept the \
         present content with \"ctl volume adopt {name} --node NODE\"", describe(.name),
        .mount_point.display()
    )]
    Unmounted { name: String, mount_point: PathBuf },
    #[error(
        "the data directory of volume {name} was replaced; put the original back at {}, restore a \
         backup, or accept the present content with \"ctl volume adopt {name} --node NODE\"",
        .dir.display()
    )]
    Replaced { name: String, dir: PathBuf },
    #[error(
        "path {0} was reset but is not empty on this node; delete its content, or keep it with \
         \"ctl volume adopt {0} --node NODE\""
    )]
    NotEmpty(String),
}

impl Volumes {
    /// Subscribes to the records of the volumes of which this node has a copy.
    pub(crate) fn records(&self) -> watch::Receiver<Records> {
        self.records.subscribe()
    }

    /// Returns the record that needs the given copy.
    pub(super) fn record_of(&self, copy_id: &str) -> Option<ClusterVolume> {
        let record = self.records.borrow().get(&copy_id::volume(copy_id)?.to_string())?.clone();
        (record.copy_id == copy_id && record.state() != VolumeState::Removed).then_some(record)
    }

    /// Applies the records sent to the node `node_id`: marks stale copies, adopts volumes, and
    /// drops the tombstones that the managers have seen. Failures are retried with the next
    /// assignments.
    pub(crate) fn apply_records(&self, node_id: &str, records: &Records) {
        for record in records.values() {
            if let Err(error) = self.apply_record(node_id, record) {
                tracing::warn!(volume = record.name, %error, "cannot update the volume's identity");
            }
        }
        self.records.modify_if(|known| std::mem::replace(known, records.clone()) != *records);
        let mut removed = self.inventory.borrow().clone();
        removed.retain(|_, copy| copy.removed && self.record_of(&copy.copy_id).is_none());
        for name in removed.keys() {
            let _changing = self.changing();
            if let Err(error) = self.remove_tombstone(name) {
                tracing::warn!(volume = name, %error, "cannot delete the volume's tombstone");
            }
        }
    }

    fn apply_record(&self, node_id: &str, record: &ClusterVolume) -> Result<(), VolumeError> {
        let name = &record.name;
        // `settle_devices` gives the identity to a device.
        if record.node_id == node_id
            && record.mirror.iter().any(|mirror| self.has_owner(&mirror.id))
        {
            return Ok(());
        }
        // Host paths are adopted when a task starts, because accessing them may block.
        if record.node_id == node_id
            && record.state() == VolumeState::Adopting
            && self.has_volume(name)
        {
            return self.provide(record);
        }

        for stale in record.stale_copies.iter().filter(|stale| stale.node_id == node_id) {
            let _changing = self.changing();
            let identity = self.identity(name);
            let exists = is_path(name) || self.has_volume(name);
            if exists && !identity.stale && identity.copy_id == stale.copy_id {
                self.set_identity(&Identity { stale: true, ..identity })?;
            }
        }
        Ok(())
    }

    /// Waits briefly until the managers know that a volume was deleted. A stack that is deployed
    /// next would otherwise wait for the volume.
    pub(crate) async fn await_removal_recorded(&self, name: &str) {
        let mut inventory = self.inventory.subscribe();
        let recorded = inventory.wait_for(|all| all.get(name).is_none_or(|copy| !copy.removed));
        let _ = tokio::time::timeout(REMOVAL_TIMEOUT, recorded).await;
    }

    /// Checks that the named volume exists and is the copy `copy_id`.
    ///
    /// # Errors
    ///
    /// Returns an error if the volume is missing, stale or another copy.
    pub(crate) fn verify(&self, name: &str, copy_id: &str) -> Result<(), VolumeError> {
        let identity = self.has_volume(name).then(|| self.identity(name));
        match identity {
            None => Err(CopyError::Missing(name.to_owned()).into()),
            Some(found) if found.stale || found.copy_id != copy_id => {
                Err(CopyError::Different(found.name).into())
            }
            Some(_) => Ok(()),
        }
    }

    /// Verifies the current copy of `record`, after creating or adopting it if the record's state
    /// asks for that. A host path must already exist.
    ///
    /// # Errors
    ///
    /// Returns an error if this node does not have the copy and must not create it.
    pub(crate) fn provide(&self, record: &ClusterVolume) -> Result<(), VolumeError> {
        let ClusterVolume { name, copy_id, .. } = record;
        if is_path(name) {
            return self.provide_path(record);
        }
        if !is_valid_name(name) {
            return Err(VolumeError::Name(name.clone()));
        }

        let _changing = self.changing();
        match (node_copy::decide(record, self.volume_copy(name).as_ref()), &record.mirror) {
            (Action::Verify, _) => return self.verify(name, copy_id),
            // A plain volume stays plain. The managers then drop the record's mirror.
            (Action::Adopt, _) => {}
            (Action::Create, Some(mirror)) => {
                // The identity makes the record ready, after which no device is formatted.
                self.check_device(name, &mirror.id)?;
                if self.device(name).as_ref() != Some(&mirror.id) {
                    self.set_aside(name)?;
                }
                super::mirrored::link(&self.dir(name), &mirror.id).map_err(self.failed(name))?;
            }
            (Action::Create, None) => {
                self.set_aside(name)?;
                fs::create_dir_all(self.path(name)).map_err(self.failed(name))?;
            }
        }
        self.set_identity(&Identity::new(name, copy_id))
    }

    /// Verifies a host path. Node and path identify the data, so the operator may replace its files.
    fn provide_path(&self, record: &ClusterVolume) -> Result<(), VolumeError> {
        let name = record.name.clone();
        let state = record.state();
        let Ok(path) = fs::canonicalize(&name) else { return Err(CopyError::Missing(name).into()) };
        let identity = self.identity(&name);
        let is_same = identity.copy_id == record.copy_id;
        let is_stale = is_same && identity.stale;

        let mounted = identity.check_mounted(&path);
        if is_stale || copy_id::supersedes(&identity.copy_id, &record.copy_id) {
            return Err(CopyError::Different(name).into());
        }
        // A deploy gives a missing project path a new record, even if its disk is only unmounted.
        if is_same || state == VolumeState::New {
            mounted?;
        }
        if is_same {
            return Ok(());
        }

        // The path is about to get the record's identity, which old data must not inherit.
        if identity.stale && state == VolumeState::New && !is_empty(&path) {
            return Err(CopyError::Different(name).into());
        }
        if state == VolumeState::Reset && !is_empty(&path) {
            return Err(CopyError::NotEmpty(name).into());
        }

        let mount_point = mount_point_of(&path);
        let _changing = self.changing();
        self.set_identity(&Identity { mount_point, ..Identity::new(&name, &record.copy_id) })
    }
}

pub(super) fn is_empty(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().all(|entry| entry.file_name() == "lost+found"),
        Err(_) => fs::metadata(path).is_ok_and(|file| file.len() == 0),
    }
}

#[cfg(test)]
mod tests;
