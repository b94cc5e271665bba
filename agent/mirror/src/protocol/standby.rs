//! The steps of the node that the record names as the standby.

use shoal_proto::v1::{MirrorStandby, MirrorState};

use super::{Error, Outcome, Replica};
use crate::{Contents, Driver};

impl<D: Driver> Replica<'_, D> {
    pub(super) fn stand_by(&mut self) -> Outcome<D> {
        let mirror = self.assignment.mirror;
        let Some(standby) = &mirror.standby else { return Ok(()) };
        if self.device.primary {
            self.tear_down()?;
        }

        if self.saved.generation != Some(mirror.standby_count) {
            // In other states, the primary would take an empty peer as proof that it lacks nothing.
            if mirror.state() != MirrorState::Standalone {
                return Err(Error::Missing);
            }
            self.create(if standby.first { Contents::Zeros } else { Contents::Unknown })?;
        }
        self.attach()?;

        let is_recorded = self.device.attachment_id == standby.attachment_id;
        match mirror.state() {
            MirrorState::Standalone => {
                self.disconnect()?;
                if is_recorded {
                    self.seal(standby)?;
                }
                self.grow()
            }
            MirrorState::FailingOver | MirrorState::Unspecified => {
                self.disconnect()?;
                // The leader may choose a copy whose resync has only just finished.
                if is_recorded && standby.unproven {
                    self.driver.flush()?;
                }
                Ok(())
            }
            _ if self.device.is_connected() => self.replicate(),
            MirrorState::Syncing if is_recorded && !self.has_connected() => self.begin_resync(),
            _ => self.disconnect(),
        }
    }

    /// Saves the proof that this disk durably has everything that it received before its exclusion.
    fn seal(&mut self, standby: &MirrorStandby) -> Outcome<D> {
        if !standby.sealing || self.saved.seal == standby.seal {
            return Ok(());
        }
        self.driver.flush()?;
        self.save(|saved| saved.seal = standby.seal)
    }

    fn begin_resync(&mut self) -> Outcome<D> {
        // A resync begins only once the primary has the size of the record.
        if self.is_disconnected() {
            let size = self.assignment.mirror.size_bytes;
            self.act(|driver| driver.match_primary_size(size))?;
        }
        self.connect()?;

        // No report shows a connected copy that has not gone through these steps.
        if self.device.is_connected() { self.replicate() } else { Ok(()) }
    }

    /// Does the work of a connected standby.
    fn replicate(&mut self) -> Outcome<D> {
        self.keep_connection()?;

        // The device is not observed again after this, so no report is newer than the flush.
        let is_syncing = self.assignment.mirror.state() == MirrorState::Syncing;
        if is_syncing && self.device.is_up_to_date() {
            self.driver.flush()?;
            self.save(|saved| saved.reverted = false)?;
        }
        self.stay_in_sync()
    }
}
