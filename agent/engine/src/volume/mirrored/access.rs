//! Tells the users of mirrored volumes when the devices are mounted, and when they must let go.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use shoal_lock::Mutex;
use shoal_proto::v1::{MirrorReport, VolumeState};
use shoal_spawn::sync::Modify as _;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::live_mirror;
use crate::volume::{VolumeError, Volumes};

/// How long a request waits for a device to be mounted or deleted.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an operation waits for a flush. A restore must work even if the old device hangs.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// A device as its supervisor has last seen it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DeviceState {
    /// Whether the filesystem is mounted and may be used. Cleared before it is unmounted.
    pub(crate) is_mounted: bool,
    /// Whether any access to the filesystem may block.
    pub(crate) is_suspended: bool,
    /// Whether the device has a role. Otherwise it is mounted only for reading.
    pub(crate) has_role: bool,
    /// Whether the copy is a primary that DRBD cannot run. It is mounted only while it has readers,
    /// and only for them.
    pub(crate) is_offline: bool,
    /// Why the device has not reached its goal.
    pub(crate) error: String,
}

/// The state that the volume store shares with the supervisors. Maps are by device ID.
#[derive(Default)]
pub(crate) struct Devices {
    pub(crate) states: watch::Sender<BTreeMap<String, DeviceState>>,
    pub(crate) reports: watch::Sender<BTreeMap<String, MirrorReport>>,
    /// Signals that the goals may have changed for another reason than new assignments.
    pub(crate) changed: Notify,
    readers: Mutex<BTreeMap<String, Weak<()>>>,
    /// When a user last found each device suspended or unmounted.
    refusals: Mutex<BTreeMap<String, Instant>>,
}

/// Keeps a stale or offline copy mounted.
pub(crate) struct ReadGuard {
    id: String,
    states: watch::Receiver<BTreeMap<String, DeviceState>>,
    _reference: Arc<()>,
}

impl DeviceState {
    /// Returns whether containers may use the filesystem.
    fn is_writable(&self) -> bool {
        self.has_role && self.is_mounted && !self.is_suspended && !self.is_offline
    }
}

impl ReadGuard {
    /// Waits until the reader must close its files.
    pub(crate) async fn revoked(&mut self) {
        let id = &self.id;
        // The sender lives as long as the node.
        let _ = self.states.wait_for(|all| all.get(id).is_none_or(|state| !state.is_mounted)).await;
    }
}

impl Devices {
    /// Refuses new users of a device, and tells its readers to stop.
    pub(crate) fn revoke(&self, id: &str) {
        self.states.modify_if(|all| {
            all.get_mut(id).is_some_and(|state| std::mem::take(&mut state.is_mounted))
        });
    }

    /// Returns whether a device has readers, and drops the entries of devices that have none.
    pub(super) fn is_read(&self, id: &str) -> bool {
        let mut readers = self.readers.lock();
        readers.retain(|_, reference| reference.strong_count() > 0);
        readers.contains_key(id)
    }

    /// Returns whether a device has readers. Otherwise revokes it, before a new reader can rely on
    /// the present mount.
    pub(crate) fn keep_for_readers(&self, id: &str) -> bool {
        let readers = self.readers.lock();
        let is_read = readers.get(id).is_some_and(|reference| reference.strong_count() > 0);
        if !is_read {
            self.revoke(id);
        }
        is_read
    }

    /// Registers a reader, which counts until the returned reference is dropped.
    fn add_reader(&self, id: &str) -> Arc<()> {
        let mut readers = self.readers.lock();
        let reference = readers.get(id).and_then(Weak::upgrade).unwrap_or_default();
        readers.insert(id.to_owned(), Arc::downgrade(&reference));
        self.changed.notify_one();
        reference
    }

    fn record_refusal(&self, id: &str) {
        let states = self.states.borrow();
        let mut refusals = self.refusals.lock();
        refusals.retain(|id, _| states.contains_key(id));
        refusals.insert(id.to_owned(), Instant::now());
    }

    pub(crate) fn state(&self, id: &str) -> DeviceState {
        self.states.borrow().get(id).cloned().unwrap_or_default()
    }
}

/// Returns the error for a volume whose device cannot be used in `state`.
fn unusable(name: &str, state: &DeviceState) -> VolumeError {
    if state.is_suspended {
        return VolumeError::Suspended(name.to_owned());
    }
    let reason = match state.error.as_str() {
        "" => format!("see \"ctl volume inspect {name}\""),
        error => error.to_owned(),
    };
    VolumeError::Unmounted { name: name.to_owned(), reason }
}

impl Volumes {
    /// Subscribes to this node's reports about its mirrors.
    pub fn mirror_reports(&self) -> watch::Receiver<BTreeMap<String, MirrorReport>> {
        self.devices.reports.subscribe()
    }

    /// Returns the containers that have acquired the volume `name`, unless it is on another device
    /// than `id`. A former primary's volume may already be gone.
    pub(crate) fn device_holders(&self, name: &str, id: &str) -> BTreeSet<String> {
        match self.device(name).as_deref() == Some(id) || !self.dir(name).exists() {
            true => self.dir_holders.get(name),
            false => BTreeSet::new(),
        }
    }

    /// Returns the ID of a volume's device if the node `node_id` is its primary.
    fn primary_device(&self, node_id: &str, name: &str) -> Option<String> {
        let records = self.records.borrow();
        let record =
            records.values().find(|record| record.name == name && record.node_id == node_id)?;
        Some(live_mirror(record)?.id.clone())
    }

    /// Returns whether the node `node_id` is a volume's primary, and its device has refused a user
    /// at or after `since`. The device may already be usable again.
    pub(crate) fn was_refused(&self, node_id: &str, name: &str, since: Instant) -> bool {
        let Some(id) = self.primary_device(node_id, name) else { return false };
        self.devices.refusals.lock().get(&id).is_some_and(|at| *at >= since)
    }

    /// Returns the reason to wait if the node `node_id` is a volume's primary, but cannot use it
    /// yet.
    pub(crate) fn pending_device(&self, node_id: &str, name: &str) -> Option<VolumeError> {
        let state = self.devices.state(&self.primary_device(node_id, name)?);
        (!state.is_writable()).then(|| unusable(name, &state))
    }

    /// Returns whether the device for the new volume `name` has failed, as for lack of disk space.
    pub(crate) fn cannot_create(&self, name: &str) -> bool {
        let records = self.records.borrow();
        let new = records.values().filter(|record| {
            record.name == name && matches!(record.state(), VolumeState::New | VolumeState::Reset)
        });
        new.filter_map(live_mirror).any(|mirror| !self.devices.state(&mirror.id).error.is_empty())
    }

    /// Checks that the volume `name` may use the device `id`. Does not block.
    pub(in crate::volume) fn check_device(&self, name: &str, id: &str) -> Result<(), VolumeError> {
        match self.devices.state(id) {
            DeviceState { has_role: false, .. } => Err(VolumeError::Retired(name.to_owned())),
            // A thread that blocks on the device would keep the agent from exiting.
            state if !state.is_writable() => {
                self.devices.record_refusal(id);
                Err(unusable(name, &state))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a volume is on a device that holds back all I/O.
    pub(in crate::volume) fn is_suspended(&self, name: &str) -> bool {
        self.device(name).is_some_and(|id| self.devices.state(&id).is_suspended)
    }

    /// Returns whether a volume is on a primary's copy that can be read only without DRBD.
    pub(crate) fn is_offline(&self, name: &str) -> bool {
        self.device(name).is_some_and(|id| self.devices.state(&id).is_offline)
    }

    /// Checks that an operation may read a volume's data where it is. May block on a file server.
    pub(in crate::volume) fn check_readable(&self, name: &str) -> Result<(), VolumeError> {
        match self.device(name).map(|id| self.devices.state(&id)) {
            Some(DeviceState { is_offline: true, is_mounted: true, .. }) => Ok(()),
            _ => self.check_location(name),
        }
    }

    /// Waits until the device `id` is mounted for the volume `name`, or has failed.
    pub(crate) async fn await_device(&self, name: &str, id: &str) -> Result<(), VolumeError> {
        let mut states = self.devices.states.subscribe();
        let has_failed = |state: &DeviceState| !state.error.is_empty() && !state.is_offline;
        let is_settled = |state: &DeviceState| state.is_mounted || has_failed(state);
        // The sender is in `self`.
        let _ = states.wait_for(|all| all.get(id).is_some_and(is_settled)).await;
        let state = self.devices.state(id);
        if state.is_mounted { Ok(()) } else { Err(unusable(name, &state)) }
    }

    /// Makes the data of a mirrored volume readable, even if the volume is stale or offline. Returns
    /// `None` for other volumes.
    pub(crate) async fn read_device(&self, name: &str) -> Result<Option<ReadGuard>, VolumeError> {
        let Some(id) = self.device(name) else { return Ok(None) };
        if !self.devices.state(&id).has_role && !self.is_consistent(&id) {
            let reason = "this copy is incomplete, because its resync did not finish".to_owned();
            return Err(VolumeError::Unmounted { name: name.to_owned(), reason });
        }
        if self.is_suspended(name) {
            return Err(VolumeError::Suspended(name.to_owned()));
        }
        let reference = self.devices.add_reader(&id);
        let mounted = timeout(DEVICE_TIMEOUT, self.await_device(name, &id)).await;
        mounted.map_err(|_| unusable(name, &DeviceState::default()))??;
        Ok(Some(ReadGuard { id, states: self.devices.states.subscribe(), _reference: reference }))
    }

    /// Writes out the page cache of a mirrored volume. Once an operation has replaced the volume, its
    /// standby disconnects, and the stale copy would lose those writes.
    pub(crate) async fn flush_device(&self, name: &str) {
        let Some(id) = self.device(name).filter(|id| self.check_device(name, id).is_ok()) else {
            return;
        };
        // Unlike a thread, a blocked process does not keep the agent from exiting.
        let mut command = tokio::process::Command::new("sync");
        command.arg("-f").arg(self.device_root(&id));
        let flushed = timeout(FLUSH_TIMEOUT, command.status()).await;
        if !matches!(flushed, Ok(Ok(status)) if status.success()) {
            tracing::warn!(volume = name, "cannot flush the mirrored volume");
        }
    }

    /// Waits for a limited time until the device of a removed volume has freed its disk space.
    pub(crate) async fn await_device_deleted(&self, id: &str) {
        let mut states = self.devices.states.subscribe();
        let _ = timeout(DEVICE_TIMEOUT, states.wait_for(|all| !all.contains_key(id))).await;
    }
}
