//! A model of DRBD 8.4 with protocol C, `resource-and-stonith` fencing without a fence-peer handler,
//! and `on-io-error detach`. It has no clock and no randomness: the [simulation](super::timed)
//! schedules its steps, and the [check](super::exhaustive) tries them in every order. It includes
//! the behavior that endangers data:
//!
//! - A disconnected secondary stays `UpToDate`.
//! - A primary is not suspended when either disk fails, or when it loses an inconsistent peer.
//! - A write succeeds if either disk has taken it, even an inconsistent one.
//! - A suspended primary resumes by itself when it reconnects.
//! - Each side notices a lost connection, and the end of a resync, at a different time.
//! - The survivor of a disk failure begins its new generation late, or never.
//! - A handshake with a diskless peer makes a consistent disk `UpToDate` without a comparison.
//! - A resync clears its bitmap durably, but does not flush the blocks that it has written.
//! - A read error detaches even the last good disk.

mod accidents;
mod calls;
mod connection;
mod driver;
mod generations;
mod storage;

use std::sync::Arc;

use shoal_mirror::SavedState;
use shoal_proto::v1::{MirrorConnection, MirrorDisk};

use super::ledger::{Blocks, Ledger, Write};
pub(super) use accidents::{Image, Roles, differs};
pub(super) use calls::{Call, Observation, Outcome, Reply};
pub(super) use connection::Event;
pub(super) use driver::{Backend, ModelDriver, overlay_address};
use storage::Storage;

/// One replicated device on `N` hosts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Resource<const N: usize> {
    pub(super) ledger: Ledger,
    replicas: [Replica; N],
    /// Number of attachments on each host.
    attachments: [u32; N],
    /// Number of generations that each host has begun.
    generations: [u32; N],
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Hash)]
struct Replica {
    saved: Arc<SavedState>,
    storage: Storage,
    device: Device,
    /// The host to which the device last began to connect.
    peer: usize,
    /// Whether a power cut has erased the only sign of a disk failure. No node knows this.
    has_lost_note: bool,
}

/// The kernel's state. The default stands for a device that does not exist.
#[derive(Debug, Default, Clone, PartialEq, Eq, Hash)]
struct Device {
    attachment: u32,
    is_primary: bool,
    disk: MirrorDisk,
    peer_disk: MirrorDisk,
    connection: MirrorConnection,
    port: u16,
    /// A digest of the shared secret. `None` is a random secret.
    secret: Option<u64>,
    is_resync_paused: bool,
    /// Whether the other end of the connection is gone.
    is_broken: bool,
    /// Whether the attached disk has been connected.
    was_paired: bool,
    /// DRBD's `ns` and `nr`, in blocks. Only `drbdsetup connect` resets them.
    traffic: u16,
    is_sync_source: bool,
    is_suspended: bool,
    /// The generation that a diskless primary has last seen.
    exposed_generation: u32,
    /// The write that awaits the peer's confirmation.
    pending: Option<Write>,
    is_mounted: bool,
    has_container: bool,
}

impl Device {
    fn has_disk(&self) -> bool {
        !matches!(self.disk, MirrorDisk::Unspecified | MirrorDisk::Diskless)
    }

    fn is_connected(&self) -> bool {
        matches!(self.connection, MirrorConnection::Connected)
    }

    /// Returns whether both ends have the same connection.
    fn is_linked(&self) -> bool {
        self.is_connected() && !self.is_broken
    }

    fn is_peer_outdated(&self) -> bool {
        matches!(self.peer_disk, MirrorDisk::Inconsistent | MirrorDisk::Outdated)
    }

    fn has_data(&self) -> bool {
        self.disk == MirrorDisk::UpToDate || self.peer_disk == MirrorDisk::UpToDate
    }

    /// Returns whether I/O waits, for the agent or for a peer that is gone.
    fn is_blocked(&self) -> bool {
        self.is_suspended || self.is_broken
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

        device.exposed_generation = if device.is_primary { storage.generations.current } else { 0 };
        device.disk = MirrorDisk::Diskless;
        device.is_sync_source = false;
        device.was_paired = false;
    }

    fn lose_power(&mut self) {
        self.detach();
        self.device = Device::default();
        self.storage.lose_cache();
    }
}

impl<const N: usize> Resource<N> {
    pub(super) fn new() -> Self {
        Self {
            ledger: Ledger::default(),
            replicas: std::array::from_fn(|_| Replica::default()),
            attachments: [0; N],
            generations: [0; N],
        }
    }

    pub(super) fn lose_power(&mut self, host: usize) {
        let replica = &mut self.replicas[host];
        let has_failed = replica.device.disk == MirrorDisk::Diskless;
        replica.has_lost_note |= has_failed && !replica.saved.detached;

        self.break_link(host);
        self.replicas[host].lose_power();
        self.excuse_lost_evidence();
    }

    /// Fails all I/O of the disk, which later returns with the contents that it had flushed.
    pub(super) fn fail_disk(&mut self, host: usize) {
        let replica = &mut self.replicas[host];
        replica.detach();
        replica.storage.lose_cache();
        replica.storage.has_failed = true;
        self.excuse_lost_evidence();
    }

    pub(super) fn repair_disk(&mut self, host: usize) {
        self.replicas[host].storage.has_failed = false;
    }

    /// Writes to the local disk's cache, and sends the write to the peer.
    pub(super) fn issue_write(&mut self, host: usize, block: usize) {
        let write = self.ledger.issue(block);
        let Replica { storage, device, .. } = &mut self.replicas[host];
        device.pending = Some(write);
        if device.has_disk() {
            storage.blocks[write.block] = write.sequence;
            storage.activity_log = 1 << write.block;
        }
        device.traffic += u16::from(device.is_connected());
    }

    /// Completes and flushes the pending write, on the peer too if the device is connected. Returns
    /// whether the container has received an acknowledgement.
    pub(super) fn complete_write(&mut self, host: usize) -> bool {
        let Replica { device, peer, .. } = &mut self.replicas[host];
        let is_blocked = device.is_blocked();
        let Some(write) = device.pending.take_if(|_| !is_blocked) else { return false };
        let (peer, is_connected, is_local) = (*peer, device.is_connected(), device.has_disk());
        if is_connected {
            self.replicas[peer].device.traffic += 1;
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
            return false;
        }

        if !self.has_container(host) {
            return false;
        }
        self.ledger.acknowledge(write);
        if self.has_data(host) {
            self.ledger.check_serving(host, &self.visible_blocks(host));
        }
        true
    }

    /// Returns whether the device has a good disk on either node, as far as it knows.
    pub(super) fn has_data(&self, host: usize) -> bool {
        self.replicas[host].device.has_data()
    }

    /// Returns the blocks that the device reads, which a diskless device fetches from its peer.
    pub(super) fn visible_blocks(&self, host: usize) -> Blocks {
        let Replica { device, peer, .. } = &self.replicas[host];
        let is_remote = device.is_connected() && device.disk != MirrorDisk::UpToDate;
        self.replicas[if is_remote { *peer } else { host }].storage.blocks
    }

    /// Returns whether the filesystem is mounted and responds, as starting a container requires.
    pub(super) fn is_usable(&self, host: usize) -> bool {
        let Replica { device, peer, .. } = &self.replicas[host];
        let can_read = device.has_disk() || self.replicas[*peer].device.has_disk();
        device.is_mounted && device.has_data() && !device.is_blocked() && can_read
    }

    pub(super) fn start_container(&mut self, host: usize) {
        self.replicas[host].device.has_container = true;
        self.ledger.check_serving(host, &self.visible_blocks(host));
    }

    /// Kills the container. Returns whether it has exited, which a pending write prevents.
    pub(super) fn stop_container(&mut self, host: usize) -> bool {
        self.replicas[host].device.has_container = false;
        !self.has_pending_write(host)
    }

    pub(super) fn has_container(&self, host: usize) -> bool {
        self.replicas[host].device.has_container
    }

    pub(super) fn has_pending_write(&self, host: usize) -> bool {
        self.replicas[host].device.pending.is_some()
    }

    pub(super) fn saved(&self, host: usize) -> &SavedState {
        &self.replicas[host].saved
    }

    pub(super) fn peer(&self, host: usize) -> usize {
        self.replicas[host].peer
    }

    pub(super) fn disk(&self, host: usize) -> MirrorDisk {
        self.replicas[host].device.disk
    }

    pub(super) fn is_connected(&self, host: usize) -> bool {
        self.replicas[host].device.is_connected()
    }

    pub(super) fn is_linked(&self, host: usize) -> bool {
        self.replicas[host].device.is_linked()
    }

    pub(super) fn is_suspended(&self, host: usize) -> bool {
        self.replicas[host].device.is_suspended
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

    /// Returns whether `host` is connected, and both disks are up to date.
    pub(super) fn is_in_sync(&self, host: usize) -> bool {
        let disks = [host, self.peer(host)].map(|member| self.disk(member));
        self.is_linked(host) && disks == [MirrorDisk::UpToDate; 2]
    }

    /// Returns whether `host` is connected to an identical copy, and both have the given size.
    pub(super) fn is_replicated(&self, host: usize, size_bytes: u64) -> bool {
        let [own, other] = [host, self.peer(host)].map(|member| &self.replicas[member].storage);
        self.is_in_sync(host)
            && own.blocks == other.blocks
            && own.device_bytes.min(other.device_bytes) >= size_bytes
    }

    /// Returns a generation UUID that no copy has had. Resyncs derive others by counting up.
    fn new_generation(&mut self, host: usize) -> u32 {
        self.generations[host] += 1;
        (self.generations[host] * N as u32 + host as u32) << 8
    }

    /// Begins a generation that the peer lacks, unless the bitmap already tracks one.
    fn diverge(&mut self, host: usize) {
        if self.replicas[host].storage.generations.bitmap == 0 {
            let uuid = self.new_generation(host);
            self.replicas[host].storage.generations.rotate(uuid);
        }
    }
}
