//! Reports a new snapshot to the leader, which records it and decides which snapshots expire.
//!
//! Nothing is deleted before the leader has committed that, so an interrupted deletion never looks
//! like a loss.

use shoal_proto::v1::{BackupResult, ReportVolumeStepRequest, SavedSnapshot, VolumeSnapshot};
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::run::{REPORT_RETRY_INTERVAL, REPORT_TIMEOUT};
use super::{Job, StepError};
use crate::backup::{Backup, BackupError};

/// Number of the newest snapshots that a report names, so that it fits into one message.
const MAX_LISTED: usize = 10_000;

/// Completes the backup of the volume `name`, whose snapshot `result` describes.
pub(super) async fn record_and_expire(
    job: &Job,
    name: &str,
    backup: &Backup<'_>,
    mut result: BackupResult,
) -> Result<BackupResult, StepError> {
    let listed = backup.snapshots().await?;
    result.snapshot_id = full_id(&listed, &result.snapshot_id)?;
    let saved = SavedSnapshot {
        volume: name.to_owned(),
        id: result.snapshot_id.clone(),
        listed: abridge(listed, &result.snapshot_id),
    };

    let expired = report(job, saved).await?;
    Ok(backup.expire(expired, result).await)
}

/// Completes the ID that restic has printed. Anyone could forge a snapshot with the same short ID.
fn full_id(listed: &[VolumeSnapshot], prefix: &str) -> Result<String, BackupError> {
    Ok(shoal_proto::volume::snapshot::select(listed, prefix, "")?.id.clone())
}

/// Returns the newest snapshots and the snapshot `new_id`, with only the fields that the leader needs.
fn abridge(listed: Vec<VolumeSnapshot>, new_id: &str) -> Vec<VolumeSnapshot> {
    let first = listed.len().saturating_sub(MAX_LISTED);
    let mut abridged = Vec::new();
    for (index, mut snapshot) in listed.into_iter().enumerate() {
        if index >= first || snapshot.id == new_id {
            snapshot.node.clear();
            snapshot.revisions.clear();
            snapshot.labels.clear();
            abridged.push(snapshot);
        }
    }
    abridged
}

/// Sends the report until a leader has recorded or rejected it. Returns the expired snapshots.
async fn report(job: &Job, saved: SavedSnapshot) -> Result<Vec<String>, StepError> {
    let request = ReportVolumeStepRequest {
        operation_id: job.operation.id.clone(),
        phase: job.operation.phase,
        saved: Some(saved),
        ..ReportVolumeStepRequest::default()
    };

    loop {
        if let Some(mut leader) = job.node().leader_client.leader(REPORT_TIMEOUT).await {
            match timeout(REPORT_TIMEOUT, leader.report_volume_step(request.clone())).await {
                Ok(Ok(response)) => return Ok(response.into_inner().expired),
                Ok(Err(status))
                    if matches!(status.code(), Code::InvalidArgument | Code::OutOfRange) =>
                {
                    return Err(StepError::NotRecorded(status.message().to_owned()));
                }
                _ => {}
            }
        }
        sleep(REPORT_RETRY_INTERVAL).await;
    }
}
