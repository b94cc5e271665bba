//! The replication connection: handshake, resync and loss of the peer.

use std::time::Duration;

use shoal_proto::v1::MirrorConnection::{self, Connected, Connecting, Standalone};
use shoal_proto::v1::MirrorDisk::{Consistent, Diskless, Inconsistent, Unspecified, UpToDate};
use shoal_proto::volume::mirror::{PING_INTERVAL, PING_TIMEOUT};

use super::generations::Extent;
use super::{BLOCK_KIB, Replica, Resource};
use crate::sim::mirrors::ledger::{ALL_BLOCKS, COLD_BLOCK};
use crate::sim::mirrors::world::{Fault, World};

/// How long a primary waits for a peer that responds to pings, but completes no write (`ko-count`).
const WRITE_TIMEOUT: Duration = Duration::from_secs(18);

/// The result of comparing two copies.
#[derive(Debug, Clone, Copy)]
enum Handshake {
    NoResync,
    Resync { source: usize, extent: Extent },
    Refused,
}

fn has_stall(hosts: [usize; 2], world: &World) -> bool {
    hosts.iter().any(|host| world.has(*host, Fault::Stall))
}

impl Resource {
    /// Returns whether both ends have the same connection, and packets get through.
    pub(super) fn reaches_peer(&self, host: usize, world: &World) -> bool {
        let own = &self.replicas[host].device;
        own.is_connected()
            && self.replicas[own.peer].device.socket == own.socket
            && world.can_replicate(host)
            && world.can_replicate(own.peer)
    }

    /// Returns whether the peer is reachable, and neither disk has stalled.
    pub(super) fn can_transfer(&self, host: usize, world: &World) -> bool {
        let peer = self.replicas[host].device.peer;
        self.reaches_peer(host, world) && !has_stall([host, peer], world)
    }

    pub(super) fn step_connection(&mut self, host: usize, world: &mut World) {
        let own = &self.replicas[host].device;
        let (peer, other) = (own.peer, &self.replicas[own.peer].device);
        let has_path = world.can_replicate(host) && world.can_replicate(peer);
        let is_expected = other.connection == Connecting
            && other.peer == host
            && other.credentials == own.credentials
            && !has_stall([host, peer], world);
        let is_write_overdue = own.pending.is_some()
            && world.has(peer, Fault::Stall)
            && world.now >= own.pending_since + WRITE_TIMEOUT;

        match own.connection {
            Connected if is_write_overdue => self.close(host, Connecting, world),
            Connected if self.reaches_peer(host, world) => self.receive_state(host, world),
            // A reachable peer that has closed its socket resets the connection.
            Connected if world.now >= own.timeout_at || has_path && world.rng.chance(50) => {
                self.close(host, Connecting, world);
            }
            Connecting if has_path && is_expected && world.rng.chance(25) => {
                self.shake_hands(host, peer, world);
            }
            _ => {}
        }
    }

    fn receive_state(&mut self, host: usize, world: &mut World) {
        let other = &self.replicas[self.replicas[host].device.peer];
        let (peer_disk, is_peer_primary) = (other.device.disk, other.device.is_primary);
        let has_caught_up = other.storage.is_consistent;
        let peer_generation = other.storage.generations.current;
        let Replica { storage, device, .. } = &mut self.replicas[host];
        device.timeout_at = world.now + PING_TIMEOUT + PING_INTERVAL * world.pick(&[1, 2]);
        device.has_event |= std::mem::replace(&mut device.peer_disk, peer_disk) != peer_disk;
        // Packets arrive in order, so a later failure of the peer's disk does not hide this.
        if device.is_sync_source && has_caught_up {
            storage.generations.retire_bitmap();
            (storage.bitmap, storage.has_crashed) = (0, false);
        }
        match (device.disk, peer_disk) {
            (UpToDate, Diskless) if device.is_primary || is_peer_primary => {
                storage.generations.diverge(world.rng.next());
            }
            (Diskless, UpToDate) => device.exposed_generation = peer_generation,
            _ => {}
        }
        device.is_sync_source &= peer_disk == Inconsistent;
    }

    /// Drops this end of the connection.
    pub(super) fn close(&mut self, host: usize, next: MirrorConnection, world: &mut World) {
        let device = &mut self.replicas[host].device;
        if device.is_connected() && device.peer_disk != Inconsistent {
            device.peer_disk = Unspecified;
            // The fencing policy is an option of the disk.
            if device.is_primary && device.has_disk() {
                device.suspended_at = Some(world.now);
            }
        }
        (device.connection, device.socket) = (next, 0);
        (device.is_sync_source, device.has_event) = (false, true);
        device.scan = None;
    }

    /// Starts a new generation, and completes the pending write without the peer.
    pub(super) fn abandon_peer(&mut self, host: usize, world: &mut World) {
        let replica = &mut self.replicas[host];
        if replica.device.has_disk() {
            replica.storage.generations.diverge(world.rng.next());
        }
        self.complete_write(host, world);
    }

    fn shake_hands(&mut self, a: usize, b: usize, world: &mut World) {
        let handshake = self.compare(a, b);
        world.log(format_args!("{}: host-{a} meets host-{b}: {handshake:?}", self.name));
        if !matches!(handshake, Handshake::Refused) {
            self.agree_on_size(a);
        }

        match handshake {
            Handshake::Refused => {
                self.close(a, Standalone, world);
                // The other side may see only a closed socket, and keep trying.
                return self.close(b, world.pick(&[Standalone, Connecting]), world);
            }
            Handshake::Resync { source, extent } => self.begin_resync(source, extent, world),
            Handshake::NoResync => {
                for (own, other) in [(a, b), (b, a)] {
                    // A peer that has rebooted may have lost writes that it had confirmed.
                    let device = &self.replicas[own].device;
                    let is_suspended = device.suspended_at.is_some() && device.has_disk();
                    if is_suspended && self.disk(other) == Consistent {
                        return self.abandon_peer(own, world);
                    }
                }
            }
        }
        let socket = world.rng.next();
        for host in [a, b] {
            let device = &mut self.replicas[host].device;
            (device.connection, device.socket) = (Connected, socket);
            (device.suspended_at, device.has_event) = (None, true);
            if device.disk == Consistent {
                device.disk = UpToDate;
            }
            if device.pending.is_some() {
                device.transferred_kib += BLOCK_KIB;
                device.pending_since = world.now;
            }
        }
        self.receive_state(a, world);
        self.receive_state(b, world);
    }

    /// Grows both devices to the smaller storage. The cold block stands for the new blocks, which
    /// such a growth marks for a resync.
    fn agree_on_size(&mut self, host: usize) {
        let pair = self.pair(host);
        if pair.iter().all(|replica| replica.device.has_disk()) {
            let size_bytes = pair[0].storage.size_bytes.min(pair[1].storage.size_bytes);
            for Replica { storage, .. } in pair {
                storage.bitmap |= u8::from(storage.device_bytes < size_bytes) << COLD_BLOCK;
                storage.device_bytes = size_bytes;
            }
        }
    }

    fn compare(&self, a: usize, b: usize) -> Handshake {
        let (first, second) = (&self.replicas[a], &self.replicas[b]);
        let sides = [(a, first, second), (b, second, first)];
        if first.refuses(second) || second.refuses(first) {
            return Handshake::Refused;
        }
        if !first.device.has_disk() || !second.device.has_disk() {
            return Handshake::NoResync;
        }
        let (ours, theirs) = (&first.storage.generations, &second.storage.generations);
        let is_equal = ours.current == theirs.current;
        let lead = ours.lead_over(theirs).map(|extent| (sides[0], extent));
        let lead = lead.or(theirs.lead_over(ours).map(|extent| (sides[1], extent)));
        let extent = lead.map(|(_, extent)| extent).or(is_equal.then_some(Extent::ChangedBlocks));
        let Some(extent) = extent.or(ours.divergence(theirs)) else { return Handshake::Refused };
        let find = |test: fn(&Replica) -> bool| sides.into_iter().find(|side| test(side.1));
        let source = if first.storage.is_consistent != second.storage.is_consistent {
            find(|replica| replica.storage.is_consistent)
        } else if lead.is_some() || !is_equal {
            lead.map(|(side, _)| side)
        } else if let Some(crashed) = find(|replica| replica.storage.has_crashed) {
            find(|replica| replica.device.is_primary).or(Some(crashed))
        } else {
            return Handshake::NoResync;
        };
        match source {
            Some((source, own, other)) if own.storage.is_consistent && !other.device.is_primary => {
                Handshake::Resync { source, extent }
            }
            _ => Handshake::Refused,
        }
    }

    fn begin_resync(&mut self, host: usize, extent: Extent, world: &mut World) {
        let [source, target] = self.pair(host);
        source.storage.bitmap |= match extent {
            Extent::ChangedBlocks => target.storage.bitmap,
            Extent::AllBlocks => ALL_BLOCKS,
        };
        source.device.is_sync_source = true;
        target.storage.bitmap = source.storage.bitmap;
        target.storage.generations.current =
            source.storage.generations.begin_resync(world.rng.next());
        (target.device.disk, target.storage.is_consistent) = (Inconsistent, false);
    }

    /// Copies one block, or ends the resync on the target. The source notices that a step later.
    pub(super) fn step_resync(&mut self, host: usize, world: &mut World) {
        if !self.replicas[host].device.is_sync_source || !self.can_transfer(host, world) {
            return;
        }
        let [source, target] = self.pair(host);
        if target.device.disk != Inconsistent || world.rng.chance(30) {
            return;
        }
        if source.storage.bitmap != 0 {
            let block = source.storage.bitmap.trailing_zeros() as usize;
            return self.resync_block(host, block);
        }

        target.storage.generations = source.storage.generations;
        target.storage.generations.retire_bitmap();
        (target.storage.is_consistent, target.storage.has_crashed) = (true, false);
        (target.device.disk, target.device.has_event) = (UpToDate, true);
    }

    fn resync_block(&mut self, host: usize, block: usize) {
        let has_checksums = self.replicas[host].device.has_checksums;
        let is_readable =
            if has_checksums { self.read_on_both(host, block) } else { self.read(host, block) };
        if !is_readable {
            return;
        }
        self.comparisons += u64::from(block == COLD_BLOCK);

        let [source, target] = self.pair(host);
        if !has_checksums || target.storage.blocks[block] != source.storage.blocks[block] {
            target.storage.blocks[block] = source.storage.blocks[block];
            source.device.transferred_kib += BLOCK_KIB;
            target.device.transferred_kib += BLOCK_KIB;
        }
        source.storage.bitmap &= !(1 << block);
        target.storage.bitmap = source.storage.bitmap;
    }

    /// Reads a block for its checksum on both ends. Returns whether both have succeeded.
    pub(super) fn read_on_both(&mut self, host: usize, block: usize) -> bool {
        self.read(self.replicas[host].device.peer, block) && self.read(host, block)
    }

    /// Returns whether the block is readable, and otherwise detaches the disk.
    fn read(&mut self, host: usize, block: usize) -> bool {
        let replica = &mut self.replicas[host];
        if !replica.storage.can_read(block) {
            replica.detach();
        }
        replica.device.has_disk()
    }

    pub(super) fn pair(&mut self, host: usize) -> [&mut Replica; 2] {
        let peer = self.replicas[host].device.peer;
        self.replicas.get_disjoint_mut([host, peer]).expect("a host should not be its own peer")
    }
}

impl Replica {
    /// Returns whether this side ends the handshake before it compares the generations.
    fn refuses(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.device, &other.device);
        let are_both_primary = own.is_primary && theirs.is_primary;
        if are_both_primary || own.has_checksums != theirs.has_checksums {
            true
        } else if own.has_disk() {
            let would_shrink = other.storage.size_bytes < self.storage.device_bytes;
            self.storage.is_consistent && theirs.has_disk() && would_shrink
        } else {
            own.is_primary && own.exposed_generation != other.storage.generations.current
        }
    }
}
