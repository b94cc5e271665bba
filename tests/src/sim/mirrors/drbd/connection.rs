//! The replication connection: handshake, resync and loss of the peer.

use shoal_proto::v1::MirrorConnection::{self, Connected, Connecting, Standalone};
use shoal_proto::v1::MirrorDisk::{Consistent, Diskless, Inconsistent, Unspecified, UpToDate};

use super::generations::Extent;
use super::{Replica, Resource};
use crate::sim::mirrors::ledger::{ALL_BLOCKS, COLD_BLOCK};

/// A step that the kernel of one host takes by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    Handshake,
    /// Notices that the other end of the connection is gone.
    NoticeLoss,
    /// Learns the state of the peer's disk.
    ReceiveState,
    /// Copies one block, or ends the resync on the target. The source notices that later.
    Resync,
}

/// The result of comparing two copies.
#[derive(Debug, Clone, Copy)]
enum Handshake {
    NoResync,
    Resync { source: usize, extent: Extent },
    Refused,
}

impl<const N: usize> Resource<N> {
    pub(crate) fn is_enabled(&self, host: usize, event: Event) -> bool {
        let replica = &self.replicas[host];
        let (own, other) = (&replica.device, &self.replicas[replica.peer]);
        match event {
            Event::Handshake => {
                let is_expected = other.peer == host && other.device.port == own.port;
                own.connection == Connecting && other.device.connection == Connecting && is_expected
            }
            Event::NoticeLoss => own.is_broken,
            Event::ReceiveState => own.is_linked(),
            Event::Resync => {
                let is_paused = own.is_resync_paused || other.device.is_resync_paused;
                let is_due = own.is_sync_source && other.device.disk == Inconsistent;
                own.is_linked() && is_due && !is_paused
            }
        }
    }

    /// Takes the step if it is enabled.
    pub(crate) fn apply(&mut self, host: usize, event: Event) {
        match event {
            _ if !self.is_enabled(host, event) => {}
            Event::Handshake => self.shake_hands(host, self.peer(host)),
            Event::NoticeLoss => self.time_out(host),
            Event::ReceiveState => self.receive_state(host),
            Event::Resync => self.step_resync(host),
        }
    }

    /// Gives up the connection, and tries to make another.
    pub(crate) fn time_out(&mut self, host: usize) {
        if self.is_connected(host) {
            self.close(host, Connecting);
        }
    }

    /// Returns the block that the next step of the resync covers.
    pub(crate) fn next_resync_block(&self, host: usize) -> Option<usize> {
        let bitmap = self.replicas[host].storage.bitmap;
        (bitmap != 0).then(|| bitmap.trailing_zeros() as usize)
    }

    fn receive_state(&mut self, host: usize) {
        let other = &self.replicas[self.peer(host)];
        let (peer_disk, is_peer_primary) = (other.device.disk, other.device.is_primary);
        let has_caught_up = other.storage.is_consistent;
        let peer_generation = other.storage.generations.current;

        let Replica { storage, device, .. } = &mut self.replicas[host];
        device.peer_disk = peer_disk;
        // Packets arrive in order, so a later failure of the peer's disk does not hide this.
        if device.is_sync_source && has_caught_up {
            storage.generations.retire_bitmap();
            storage.bitmap = 0;
            storage.has_crashed = false;
        }
        device.is_sync_source &= peer_disk == Inconsistent;

        match (device.disk, peer_disk) {
            (UpToDate, Diskless) if device.is_primary || is_peer_primary => self.diverge(host),
            (Diskless, UpToDate) if device.is_primary => {
                device.exposed_generation = peer_generation
            }
            _ => {}
        }
    }

    /// Leaves the peer with a connection whose other end is gone.
    pub(super) fn break_link(&mut self, host: usize) {
        if self.is_linked(host) {
            let peer = self.peer(host);
            self.replicas[peer].device.is_broken = true;
        }
    }

    /// Drops this end of the connection.
    pub(super) fn close(&mut self, host: usize, next: MirrorConnection) {
        self.break_link(host);
        let device = &mut self.replicas[host].device;
        if device.is_connected() && device.peer_disk != Inconsistent {
            device.peer_disk = Unspecified;
            // The fencing policy is an option of the disk.
            device.is_suspended |= device.is_primary && device.has_disk();
        }

        device.connection = next;
        device.is_broken = false;
        device.is_sync_source = false;
        if next == Standalone {
            // The next `connect` sets these again.
            (device.port, device.secret, device.is_resync_paused) = (0, None, false);
        }
    }

    fn shake_hands(&mut self, a: usize, b: usize) {
        let handshake = self.compare(a, b);
        if !matches!(handshake, Handshake::Refused) {
            self.agree_on_size(a);
        }

        match handshake {
            // The other side may see only a closed socket, and keep trying.
            Handshake::Refused => return self.close(a, Standalone),
            Handshake::Resync { source, extent } => self.begin_resync(source, extent),
            Handshake::NoResync => {
                for (own, other) in [(a, b), (b, a)] {
                    // A peer that has rebooted may have lost writes that it had confirmed.
                    let device = &self.replicas[own].device;
                    let is_suspended = device.is_suspended && device.has_disk();
                    if is_suspended && self.disk(other) == Consistent {
                        return self.diverge(own);
                    }
                }
            }
        }

        for host in [a, b] {
            let device = &mut self.replicas[host].device;
            device.connection = Connected;
            device.is_suspended = false;
            device.was_paired = device.has_disk();
            if device.disk == Consistent {
                device.disk = UpToDate;
            }
            // The pending write is sent again.
            device.traffic += u16::from(device.pending.is_some());
        }
        self.receive_state(a);
        self.receive_state(b);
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

    fn begin_resync(&mut self, host: usize, extent: Extent) {
        let peer = self.peer(host);
        let [source, target] = [host, peer].map(|member| self.replicas[member].storage.blocks);
        self.ledger.check_overwrite(peer, &target, &[source]);

        let [source, target] = self.pair(host);
        source.storage.bitmap |= match extent {
            Extent::ChangedBlocks => target.storage.bitmap,
            Extent::AllBlocks => ALL_BLOCKS,
        };
        source.device.is_sync_source = true;
        source.has_lost_note = false;

        target.storage.bitmap = source.storage.bitmap;
        target.storage.generations.current = source.storage.generations.begin_resync();
        target.storage.is_consistent = false;
        target.device.disk = Inconsistent;
        target.has_lost_note = false;
    }

    fn step_resync(&mut self, host: usize) {
        if let Some(block) = self.next_resync_block(host) {
            return self.resync_block(host, block);
        }

        let [source, target] = self.pair(host);
        target.storage.generations = source.storage.generations;
        target.storage.generations.retire_bitmap();
        (target.storage.is_consistent, target.storage.has_crashed) = (true, false);
        target.device.disk = UpToDate;
    }

    fn resync_block(&mut self, host: usize, block: usize) {
        if !self.read_on_both(host, block) {
            return;
        }
        let [source, target] = self.pair(host);
        target.storage.blocks[block] = source.storage.blocks[block];
        source.storage.bitmap &= !(1 << block);
        target.storage.bitmap = source.storage.bitmap;
    }

    /// Compares a block for a verification. Returns whether it differs, or `None` if it is unreadable.
    pub(crate) fn compare_block(&mut self, host: usize, block: usize) -> Option<bool> {
        self.read_on_both(host, block).then(|| {
            let [own, other] = self.pair(host);
            own.storage.blocks[block] != other.storage.blocks[block]
        })
    }

    /// Marks a block that a verification has found different. DRBD does not repair it.
    pub(crate) fn mark_block(&mut self, host: usize, block: usize) {
        self.pair(host).into_iter().for_each(|replica| replica.storage.bitmap |= 1 << block);
    }

    /// Reads a block for its checksum on both ends. Returns whether both have succeeded.
    fn read_on_both(&mut self, host: usize, block: usize) -> bool {
        self.read(self.peer(host), block) && self.read(host, block)
    }

    /// Returns whether the block is readable, and otherwise detaches the disk.
    fn read(&mut self, host: usize, block: usize) -> bool {
        let replica = &mut self.replicas[host];
        if !replica.storage.can_read(block) {
            replica.detach();
        }
        replica.device.has_disk()
    }

    fn pair(&mut self, host: usize) -> [&mut Replica; 2] {
        let peer = self.peer(host);
        self.replicas.get_disjoint_mut([host, peer]).expect("a host should not be its own peer")
    }
}

impl Replica {
    /// Returns whether this side ends the handshake before it compares the generations.
    fn refuses(&self, other: &Self) -> bool {
        let (own, theirs) = (&self.device, &other.device);
        let is_authentic = own.secret.is_some() && own.secret == theirs.secret;
        let are_both_primary = own.is_primary && theirs.is_primary;
        if !is_authentic || are_both_primary {
            true
        } else if own.has_disk() {
            let would_shrink = other.storage.size_bytes < self.storage.device_bytes;
            self.storage.is_consistent && theirs.has_disk() && would_shrink
        } else {
            own.is_primary && own.exposed_generation != other.storage.generations.current
        }
    }
}
