//! Finds the data that a stack's restore leaves out.
//!
//! A backup of a stack or of the cluster stores its findings in its run, because a scheduled run has
//! no request.

#[cfg(test)]
mod tests;

use shoal_proto::v1::ConsequenceKind as Kind;

use super::Review;
use crate::backup_policy;
use crate::store::Key;

pub(super) fn detect(review: &mut Review<'_>) {
    if !review.wants(Kind::OmittedData) {
        return;
    }

    let Review { before, after, written, .. } = *review;
    for key in written {
        let Key::Restore(id) = key else { continue };
        let restore = after.restores().find(|restore| restore.id == *id);
        // A restore that keeps the present data replaces no volume.
        let Some(restore) = restore.filter(|found| !found.status.volumes.is_empty()) else {
            continue;
        };
        for (subject, reason) in backup_policy::unrecorded_data(before, &restore.status.stack) {
            review.add(Kind::OmittedData, &subject, &format!("leaves out {subject}: {reason}"));
        }
    }
}
