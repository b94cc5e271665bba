//! The steps of the node that the record names as the primary.

use shoal_proto::v1::{MirrorDisk, MirrorState};

use super::{Error, Outcome, Replica};
use crate::{Assignment, Contents, Driver, Promotion};

impl<D: Driver> Replica<'_, D> {
    pub(super) fn serve(&mut self) -> Outcome<D> {
        if self.saved.reverted {
            self.hold_back()
        } else if self.assignment.mirror.state() == MirrorState::Standalone {
            self.serve_alone()
        } else {
            self.serve_paired()
        }
    }

    /// Keeps a copy that is known to be old attached, so that an operator can adopt it.
    fn hold_back(&mut self) -> Outcome<D> {
        // The node may have followed a record that was restored together with the disk.
        if self.device.primary {
            self.tear_down()?;
        }
        self.disconnect()?;
        self.attach()?;
        Err(Error::Reverted)
    }

    fn serve_alone(&mut self) -> Outcome<D> {
        let Assignment { mirror, may_create, .. } = *self.assignment;
        if self.saved.generation.is_none() && may_create {
            self.create(Contents::Zeros)?;
        }
        self.disconnect()?;
        self.attach()?;

        if !self.device.primary {
            let is_usable =
                matches!(self.device.disk(), MirrorDisk::Consistent | MirrorDisk::UpToDate);
            let promotion = if is_usable {
                Promotion::Alone
            } else if mirror.forced {
                Promotion::Forced
            } else {
                return Err(Error::Unusable);
            };
            self.act(|driver| driver.promote(promotion))?;
        }
        if self.device.suspended {
            self.act(D::resume)?;
        }

        if self.saved.needs_format && may_create {
            self.driver.format()?;
            self.save(|saved| saved.needs_format = false)?;
        }
        self.leave_paired_generation()?;
        self.mount()?;
        self.grow()
    }

    /// Makes sure that the standby's copy is of an older generation. DRBD begins none after it has
    /// missed the end of a resync, and would let a diskless primary use that standby's old data.
    fn leave_paired_generation(&mut self) -> Outcome<D> {
        let Some(paired) = self.saved.paired_generation else { return Ok(()) };
        if self.driver.position()?.generation == paired {
            self.act(D::begin_generation)?;
        }
        self.save(|saved| saved.paired_generation = None)
    }

    fn serve_paired(&mut self) -> Outcome<D> {
        let mirror = self.assignment.mirror;
        // A primary whose disk has failed uses the standby's disk until the roles are exchanged.
        let is_in_service = self.device.primary && !self.device.suspended;
        let can_use_peer = self.device.has_current_peer() && (is_in_service || mirror.demoting);
        if !can_use_peer {
            self.attach()?;
        }

        if self.has_every_write() && self.needs_exclusion() {
            return self.request_exclusion();
        }
        if self.saved.requests_exclusion || mirror.state() == MirrorState::FailingOver {
            return self.disconnect();
        }

        if self.device.is_connected() {
            self.keep_connection()?;
        } else if self.may_connect() {
            self.prepare_comparison()?;
            self.connect()?;
        } else {
            return self.disconnect();
        }
        if mirror.demoting {
            return if self.device.primary { self.act(D::demote) } else { Ok(()) };
        }

        // DRBD does not suspend a primary that loses its peer during a resync, although the peer may
        // already consider itself up to date.
        if !self.device.primary && self.device.is_up_to_date() && self.device.has_current_peer() {
            self.act(|driver| driver.promote(Promotion::Connected))?;
        }
        // A verification shows whether a filesystem that cannot be mounted is intact on the standby.
        let mounted = self.mount();
        let synced = self.stay_in_sync();
        mounted.and(synced)
    }

    /// Returns whether the resync has yet to get its connection. The record of a restored cluster
    /// names no attachment, and does not say which blocks to compare.
    fn may_connect(&self) -> bool {
        let mirror = self.assignment.mirror;
        let is_named = mirror.standby.iter().any(|standby| !standby.attachment_id.is_empty());
        let is_due = mirror.state() == MirrorState::Syncing && is_named;
        is_due && self.device.primary && !self.has_connected()
    }

    /// Returns whether the primary's copy is known to have every acknowledged write. The disk state
    /// does not prove that, because a disk may have missed writes while it was detached.
    pub(super) fn has_every_write(&self) -> bool {
        let (device, recorded) = (&self.device, &self.assignment.mirror.primary_attachment_id);
        let is_recorded = !recorded.is_empty() && device.attachment_id == *recorded;
        device.is_up_to_date() && (device.primary || is_recorded)
    }

    /// Returns whether the primary has to continue without its standby.
    fn needs_exclusion(&self) -> bool {
        let (device, mirror) = (&self.device, self.assignment.mirror);
        if mirror.excluding || device.suspended {
            return true;
        }

        match mirror.state() {
            MirrorState::FailingOver => true,
            MirrorState::Syncing if !device.is_connected() => !self.may_connect(),
            MirrorState::Syncing if device.primary => device.peer_disk() == MirrorDisk::Diskless,
            _ => !device.has_current_peer(),
        }
    }

    fn request_exclusion(&mut self) -> Outcome<D> {
        self.disconnect()?;
        // The disk may have failed while the standby still accepted writes.
        if !self.device.is_up_to_date() || self.saved.requests_exclusion {
            return Ok(());
        }

        // A seal says that the copies differ only in later writes, even after a power cut here.
        if self.assignment.mirror.standby.as_ref().is_some_and(|standby| standby.sealing) {
            self.driver.flush()?;
        }
        self.save(|saved| saved.requests_exclusion = true)
    }

    /// Marks every block, once, before the first connection of a resync that compares them all.
    fn prepare_comparison(&mut self) -> Outcome<D> {
        let mirror = self.assignment.mirror;
        let is_comparing = mirror.standby.as_ref().is_some_and(|standby| standby.comparing);
        if !is_comparing || self.saved.marked_epoch == mirror.epoch {
            return Ok(());
        }

        self.disconnect()?;
        self.act(D::mark_all_blocks)?;
        self.save(|saved| saved.marked_epoch = mirror.epoch)
    }

    fn mount(&mut self) -> Outcome<D> {
        if !self.device.primary || self.device.suspended {
            return Ok(());
        }

        let repair = self.assignment.mirror.filesystem_repair;
        if repair != 0 && repair != self.saved.filesystem_repair {
            self.act(D::repair_filesystem)?;
            // The next call mounts, so that the caller sees that this is a new mount.
            return self.save(|saved| saved.filesystem_repair = repair);
        }
        if self.device.mounted { Ok(()) } else { self.act(D::mount) }
    }
}
