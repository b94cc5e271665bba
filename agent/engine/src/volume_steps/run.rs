//! Runs one step and reports its result to the leader.

use std::time::Duration;

use shoal_proto::v1::{ReportVolumeStepRequest, VolumeOperationKind, VolumePhase};
use tokio::time::{sleep, timeout};

use super::{Job, StepError, archive, convert, copy, restore, save, target};
use crate::node::Node;

/// Interval between checks of whether the users of a volume have stopped.
const HOLDER_POLL_INTERVAL: Duration = Duration::from_millis(10);
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const REPORT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before retrying work that cannot be abandoned.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(job: Job) {
    loop {
        let result = match job.operation.phase() {
            VolumePhase::Stopping => wait_for_users(&job).await.map(|()| String::new()),
            VolumePhase::Committed => job.blocking(install).await.map(|()| String::new()),
            _ => work(&job).await.map_err(|error| match error {
                StepError::DiskFull if job.operation.mirrors.len() == job.step.volumes.len() => {
                    StepError::MirrorFull
                }
                other => other,
            }),
        };
        // A committed operation cannot be abandoned.
        let must_retry = result.is_err() && job.operation.phase() == VolumePhase::Committed;

        report(&job, result).await;
        if !must_retry {
            return;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Runs the online or offline step. A new copy must be synced to disk when this returns.
async fn work(job: &Job) -> Result<String, StepError> {
    job.mount_offline_copies().await?;
    match job.operation.kind() {
        VolumeOperationKind::Move => target::copy(job).await.map(|()| String::new()),
        VolumeOperationKind::Import => archive::extract(job).await.map(|()| String::new()),
        VolumeOperationKind::Backup => back_up_online(job).await,
        VolumeOperationKind::OfflineBackup => save::back_up(job).await,
        VolumeOperationKind::Copy => copy::fill(job).await.map(|()| String::new()),
        VolumeOperationKind::Restore => restore::stage(job).await,
        VolumeOperationKind::Convert => convert::copy(job).await.map(|()| String::new()),
        VolumeOperationKind::Switch | VolumeOperationKind::Unspecified => {
            Err(StepError::NotAssigned)
        }
    }
}

/// Runs an online backup, and tells the leader when it no longer needs the volumes' users. The upload
/// does not wait for that report.
async fn back_up_online(job: &Job) -> Result<String, StepError> {
    // A restart of the agent has lost the capture that it had reported.
    if job.operation.captured {
        report_capture(job, false).await;
    }

    let reporting = async {
        job.state.captured.notified().await;
        report_capture(job, true).await;
        std::future::pending().await
    };
    tokio::select! {
        outcome = Box::pin(save::back_up(job)) => outcome,
        never = reporting => never,
    }
}

async fn report_capture(job: &Job, captured: bool) {
    let request = ReportVolumeStepRequest {
        operation_id: job.operation.id.clone(),
        phase: job.operation.phase,
        captured: Some(captured),
        ..ReportVolumeStepRequest::default()
    };
    send(job.node(), request).await;
}

/// Waits until nothing has the volumes mounted. The volume store already refuses new mounts.
async fn wait_for_users(job: &Job) -> Result<(), StepError> {
    while job.blocking(is_mounted).await? {
        sleep(HOLDER_POLL_INTERVAL).await;
    }
    for name in job.step.volumes.keys() {
        job.node().volumes.flush_device(name).await;
    }
    Ok(())
}

/// Returns whether any of the volumes is mounted on this node.
///
/// # Errors
///
/// Fails if a standalone container has mounted a volume, because the managers cannot stop it.
pub(super) fn is_mounted(job: &Job) -> Result<bool, StepError> {
    let mut is_mounted = false;
    for volume in job.step.volumes.keys() {
        let holders = job.writers(volume);
        if let Some(user) =
            job.standalone.all().into_iter().find(|container| holders.contains(&container.id))
        {
            return Err(StepError::InUse { volume: volume.clone(), container: user.name() });
        }
        // Only plain volumes have holders. For other data, the leader waits for the tasks.
        is_mounted |= !job.node().volumes.holders(volume).is_empty();
    }
    Ok(is_mounted)
}

fn install(job: &Job) -> Result<(), StepError> {
    let volumes = &job.node().volumes;
    for (name, copy_id) in &job.step.volumes {
        volumes.install(name, &volumes.staging_dir(&job.operation.id, name), copy_id)?;
    }
    Ok(())
}

/// Reports the result of the step.
async fn report(job: &Job, result: Result<String, StepError>) {
    let node = job.node();
    let (outcome, error) = match result {
        Ok(outcome) => (outcome, String::new()),
        Err(error) => (String::new(), format!("node {}: {error}", node.name)),
    };
    let operation_id = job.operation.id.clone();
    let phase = job.operation.phase;
    let results = std::mem::take(&mut *job.state.results.lock());
    let request = ReportVolumeStepRequest {
        operation_id,
        phase,
        error,
        outcome,
        results,
        ..Default::default()
    };
    send(node, request).await;
}

/// Sends a report, retrying until a leader has recorded it.
async fn send(node: &Node, request: ReportVolumeStepRequest) {
    loop {
        if let Some(mut leader) = node.leader_client.leader(REPORT_TIMEOUT).await
            && let Ok(Ok(_)) =
                timeout(REPORT_TIMEOUT, leader.report_volume_step(request.clone())).await
        {
            return;
        }
        sleep(REPORT_RETRY_INTERVAL).await;
    }
}

/// Deletes the staging directories of operations that have ended. Never returns.
pub(super) async fn clean_up(node: Node) {
    let mut assigned = node.volume_steps.subscribe();
    assigned.mark_changed();
    while assigned.changed().await.is_ok() {
        let node = node.clone();
        let removed = shoal_spawn::blocking(move || {
            // While the assignments are unknown (`None`), no operation counts as ended.
            let has_ended =
                |id: &str| node.volume_steps.borrow().iter().any(|steps| !steps.contains_key(id));
            node.volumes.remove_staging(node.id, has_ended)
        });
        // A canceled step may still have been writing.
        if let Ok(Err(error)) = removed.await {
            tracing::warn!(%error, "cannot delete an unfinished copy of a volume; retrying");
            sleep(RETRY_INTERVAL).await;
            assigned.mark_changed();
        }
    }
}
