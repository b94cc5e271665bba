//! The identity of one copy of a volume: `VOLUME_ID.GENERATION.RANDOM`.
//!
//! Generations increase, so managers that were restored from an old backup can recognize a copy
//! that is newer than their record. Any node that was once sent the record knows the volume ID and
//! can report a false generation, so a newer copy blocks the volume until an operator decides.

use crate::VolumeId;

/// Returns the identity of a new copy.
#[must_use]
pub fn format(volume: VolumeId, generation: u64, random: u128) -> String {
    format!("{volume}.{generation}.{:08x}", random as u32)
}

/// Returns the ID of the record for which a copy was created.
#[must_use]
pub fn volume(copy_id: &str) -> Option<VolumeId> {
    copy_id.split('.').next()?.parse().ok()
}

/// Returns a copy's generation, or 0 for data without an identity.
#[must_use]
pub fn generation(copy_id: &str) -> u64 {
    copy_id.split('.').nth(1).and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Returns whether both are copies of the same volume and `copy_id` was created after `other`.
#[must_use]
pub fn supersedes(copy_id: &str, other: &str) -> bool {
    volume(copy_id) == volume(other) && generation(copy_id) > generation(other)
}
