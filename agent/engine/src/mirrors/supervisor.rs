//! Brings one device to its goal, and publishes its state to the volume store and the managers.

mod offline;

use std::collections::BTreeSet;
use std::fs::DirEntry;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use shoal_lock::Mutex;
use shoal_mirror::drbd::{Drbd, mount_point};
use shoal_mirror::{Assignment, Driver, reconcile};
use shoal_proto::v1::{ClusterVolume, MirrorReport};
use shoal_runtime::Runtime;
use shoal_spawn::sync::Modify as _;
use tokio_util::task::AbortOnDropHandle;

use super::layout::LayoutCheck;
use super::{holders, watchers};
use crate::node::{Node, disk};
use crate::volume::mirrored::{DeviceState, Goal};

/// Interval between observations of a running device. They start no process.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay after an error. It is short because a primary may be suspended meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a standby that is being deleted waits for its primary to unmount and disconnect.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Supervisor {
    node: Node,
    id: String,
    driver: Drbd,
    layout: LayoutCheck,
    is_nearly_full: bool,
    /// Name of the volume while the device has a role. Afterwards it may name other data.
    volume: Arc<Mutex<String>>,
    disk_watcher: Option<AbortOnDropHandle<()>>,
    teardown: Option<Teardown>,
}

/// The pursuit of a goal that stops the device.
struct Teardown {
    began: Instant,
    _watcher: AbortOnDropHandle<()>,
}

impl Supervisor {
    pub(super) fn new(node: Node, id: &str) -> Self {
        let volume = Arc::new(Mutex::new(String::new()));
        // The driver calls this before it unmounts the filesystem, for example to demote a primary.
        let kill_users = {
            let node = node.clone();
            let device = id.to_owned();
            let volume = Arc::clone(&volume);
            move || {
                let volumes = &node.volumes;
                volumes.devices.revoke(&device);
                let known_holders = volumes.device_holders(&volume.lock(), &device);
                holders::kill(&node.runtime, &volumes.device_dir(&device), &known_holders)
            }
        };
        let driver = Drbd::new(&node.volumes.device_dir(id), id, kill_users);

        Self {
            node,
            id: id.to_owned(),
            driver,
            layout: LayoutCheck::Due,
            is_nearly_full: false,
            volume,
            disk_watcher: None,
            teardown: None,
        }
    }

    /// Works toward `goal`. Returns the delay until the next call, or `None` if none is needed.
    pub(super) fn pursue(&mut self, goal: &Goal) -> Option<Duration> {
        let has_role = matches!(goal, Goal::Run(_));
        let name = if let Goal::Run(record) = goal { record.name.as_str() } else { "" };
        name.clone_into(&mut self.volume.lock());

        let role_changed = has_role != self.node.volumes.devices.state(&self.id).has_role;
        if role_changed || matches!(goal, Goal::Stop | Goal::Delete) {
            self.layout = LayoutCheck::Due;
        }

        self.update_watchers(goal);
        if *goal == Goal::Delete && self.awaits_primary() {
            return Some(POLL_INTERVAL);
        }

        let result = match goal {
            Goal::Run(record) => self.follow_record(record),
            Goal::Read => self.mount_for_reading(),
            Goal::Stop => stop(&mut self.driver).map(|()| DeviceState::default()),
            Goal::Delete => self.delete().map(|()| DeviceState::default()),
        };
        let state = result.unwrap_or_else(|error| DeviceState {
            has_role,
            error: error.to_string(),
            ..DeviceState::default()
        });

        let delay = if state.error.is_empty() {
            match goal {
                Goal::Run(_) | Goal::Read => Some(POLL_INTERVAL),
                Goal::Stop | Goal::Delete => None,
            }
        } else {
            Some(RETRY_INTERVAL)
        };

        let volumes = &self.node.volumes;
        let withdraw_report =
            || volumes.devices.reports.modify_if(|all| all.remove(&self.id).is_some());
        if !has_role && withdraw_report() {
            tracing::info!(mirror = self.id, "mirror no longer runs on this node");
            // DRBD writes the copy's consistency to disk when the device stops.
            volumes.refresh_inventory();
        }

        self.check_space(name, state.is_mounted);
        self.publish_state(name, state);
        delay
    }

    /// Stops the watchers that `goal` does not need, and starts the watcher of a teardown.
    fn update_watchers(&mut self, goal: &Goal) {
        if !matches!(goal, Goal::Run(_)) {
            self.disk_watcher = None;
        }

        if matches!(goal, Goal::Stop | Goal::Delete) {
            self.teardown.get_or_insert_with(|| Teardown {
                began: Instant::now(),
                _watcher: watchers::watch_teardown(self.id.clone()),
            });
        } else {
            self.teardown = None;
        }
    }

    /// Returns whether this is a standby whose primary may still be unmounting. Disconnecting would
    /// suspend that primary, which would then have to abandon its writes.
    fn awaits_primary(&mut self) -> bool {
        let is_early = |teardown: &Teardown| teardown.began.elapsed() < DISCONNECT_TIMEOUT;
        let is_standby = |device: MirrorReport| device.is_connected() && !device.primary;
        self.teardown.as_ref().is_some_and(is_early)
            && self.driver.observe().ok().flatten().is_some_and(is_standby)
    }

    /// Reconciles the device with the role that `record` gives this node, primary or standby, and
    /// publishes its report. Returns the state that the volume store should see.
    fn follow_record(&mut self, record: &ClusterVolume) -> io::Result<DeviceState> {
        self.release_offline(record)?;
        let node_id = self.node.id.to_string();
        let mut assignment = Assignment::new(record, &node_id).ok_or(ErrorKind::InvalidInput)?;
        assignment.addresses = self.addresses(&assignment);
        let mut report = reconcile(&assignment, &mut self.driver);

        // If DRBD has not attached the copy, this fills in `report` from the stored data. Call it
        // once per reconciliation: it clears the driver's record of the refused attachment.
        let is_offline = self.driver.describe_offline(&mut report);
        if is_offline {
            return self.follow_offline(record, &report);
        }

        if !report.mounted {
            self.layout = LayoutCheck::Due;
        } else if !report.suspended
            && let Err(error) = self.poll_layout_check()
        {
            report.mounted = false;
            report.error = error.to_string();
        }

        // The managers do not know a staged device as a mirror yet.
        if !record.id.is_empty() {
            self.publish_report(&record.name, report.clone());
        }
        if report.is_attached() && self.disk_watcher.is_none() {
            self.disk_watcher = Some(watchers::watch_disk(self.node.clone(), self.id.clone()));
        }
        if report.mounted && !report.suspended {
            self.driver.retry_growth();
        }

        Ok(DeviceState {
            is_mounted: matches!(self.layout, LayoutCheck::Passed)
                && record.node_id == node_id
                && !assignment.mirror.demoting,
            is_suspended: report.suspended,
            has_role: true,
            is_offline: false,
            error: report.error,
        })
    }

    /// Stops the device and mounts its stored data read-only. The copy counts as mounted only once
    /// its layout check has passed.
    fn mount_for_reading(&mut self) -> io::Result<DeviceState> {
        self.driver.mount_offline().map_err(io::Error::other)?;
        Ok(DeviceState { is_mounted: self.poll_layout_check()?, ..DeviceState::default() })
    }

    /// Warns while the filesystem is nearly full, which the host's disk usage does not show.
    fn check_space(&mut self, volume: &str, is_mounted: bool) {
        // statvfs(3) does no I/O on ext4.
        let root = mount_point(&self.node.volumes.device_dir(&self.id));
        let check = || disk::check_mirror_space(volume, &root, self.is_nearly_full);
        let finding = (is_mounted && !volume.is_empty()).then(check).flatten();
        self.is_nearly_full = finding.is_some();
        shoal_findings::set(&format!("mirror-space-{}", self.id), finding);
    }

    /// Starts or advances the check of the mounted filesystem's layout. Returns whether it has
    /// passed.
    fn poll_layout_check(&mut self) -> io::Result<bool> {
        self.layout.poll(&self.node.volumes.device_dir(&self.id))
    }

    /// Stops the device and deletes its files.
    fn delete(&mut self) -> io::Result<()> {
        stop(&mut self.driver)?;
        // The driver caches its files, and the device may be assigned again.
        *self = Self { teardown: self.teardown.take(), ..Self::new(self.node.clone(), &self.id) };
        match shoal_files::remove_tree(&self.node.volumes.device_dir(&self.id)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Returns the overlay addresses of the pair, once the firewall protects their connection.
    fn addresses(&self, assignment: &Assignment<'_>) -> Option<(IpAddr, IpAddr)> {
        let address = |id: &str| -> Option<Ipv4Addr> {
            self.node.peers.borrow().get(id)?.overlay_address.parse().ok()
        };
        let local = address(assignment.node_id)?;
        let peer = address(assignment.peer_id()?)?;
        let port = u16::try_from(assignment.mirror.standby.as_ref()?.port).ok()?;
        self.node.network.guards_mirror(port, peer).then_some((local.into(), peer.into()))
    }

    /// Publishes the device's report for the managers, and logs it if it has changed.
    fn publish_report(&self, volume: &str, mut report: MirrorReport) {
        let has_changed = self.node.volumes.devices.reports.modify_if(|reports| {
            // Keep `stalled`, which only the disk's watcher sets.
            report.stalled = reports.get(&self.id).is_some_and(|published| published.stalled);
            reports.insert(self.id.clone(), report.clone()).as_ref() != Some(&report)
        });
        if !has_changed {
            return;
        }

        tracing::info!(
            volume,
            epoch = report.epoch,
            primary = report.primary,
            suspended = report.suspended,
            connection = ?report.connection(),
            disk = ?report.disk(),
            peer_disk = ?report.peer_disk(),
            resync_percent = report.resync_percent,
            "mirror changed"
        );
    }

    /// Publishes the device's state for the volume store. Logs a new error, and replicates the
    /// labels of a volume that has just been mounted.
    fn publish_state(&self, volume: &str, state: DeviceState) {
        let devices = &self.node.volumes.devices;
        let old = devices.state(&self.id);
        if state.error != old.error && !state.error.is_empty() {
            tracing::warn!(
                volume,
                mirror = self.id,
                error = state.error,
                "cannot update the mirror"
            );
        }

        let is_newly_mounted = state.is_mounted && !old.is_mounted;
        devices.states.modify_if(|all| all.insert(self.id.clone(), state.clone()) != Some(state));
        if is_newly_mounted && !volume.is_empty() {
            let node = self.node.clone();
            let volume = volume.to_owned();
            // If this fails, the next container that mounts the volume tries again.
            shoal_spawn::blocking(move || node.volumes.replicate_labels(&volume));
        }
    }
}

fn stop(driver: &mut Drbd) -> io::Result<()> {
    driver.unmount_offline().and_then(|()| driver.tear_down()).map_err(io::Error::other)
}

/// Stops the device whose directory is `entry` while no agent runs.
pub(super) fn stop_unsupervised(runtime: &Runtime, entry: &DirEntry) -> io::Result<()> {
    let runtime = runtime.clone();
    let dir = entry.path();
    let kill = move || holders::kill(&runtime, &dir, &BTreeSet::new());
    stop(&mut Drbd::new(&entry.path(), &entry.file_name().to_string_lossy(), kill))
}
