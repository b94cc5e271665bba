//! Finds the data that a backup or restore leaves out.
//!
//! A backup of a stack or of the cluster stores the same findings in its run, because a scheduled
//! run has no request.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use shoal_proto::v1::{ConsequenceKind as Kind, VolumeOperationKind};

use super::Review;
use crate::store::{Key, Volume};
use crate::volume_operation::backup::policy;

pub(super) fn detect(review: &mut Review<'_>) {
    if !review.wants(Kind::OmittedData) {
        return;
    }

    let Review { before, after, written, .. } = *review;
    let mut gaps = Vec::new();
    let mut users = BTreeSet::new();
    for key in written {
        match key {
            Key::Volume(id) => {
                let started = after.volume(*id).filter(|volume| starts_transfer(review, volume));
                users.extend(started.into_iter().flat_map(|volume| volume.services()));
            }
            Key::Restore(id) => {
                let restore = after.restores().find(|restore| restore.id == *id);
                // A restore that keeps the present data replaces no volume.
                if let Some(restore) = restore.filter(|found| !found.status.volumes.is_empty()) {
                    gaps.extend(policy::unrecorded_data(before, &restore.status.stack));
                }
            }
            _ => {}
        }
    }

    for service in users.into_iter().filter_map(|name| before.service_by_name(name)) {
        gaps.extend(policy::anonymous_volumes(before, service));
    }
    for (subject, reason) in gaps {
        review.add(Kind::OmittedData, &subject, &format!("leaves out {subject}: {reason}"));
    }
}

/// Returns whether the change set starts a backup or restore of the volume.
fn starts_transfer(review: &Review<'_>, volume: &Volume) -> bool {
    use VolumeOperationKind::{Backup, OfflineBackup, Restore};
    let operation = review.started_operation(volume);
    operation.is_some_and(|operation| matches!(operation.kind(), Backup | OfflineBackup | Restore))
}
