//! A model of DRBD 8.4 with protocol C, `resource-and-stonith` fencing without a fence-peer handler,
//! and `on-io-error detach`. It includes the behavior that endangers data:
//!
//! - A disconnected secondary stays `UpToDate`.
//! - A primary is not suspended when either disk fails, or when it loses an inconsistent peer.
//! - A suspended primary resumes by itself when it reconnects.
//! - Each side notices a lost connection, and the end of a resync, at a different time.
//! - A handshake with a diskless peer makes a consistent disk `UpToDate` without a comparison.
//! - A resync clears its bitmap durably, but does not flush the blocks that it has written.
//! - A read error detaches even the last good disk.

mod accidents;
mod connection;
mod driver;
mod generations;
mod storage;
mod verification;

use shoal_mirror::SavedState;
use shoal_proto::v1::{MirrorConnection, MirrorDisk};
use shoal_proto::volume::mirror::{BLOCK_BYTES, FAILOVER_DELAY, FREEZE_DELAY};

use super::ledger::{Blocks, Ledger, Write};
use super::world::{Fault, World};
use super::{HOSTS, Time};
pub(super) use accidents::Image;
pub(super) use driver::overlay_address;
use storage::Storage;
use verification::{Recheck, Scan};

const BLOCK_KIB: u64 = BLOCK_BYTES / 1024;

/// One replicated device on all hosts.
#[derive(Default)]
pub(super) struct Resource {
    pub(super) name: &'static str,
    pub(super) ledger: Ledger,
    /// Number of times that a resync has covered the cold block.
    pub(super) comparisons: u64,
    /// Whether a verification has ever read different blocks that were not being written.
    pub(super) has_differed: bool,
    replicas: [Replica; HOSTS],
}

#[derive(Default, Clone)]
struct Replica {
    mirror_id: String,
    saved: SavedState,
    storage: Storage,
    device: Device,
}

/// The kernel's state. The default stands for a device that does not exist.
#[derive(Default, Clone)]
struct Device {
    attachment: u64,
    is_primary: bool,
    disk: MirrorDisk,
    peer_disk: MirrorDisk,
    connection: MirrorConnection,
    peer: usize,
    /// The port and the secret, on which both sides must agree.
    credentials: (u16, String),
    has_checksums: bool,
    /// DRBD's `ns` and `nr`. Only `drbdsetup connect` resets them, and no automatic reconnection.
    transferred_kib: u64,
    /// Identifies the TCP connection.
    socket: u64,
    /// When the connection times out unless the peer responds.
    timeout_at: Time,
    is_sync_source: bool,
    suspended_at: Option<Time>,
    /// The generation that a diskless primary has last seen.
    exposed_generation: u64,
    /// The write that awaits the peer's confirmation.
    pending: Option<Write>,
    pending_since: Time,
    is_mounted: bool,
    has_container: bool,
    /// Until when stale reads are excused, because no watchdog runs in a paused virtual machine.
    excused_until: Time,
    /// Whether the state has changed since the agent was last notified.
    has_event: bool,
    /// The agent's progress in a verification, which ends with the agent or the connection.
    scan: Option<Scan>,
    recheck: Option<Recheck>,
}

impl Device {
    fn has_disk(&self) -> bool {
        !matches!(self.disk, MirrorDisk::Unspecified | MirrorDisk::Diskless)
    }

    fn is_connected(&self) -> bool {
        matches!(self.connection, MirrorConnection::Connected)
    }

    fn is_peer_outdated(&self) -> bool {
        matches!(self.peer_disk, MirrorDisk::Inconsistent | MirrorDisk::Outdated)
    }

    fn has_data(&self) -> bool {
        self.disk == MirrorDisk::UpToDate || self.peer_disk == MirrorDisk::UpToDate
    }
}

impl Replica {
    fn detach(&mut self) {
        let Self { storage, device, .. } = self;
        if !device.has_disk() {
            return;
        }
        if device.is_primary {
            storage.has_crashed = true;
            storage.bitmap |= storage.activity_log;
        }
        storage.is_peer_outdated = device.is_peer_outdated();
        device.exposed_generation = storage.generations.current;
        (device.disk, device.is_sync_source, device.has_event) =
            (MirrorDisk::Diskless, false, true);
    }

    fn remove_device(&mut self) {
        self.detach();
        self.device = Device::default();
    }

    fn lose_power(&mut self) {
        self.remove_device();
        self.storage.lose_cache();
    }
}

impl Resource {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, ..Self::default() }
    }

    /// Runs the kernel, the container and its watchdog on every host.
    pub(super) fn step(&mut self, world: &mut World) {
        for (host, replica) in self.replicas.iter_mut().enumerate() {
            if world.has(host, Fault::AgentCrash) {
                (replica.device.scan, replica.device.recheck) = (None, None);
            }
            if world.has(host, Fault::PowerCut) {
                replica.lose_power();
            } else if world.has(host, Fault::Pause) {
                replica.device.excused_until = world.now + FAILOVER_DELAY;
            } else if world.has(host, Fault::DiskFailure) {
                replica.detach();
                replica.storage.lose_cache();
            }
        }
        for host in 0..HOSTS {
            if self.replicas[host].device.attachment != 0 && world.is_running(host) {
                self.step_connection(host, world);
                self.step_container(host, world);
            }
        }
        (0..HOSTS).for_each(|host| self.step_resync(host, world));
    }

    fn step_container(&mut self, host: usize, world: &mut World) {
        let device = &mut self.replicas[host].device;
        device.has_container &= device.has_data();
        let is_frozen = device.suspended_at.is_some_and(|at| world.now >= at + FREEZE_DELAY);
        if device.has_container && !is_frozen && world.now >= device.excused_until {
            self.ledger.check_read(host, world);
        }
        if device.suspended_at.is_some() {
            return;
        }

        if device.has_container && device.pending.is_none() {
            if world.rng.chance(world.write_rate) {
                self.issue_write(host, world);
            } else if self.is_responsive(host, world) {
                self.ledger.last_response = world.now;
            }
        }
        if self.is_responsive(host, world) {
            self.complete_write(host, world);
        }
    }

    fn issue_write(&mut self, host: usize, world: &mut World) {
        let write = self.ledger.issue(world);
        let Replica { storage, device, .. } = &mut self.replicas[host];
        (device.pending, device.pending_since) = (Some(write), world.now);
        if device.has_disk() {
            storage.write(write);
            storage.activity_log = 1 << write.block;
        }
        if device.is_connected() {
            device.transferred_kib += BLOCK_KIB;
        }
    }

    /// Returns whether no stalled disk and no silent peer holds up the device's I/O.
    fn is_responsive(&self, host: usize, world: &World) -> bool {
        match self.replicas[host].device.is_connected() {
            true => self.can_transfer(host, world),
            false => !world.has(host, Fault::Stall),
        }
    }

    /// Completes and flushes the pending write, on the peer too if the device is connected.
    fn complete_write(&mut self, host: usize, world: &World) {
        let device = &mut self.replicas[host].device;
        let Some(write) = device.pending.take() else { return };
        let (peer, is_connected, is_local) =
            (device.peer, device.is_connected(), device.has_disk());
        if is_connected {
            self.replicas[peer].device.transferred_kib += BLOCK_KIB;
        }
        if is_local {
            self.replicas[host].storage.flush();
        }

        if is_connected && self.replicas[peer].device.has_disk() {
            let storage = &mut self.replicas[peer].storage;
            storage.write(write);
            storage.flush();
            storage.bitmap |= u8::from(!is_local) << write.block;
        } else if is_local {
            self.replicas[host].storage.bitmap |= 1 << write.block;
        } else {
            return;
        }
        if self.has_container(host) {
            self.ledger.acknowledge(host, write, world);
            self.ledger.check_complete(host, &self.visible_blocks(host), world);
        }
    }

    /// Returns the blocks that the device reads, which a diskless device fetches from its peer.
    pub(super) fn visible_blocks(&self, host: usize) -> Blocks {
        let device = &self.replicas[host].device;
        let is_remote = device.is_connected() && device.disk != MirrorDisk::UpToDate;
        self.replicas[if is_remote { device.peer } else { host }].storage.blocks
    }

    /// Returns whether the filesystem is mounted and responds, as starting a container requires.
    pub(super) fn is_usable(&self, host: usize, world: &World) -> bool {
        let device = &self.replicas[host].device;
        let is_blocked = !self.is_responsive(host, world);
        device.is_mounted && device.has_data() && device.suspended_at.is_none() && !is_blocked
    }

    pub(super) fn start_container(&mut self, host: usize, world: &World) {
        self.replicas[host].device.has_container = true;
        self.ledger.start(host, &self.visible_blocks(host), world);
    }

    /// Kills the container. Returns whether it has exited, which a pending write prevents.
    pub(super) fn stop_container(&mut self, host: usize) -> bool {
        let device = &mut self.replicas[host].device;
        device.has_container = false;
        device.pending.is_none()
    }

    pub(super) fn has_container(&self, host: usize) -> bool {
        self.replicas[host].device.has_container
    }

    pub(super) fn take_event(&mut self, host: usize) -> bool {
        std::mem::take(&mut self.replicas[host].device.has_event)
    }

    /// Starts from nothing if an unwritten volume has been given another device.
    pub(super) fn select(&mut self, host: usize, mirror_id: &str) {
        if self.replicas[host].mirror_id != mirror_id {
            self.replicas[host] = Replica { mirror_id: mirror_id.to_owned(), ..Replica::default() };
        }
    }

    pub(super) fn mirror_id(&self, host: usize) -> &str {
        &self.replicas[host].mirror_id
    }

    pub(super) fn disk(&self, host: usize) -> MirrorDisk {
        self.replicas[host].device.disk
    }

    pub(super) fn is_connected(&self, host: usize) -> bool {
        self.replicas[host].device.is_connected()
    }

    /// Returns whether `host` has a working disk with the given attachment ID.
    pub(super) fn is_attached(&self, host: usize, attachment_id: &str) -> bool {
        let device = &self.replicas[host].device;
        device.has_disk() && attachment_id.parse() == Ok(device.attachment)
    }

    /// Returns whether the copy would have every acknowledged write after a power cut.
    pub(super) fn is_durable(&self, host: usize) -> bool {
        self.ledger.is_complete(&self.replicas[host].storage.durable)
    }

    pub(super) fn is_unflushed(&self, host: usize) -> bool {
        let storage = &self.replicas[host].storage;
        storage.blocks != storage.durable
    }

    /// Returns whether `host` is connected to an identical copy, and both have the given size.
    pub(super) fn is_replicated(&self, host: usize, size_bytes: u64, world: &World) -> bool {
        let own = &self.replicas[host];
        self.reaches_peer(host, world)
            && [own, &self.replicas[own.device.peer]].iter().all(|replica| {
                replica.device.disk == MirrorDisk::UpToDate
                    && replica.storage.blocks == own.storage.blocks
                    && replica.storage.device_bytes >= size_bytes
            })
    }
}
