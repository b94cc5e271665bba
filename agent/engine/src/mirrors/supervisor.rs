//! Brings one device to its goal, and publishes its state to the volume store and the managers.

mod offline;

use std::collections::BTreeSet;
use std::fs::DirEntry;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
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
        let owner = node.clone();
        let device = id.to_owned();
        let name = Arc::clone(&volume);
        let driver = Drbd::new(&node.volumes.device_dir(id), id, move || {
            let volumes = &owner.volumes;
            volumes.devices.revoke(&device);
            let known = volumes.device_holders(&name.lock(), &device);
            holders::kill(&owner.runtime, &volumes.device_dir(&device), &known)
        });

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
            Goal::Run(record) => self.follow(record),
            Goal::Read => self.read(),
            Goal::Stop => stop(&mut self.driver).map(|()| DeviceState::default()),
            Goal::Delete => self.delete().map(|()| DeviceState::default()),
        };
        let state = result.unwrap_or_else(|error| DeviceState {
            has_role,
            error: error.to_string(),
            ..DeviceState::default()
        });

        let delay = match goal {
            _ if !state.error.is_empty() => Some(RETRY_INTERVAL),
            Goal::Run(_) | Goal::Read => Some(POLL_INTERVAL),
            Goal::Stop | Goal::Delete => None,
        };

        let volumes = &self.node.volumes;
        if !has_role && volumes.devices.reports.modify_if(|all| all.remove(&self.id).is_some()) {
            tracing::info!(mirror = self.id, "mirror no longer runs on this node");
            // DRBD writes the copy's consistency to disk when the device stops.
            drop(volumes.inventory());
        }

        self.check_space(name, state.is_mounted);
        self.publish(name, state);
        delay
    }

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

    fn follow(&mut self, record: &ClusterVolume) -> io::Result<DeviceState> {
        self.release_offline(record)?;
        let own = self.node.id.to_string();
        let mut assignment = Assignment::new(record, &own).ok_or(ErrorKind::InvalidInput)?;
        assignment.addresses = self.addresses(&assignment);
        let mut report = reconcile(&assignment, &mut self.driver);
        if self.driver.describe_offline(&mut report) {
            return self.follow_offline(record, &report);
        }

        if !report.mounted {
            self.layout = LayoutCheck::Due;
        } else if !report.suspended
            && let Err(error) = self.check_layout()
        {
            report.mounted = false;
            report.error = error.to_string();
        }

        // The managers do not know a staged device as a mirror yet.
        if !record.id.is_empty() {
            self.report(&record.name, report.clone());
        }
        if report.is_attached() && self.disk_watcher.is_none() {
            self.disk_watcher = Some(watchers::watch_disk(self.node.clone(), self.id.clone()));
        }
        if report.mounted && !report.suspended {
            self.driver.retry_growth();
        }

        Ok(DeviceState {
            is_mounted: matches!(self.layout, LayoutCheck::Passed)
                && record.node_id == own
                && !assignment.mirror.demoting,
            is_suspended: report.suspended,
            has_role: true,
            is_offline: false,
            error: report.error,
        })
    }

    fn read(&mut self) -> io::Result<DeviceState> {
        self.driver.mount_offline().map_err(io::Error::other)?;
        Ok(DeviceState { is_mounted: self.check_layout()?, ..DeviceState::default() })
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

    fn check_layout(&mut self) -> io::Result<bool> {
        self.layout.poll(&self.node.volumes.device_dir(&self.id))
    }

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

    fn report(&self, volume: &str, mut report: MirrorReport) {
        let has_changed = self.node.volumes.devices.reports.modify_if(|reports| {
            // That field belongs to the disk's watcher.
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

    fn publish(&self, volume: &str, state: DeviceState) {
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

        let is_new = state.is_mounted && !old.is_mounted;
        devices.states.modify_if(|all| all.insert(self.id.clone(), state.clone()) != Some(state));
        if is_new && !volume.is_empty() {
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
