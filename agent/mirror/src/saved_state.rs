//! The state that a node keeps about its copy across reboots.

use serde::{Deserialize, Serialize};
use shoal_proto::v1::{MirrorRoles, MirrorState};

use crate::Assignment;

/// The durable protocol state of one copy. Its JSON form fits into one sector of 512 bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedState {
    /// The highest epoch that the node has acted on.
    pub epoch: u64,
    primary_id: String,
    standby_id: String,
    standalone: bool,
    standby_count: u32,
    /// The largest size that a record has asked for.
    pub(crate) size_bytes: u64,
    /// DRBD's generation UUID when the copy connected for its present resync. While it is set, the
    /// copy does not connect again.
    #[serde(rename = "paired")]
    pub(crate) paired_generation: Option<u64>,
    /// The `standby_count` at which the copy last belonged to the pair. `None` until it is created.
    pub(crate) generation: Option<u32>,
    pub(crate) needs_format: bool,
    /// Whether the primary has promised not to connect before the standby is excluded.
    pub(crate) requests_exclusion: bool,
    /// Number of attempts to connect in this epoch since the last connection.
    pub(crate) attempts: u8,
    /// Whether the disk has gone back to an earlier epoch, and has not been made current since.
    pub(crate) reverted: bool,
    /// The seal of the last planned exclusion of this copy.
    pub(crate) seal: u64,
    /// The last epoch in which the primary marked every block for a comparison.
    #[serde(rename = "marked")]
    pub(crate) marked_epoch: u64,
    /// The last epoch in which DRBD detached the disk.
    #[serde(rename = "disk_failure")]
    pub(crate) disk_failure_epoch: u64,
    /// Whether that has happened since the copy last began to connect.
    pub detached: bool,
    /// Whether the copy has not begun to connect since the mirror was last standalone.
    #[serde(rename = "apart")]
    pub(crate) is_apart: bool,
    /// The last request for a repair of the filesystem that was carried out.
    #[serde(rename = "repair")]
    pub(crate) filesystem_repair: u64,
}

impl SavedState {
    /// Takes over the epoch and the roles of `assignment`.
    pub(crate) fn follow(&mut self, assignment: &Assignment<'_>) {
        let mirror = assignment.mirror;
        let has_lost_epoch = self.generation.is_some() && self.epoch < assignment.saved_epoch();
        let is_adopted = mirror.forced && assignment.is_primary();
        self.reverted = (self.reverted || has_lost_epoch) && !is_adopted;

        if self.epoch != mirror.epoch {
            self.epoch = mirror.epoch;
            self.attempts = 0;
        }
        assignment.primary_id.clone_into(&mut self.primary_id);
        assignment.standby_id().unwrap_or_default().clone_into(&mut self.standby_id);
        self.standalone = mirror.state() == MirrorState::Standalone;
        self.standby_count = mirror.standby_count;
        self.size_bytes = self.size_bytes.max(mirror.size_bytes);

        self.requests_exclusion &= assignment.is_primary() && !self.standalone && !self.reverted;
        if assignment.is_primary() && self.generation.is_some() {
            self.generation = Some(mirror.standby_count);
        }

        self.is_apart |= self.standalone;
        self.detached &= !self.is_apart;
        // The primary first has to leave that generation.
        if self.standalone && !assignment.is_primary() {
            self.paired_generation = None;
        }
    }

    /// Notes that DRBD has detached the disk, so that the other copy may have continued alone.
    pub(crate) fn note_disk_failure(&mut self) {
        self.disk_failure_epoch = self.epoch;
        self.detached = !self.is_apart;
    }

    pub(crate) fn roles(&self) -> MirrorRoles {
        MirrorRoles {
            epoch: self.epoch,
            primary_id: self.primary_id.clone(),
            standby_id: self.standby_id.clone(),
            standalone: self.standalone,
            standby_count: self.standby_count,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_state_fits_into_one_sector() {
        let state = SavedState {
            epoch: u64::MAX,
            primary_id: "p".repeat(25),
            standby_id: "s".repeat(25),
            standby_count: u32::MAX,
            size_bytes: u64::MAX,
            paired_generation: Some(u64::MAX),
            generation: Some(u32::MAX),
            attempts: u8::MAX,
            seal: u64::MAX,
            marked_epoch: u64::MAX,
            disk_failure_epoch: u64::MAX,
            filesystem_repair: u64::MAX,
            ..SavedState::default()
        };
        let length = serde_json::to_vec(&state).unwrap().len();
        assert!(length <= 512, "{length}");
    }
}
