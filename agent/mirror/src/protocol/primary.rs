//! The steps of the node that the record names as the primary.

use shoal_proto::v1::{MirrorDisk, MirrorState};

use super::{Error, Outcome, Replica, is_usable};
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
            let promotion = if is_usable(&self.device) {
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
        self.mount()?;
        self.grow()
    }

    fn serve_paired(&mut self) -> Outcome<D> {
        let mirror = self.assignment.mirror;
        // A primary whose disk has failed uses the standby's disk until the roles are exchanged.
        let can_use_peer =
            self.device.has_current_peer() && (self.device.primary || mirror.demoting);
        if !can_use_peer {
            self.attach()?;
        }

        if self.has_every_write() && self.needs_exclusion() {
            return self.request_exclusion();
        }
        let is_unproven = !self.device.primary && self.is_unproven(&mirror.primary_attachment_id);
        let is_failing_over = mirror.state() == MirrorState::FailingOver;
        if self.saved.requests_exclusion || is_failing_over || is_unproven {
            return self.disconnect();
        }

        self.prepare_comparison()?;
        self.connect()?;
        if mirror.demoting {
            return if self.device.primary { self.act(D::demote) } else { Ok(()) };
        }

        // DRBD does not suspend a primary that loses its peer during a resync, although the peer may
        // already consider itself up to date.
        if !self.device.primary && self.device.is_up_to_date() && self.device.has_current_peer() {
            // DRBD's handshake may have resynced this copy from the standby, which flushes nothing.
            if !mirror.checks_copies {
                self.driver.flush()?;
            }
            self.act(|driver| driver.promote(Promotion::Connected))?;
        }
        // A verification shows whether a filesystem that cannot be mounted is intact on the standby.
        let mounted = self.mount();
        let synced = self.stay_in_sync();
        mounted.and(synced)
    }

    /// Returns whether the primary's copy is known to have every acknowledged write. The disk state
    /// does not prove that, because a disk may have missed writes while it was detached.
    fn has_every_write(&self) -> bool {
        let (device, recorded) = (&self.device, &self.assignment.mirror.primary_attachment_id);
        let is_recorded = !recorded.is_empty() && device.attachment_id == *recorded;
        let is_sync_source =
            device.is_connected() && device.peer_disk() == MirrorDisk::Inconsistent;
        device.is_up_to_date() && (device.primary || is_recorded || is_sync_source)
    }

    /// Returns whether the primary has to continue without its standby.
    fn needs_exclusion(&self) -> bool {
        let (device, mirror) = (&self.device, self.assignment.mirror);
        if mirror.excluding || device.suspended {
            return true;
        }

        match mirror.state() {
            MirrorState::FailingOver => true,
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
