//! The steps of the node that the record names as the standby.

use shoal_proto::v1::{MirrorConnection, MirrorStandby, MirrorState};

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

        match mirror.state() {
            MirrorState::Standalone => {
                self.disconnect()?;
                self.seal(standby)?;
                self.grow()
            }
            MirrorState::FailingOver | MirrorState::Unspecified => self.disconnect(),
            _ if self.is_unproven(&standby.attachment_id) => self.disconnect(),
            MirrorState::Syncing => self.catch_up(),
            MirrorState::Protected | MirrorState::Switching => {
                self.connect()?;
                self.stay_in_sync()
            }
        }
    }

    /// Saves the proof that this disk durably has everything that it received before its exclusion.
    fn seal(&mut self, standby: &MirrorStandby) -> Outcome<D> {
        let is_recorded = self.device.attachment_id == standby.attachment_id;
        if !standby.sealing || !is_recorded || self.saved.seal == standby.seal {
            return Ok(());
        }
        self.driver.flush()?;
        self.save(|saved| saved.seal = standby.seal)
    }

    fn catch_up(&mut self) -> Outcome<D> {
        // A resync begins only once the primary has the size of the record.
        if self.device.connection() == MirrorConnection::Standalone {
            let size = self.assignment.mirror.size_bytes;
            self.act(|driver| driver.match_primary_size(size))?;
        }
        self.connect()?;

        // The device is not observed again after this, so no report is newer than the flush.
        if self.device.is_connected() && self.device.is_up_to_date() {
            self.driver.flush()?;
            self.save(|saved| saved.reverted = false)?;
        }
        self.stay_in_sync()
    }
}
