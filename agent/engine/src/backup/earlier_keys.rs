//! Treats the repositories that a volume has had under successive recovery keys as one.
//!
//! Someone who has stolen a replaced key may damage its repositories. That must not hide the other
//! snapshots, or stop new backups.

use shoal_proto::v1::VolumeSnapshot;

use super::listing::{self, Listing};
use super::restic::Restic;
use super::{BackupError, snapshots};

/// Lists the snapshots of all keys, oldest first. Succeeds before the current key's first backup.
pub(super) async fn list_all(restic: &Restic<'_>) -> Result<Listing, BackupError> {
    let (mut all, missing) = match listing::list(restic).await {
        Err(missing @ BackupError::NoRepository { .. }) => (Listing::default(), Some(missing)),
        listed => (listed?, None),
    };
    for earlier in &restic.earlier {
        all.snapshots.extend(readable_snapshots(earlier).await?);
    }

    snapshots::sort(&mut all.snapshots);
    match missing {
        Some(missing) if all.snapshots.is_empty() => Err(missing),
        _ => Ok(all),
    }
}

/// Returns the repository that has the snapshot `id`, which defaults to that of the current key.
pub(super) async fn holder<'r, 'a>(
    restic: &'r Restic<'a>,
    id: &str,
) -> Result<&'r Restic<'a>, BackupError> {
    for earlier in &restic.earlier {
        // A snapshot's ID is the hash of its encrypted file, so no two repositories share one.
        if has(&readable_snapshots(earlier).await?, id) {
            return Ok(earlier);
        }
    }
    Ok(restic)
}

/// Deletes each snapshot from the repository that has it.
pub(super) async fn delete(restic: &Restic<'_>, ids: &[String]) -> Result<(), BackupError> {
    let mut remaining = ids.to_vec();
    for earlier in &restic.earlier {
        if remaining.is_empty() {
            break;
        }
        let listed = readable_snapshots(earlier).await?;
        let own: Vec<String> = remaining.extract_if(.., |id| has(&listed, id)).collect();
        snapshots::delete(earlier, &own).await?;
    }
    snapshots::delete(restic, &remaining).await
}

fn has(listed: &[VolumeSnapshot], id: &str) -> bool {
    listed.iter().any(|snapshot| snapshot.id.starts_with(id))
}

/// Lists the repository of a replaced key. A missing or damaged one has no snapshots.
async fn readable_snapshots(earlier: &Restic<'_>) -> Result<Vec<VolumeSnapshot>, BackupError> {
    match listing::list(earlier).await {
        Err(BackupError::NoRepository { .. }) => Ok(Vec::new()),
        Err(
            error @ (BackupError::WrongPassword { .. }
            | BackupError::Restic { .. }
            | BackupError::Listing(_)
            | BackupError::Refused { .. }
            | BackupError::OutOfMemory { .. }),
        ) => {
            tracing::warn!(%error, "cannot read the backups of a replaced recovery key");
            Ok(Vec::new())
        }
        listed => Ok(listed?.snapshots),
    }
}
