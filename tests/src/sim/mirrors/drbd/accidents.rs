//! Changes to a copy that neither DRBD nor the agent notices when they happen, and the assumptions
//! about them (docs/internals/mirrors.md#assumptions). No other code excuses a lost write.

use std::sync::Arc;

use shoal_proto::v1::{MirrorReport, MirrorState, MirrorVerificationResult, VolumeMirror};

use super::{Replica, Resource};
use crate::sim::mirrors::ledger::{COLD_BLOCK, Write};

/// One copy in the snapshot of a virtual machine.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Image {
    pub(crate) host: usize,
    replica: Box<Replica>,
}

/// A volume's record, with the hosts of its copies.
#[derive(Clone, Copy)]
pub(crate) struct Roles<'a> {
    pub(crate) mirror: &'a VolumeMirror,
    pub(crate) primary: usize,
    pub(crate) standby: Option<usize>,
}

impl Image {
    /// Drops the memory, which booting from the snapshot does not use.
    pub(crate) fn without_memory(mut self) -> Self {
        self.replica.lose_power();
        self
    }

    /// Notes that the snapshot has a record of `epoch`, which the node saves when it boots.
    pub(crate) fn with_record(mut self, epoch: u64) -> Self {
        let saved = Arc::make_mut(&mut self.replica.saved);
        saved.epoch = saved.epoch.max(epoch);
        self
    }
}

pub(crate) fn differs(mirror: &VolumeMirror) -> bool {
    mirror.verification.iter().any(|last| last.result() == MirrorVerificationResult::Different)
}

impl<const N: usize> Resource<N> {
    /// Deletes the copy and its saved state, as replacing the disk does.
    pub(crate) fn erase(&mut self, host: usize) {
        self.break_link(host);
        self.replicas[host] = Replica::default();
    }

    pub(crate) fn image(&self, host: usize) -> Image {
        Image { host, replica: Box::new(self.replicas[host].clone()) }
    }

    /// Replaces the disk and, if the image has it, the memory. The peer resets the old connection.
    pub(crate) fn restore(&mut self, image: &Image) {
        self.break_link(image.host);
        let replica = &mut self.replicas[image.host];
        replica.clone_from(&image.replica);
        replica.device.is_broken = replica.device.is_connected();
        if replica.device.is_primary {
            self.ledger.last_intact = Some(replica.peer);
        }
    }

    /// Returns whether booting from `image` now leaves evidence. Shoal must then lose no write, even
    /// if that means to stop. It is assumed that no other snapshot is restored.
    pub(crate) fn would_notice_boot(&self, image: &Image, roles: Roles<'_>) -> bool {
        let (mirror, Replica { saved, storage, .. }) = (roles.mirror, &*image.replica);
        let is_primary = image.host == roles.primary;
        let standby = mirror.standby.clone().unwrap_or_default();
        let saved_epoch = if is_primary { mirror.primary_saved_epoch } else { standby.saved_epoch };
        if !is_primary && roles.standby != Some(image.host) {
            return false;
        }

        let is_protected = mirror.state() == MirrorState::Protected;
        let is_unused = !is_primary && mirror.state() == MirrorState::Standalone;
        let lacks_mark = is_protected && storage.position.epoch < standby.synced_epoch;
        let is_behind = self.has_peer_saved_more(image.host, storage.position.traffic, roles);
        !mirror.restored && (saved.epoch < saved_epoch || is_unused || lacks_mark || is_behind)
    }

    /// Returns whether the standby has evidence that the primary continues from `image`, with its
    /// memory. Only a snapshot from the present connection is suspended before it serves. Until then,
    /// it counts `unanswered` more writes.
    pub(crate) fn would_notice_resume(
        &self,
        image: &Image,
        roles: Roles<'_>,
        unanswered: u16,
    ) -> bool {
        let Replica { storage, device, .. } = &*image.replica;
        let synced_epoch = roles.mirror.standby.as_ref().map(|standby| standby.synced_epoch);
        image.host == roles.primary
            && device.is_primary
            && device.is_linked()
            && Some(storage.position.epoch) >= synced_epoch
            && self.has_peer_saved_more(image.host, device.traffic + unanswered, roles)
    }

    fn has_peer_saved_more(&self, host: usize, traffic: u16, roles: Roles<'_>) -> bool {
        let Some(standby) = &roles.mirror.standby else { return false };
        let position = self.replicas[self.peer(host)].storage.position;
        let is_protected = roles.mirror.state() == MirrorState::Protected && !roles.mirror.restored;
        is_protected
            && self.is_in_sync(host)
            && position.epoch >= standby.synced_epoch
            && position.traffic > traffic
    }

    /// Follows a change of the record. `report` is the last that the leader had from the standby.
    pub(crate) fn apply_assumptions(
        &mut self,
        old: Roles<'_>,
        new: Roles<'_>,
        report: Option<&MirrorReport>,
    ) {
        let is_alone = |roles: Roles<'_>| roles.mirror.state() == MirrorState::Standalone;
        if is_alone(new) && !is_alone(old) && new.primary == old.primary {
            self.excuse_early_exclusion(old, report);
        }
        if differs(new.mirror) && !differs(old.mirror) {
            self.note_difference(new);
        }

        // A standby that is replaced before it has shown its lead leaves an ordinary stale copy.
        let is_replaced = new.standby != old.standby && new.primary == old.primary;
        if is_replaced && !differs(old.mirror) {
            self.ledger.last_intact = None;
        }
    }

    /// Excuses the loss if the leader lets a primary run alone that has continued from a snapshot,
    /// before the standby has reported that. The standby's copy must still be kept.
    fn excuse_early_exclusion(&mut self, roles: Roles<'_>, report: Option<&MirrorReport>) {
        let is_restored = roles.standby.is_some() && self.ledger.last_intact == roles.standby;
        let primary_kib = self.observe(roles.primary).map_or(0, |device| device.transferred_kib);
        // The counts of an earlier connection show nothing.
        let synced_epoch = roles.mirror.standby.as_ref().map_or(0, |standby| standby.synced_epoch);
        let has_reported = report
            .filter(|report| report.epoch == 0 || report.epoch >= synced_epoch)
            .is_some_and(|report| {
                let position = report.position.filter(|position| position.epoch >= synced_epoch);
                let saved_kib = position.map_or(0, |position| position.transferred_kib);
                saved_kib.max(report.transferred_kib) > primary_kib
            });
        if is_restored && !has_reported {
            self.ledger.accept(&self.replicas[roles.primary].storage.durable);
        }
    }

    /// Excuses the loss if a disk fails, its node loses power before it has noted that, and the other
    /// copy shows nothing either: it was interrupted too before it began a generation, or it was
    /// still in its resync.
    pub(super) fn excuse_lost_evidence(&mut self) {
        for failed in self.replicas.iter().filter(|replica| replica.has_lost_note) {
            let other = &self.replicas[failed.peer];
            let (ours, theirs) = (failed.storage.generations, other.storage.generations);
            let has_continued = theirs.bitmap == ours.current;
            let was_in_resync = ours.bitmap != 0 && !has_continued;
            let looks_equal = theirs.current == ours.current && theirs.bitmap == 0;
            if was_in_resync || (looks_equal && !other.device.was_paired) {
                self.ledger.accept(&failed.storage.durable);
            }
        }
    }

    /// Changes the cold block. The service never reads it, so serving this copy is no violation.
    pub(crate) fn damage(&mut self, host: usize) {
        let garbage = Write { block: COLD_BLOCK, sequence: u16::MAX - host as u16 };
        self.replicas[host].storage.write(garbage);
    }

    /// Forbids overwriting an intact standby, once a verification has reported the primary's damage.
    fn note_difference(&mut self, roles: Roles<'_>) {
        let is_damaged = |host| self.block(host, COLD_BLOCK) > 1;
        if is_damaged(roles.primary) && roles.standby.is_some_and(|host| !is_damaged(host)) {
            self.ledger.last_intact = roles.standby;
        }
    }

    pub(crate) fn block(&self, host: usize, block: usize) -> u16 {
        self.replicas[host].storage.blocks[block]
    }

    pub(crate) fn set_bad_sector(&mut self, host: usize, has_bad_sector: bool) {
        self.replicas[host].storage.has_bad_sector = has_bad_sector;
    }

    /// Maps all states that differ only in the number of writes to `block` to one. A copy then has
    /// the last write or lacks it, and traffic beyond `max_traffic` is not counted.
    pub(crate) fn renumber(&mut self, block: usize, max_traffic: u16, image: Option<&mut Image>) {
        let acknowledged = self.ledger.acknowledged[block];
        let replicas = self.replicas.iter_mut().chain(image.map(|image| &mut *image.replica));
        for Replica { storage, device, .. } in replicas {
            for blocks in [&mut storage.blocks, &mut storage.durable] {
                blocks[block] = u16::from(blocks[block] >= acknowledged);
            }
            storage.activity_log = 1 << block;
            device.traffic = device.traffic.min(max_traffic);
        }
        (self.ledger.acknowledged[block], self.ledger.issued) = (1, 1);
    }
}
