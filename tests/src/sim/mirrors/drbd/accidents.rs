//! Changes to a copy that neither DRBD nor the agent notices when they happen.

use super::{Replica, Resource};
use crate::sim::mirrors::ledger::{COLD_BLOCK, Write};
use crate::sim::mirrors::world::World;

/// Number of writes by which two positions must differ. A connection counts resent writes twice.
const POSITION_MARGIN: u64 = 8;

/// One copy in the snapshot of a virtual machine.
pub(crate) struct Image {
    replica: Replica,
    /// The sequence number of the newest write to any copy.
    newest_write: u64,
}

impl Resource {
    /// Deletes the copy and its saved state, as replacing the disk does.
    pub(crate) fn erase(&mut self, host: usize) {
        self.replicas[host] = Replica::default();
    }

    /// Makes the saved state of `host` forget that there has been an epoch after `epoch`.
    pub(crate) fn forget_epochs_after(&mut self, host: usize, epoch: u64) {
        let saved = &mut self.replicas[host].saved;
        saved.epoch = saved.epoch.min(epoch);
    }

    pub(crate) fn image(&self, host: usize) -> Image {
        Image { replica: self.replicas[host].clone(), newest_write: self.ledger.issued }
    }

    /// Replaces the disk of `host`, which must be off.
    pub(crate) fn restore_disk(&mut self, host: usize, image: &Image) {
        self.replicas[host] = image.replica.clone();
        self.replicas[host].lose_power();
    }

    /// Replaces the disk and the memory of `host`. The peer resets the old TCP connection.
    pub(crate) fn restore_memory(&mut self, host: usize, image: &Image, world: &mut World) {
        self.replicas[host] = image.replica.clone();
        self.replicas[host].device.socket = world.rng.next();
    }

    /// Returns whether `host` has saved a position after writes that `image` lacks.
    pub(crate) fn has_position_after(&self, host: usize, image: &Image) -> bool {
        self.replicas[host].storage.position.newest_write > image.newest_write + POSITION_MARGIN
    }

    /// Changes the cold block to a value that the ledger takes for a very new write.
    pub(crate) fn damage(&mut self, host: usize) {
        let garbage = Write { block: COLD_BLOCK, sequence: u64::MAX - host as u64 };
        self.replicas[host].storage.write(garbage);
    }

    pub(crate) fn cold_block(&self, host: usize) -> u64 {
        self.replicas[host].storage.blocks[COLD_BLOCK]
    }

    pub(crate) fn set_bad_sector(&mut self, host: usize, has_bad_sector: bool) {
        self.replicas[host].storage.has_bad_sector = has_bad_sector;
    }
}
