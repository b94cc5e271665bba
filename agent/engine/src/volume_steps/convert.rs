//! The steps that copy volumes onto mirrors, or back into plain directories, on their own node.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_files::SafeDir;
use shoal_files::tree_sync::LocalSync;
use shoal_proto::v1::VolumePhase;

use super::capture::{self, Limits};
use super::{Job, StepError, run};

/// An online pass that takes longer is followed by another, to shorten the final pass.
const SHORT_PASS: Duration = Duration::from_secs(2);

/// Brings the staged copies up to date. They are exact and synced after the offline step.
pub(super) async fn copy(job: &Job) -> Result<(), StepError> {
    job.blocking(run::is_mounted).await?;
    for name in job.step.volumes.keys() {
        let name = name.clone();
        if job.operation.phase() == VolumePhase::Offline {
            // Starting over would keep the users stopped for a full copy.
            let copy = job.state.conversions.lock().remove(&name).ok_or(StepError::Restarted)?;
            capture::run(job, move |job, limits| complete(job, &name, copy, limits)).await?;
        } else {
            job.empty_staging_dir(&name).await?;
            capture::run(job, move |job, limits| approach(job, name, limits)).await?;
        }
    }
    Ok(())
}

/// Copies a volume that is in use until the copy no longer gains on the writers.
fn approach(job: &Job, name: String, limits: &Limits) -> Result<(), StepError> {
    let check = || limits.check_canceled();
    let source = SafeDir::from_path(&job.current_dir(&name)?)?;
    let staged = job.node().volumes.staged_data(&job.operation.id, &name);
    let mut copy = LocalSync::new(SafeDir::from_path(&staged)?)?;
    let mut previous = Duration::MAX;
    loop {
        let changed = copy.survey(&source, &check)?.changed_bytes;
        let elapsed = copy.approach(&source, &check)?;
        job.progress.fetch_add(changed, Ordering::Relaxed);
        if elapsed < SHORT_PASS || elapsed > previous / 2 {
            job.state.conversions.lock().insert(name, copy);
            return Ok(());
        }
        previous = elapsed;
    }
}

fn complete(job: &Job, name: &str, mut copy: LocalSync, limits: &Limits) -> Result<(), StepError> {
    let (volumes, id) = (&job.node().volumes, &job.operation.id);
    // syncfs(2) reports the write errors since its descriptor was opened.
    let staged = SafeDir::from_path(&volumes.staged_data(id, name))?;
    copy.complete(&SafeDir::from_path(&job.current_dir(name)?)?, &|| limits.check_canceled())?;
    volumes.set_staged_labels(id, name, &volumes.find(name)?.labels)?;
    volumes.set_staged_delivered_files(id, name, &volumes.delivered_files(name))?;
    Ok(rustix::fs::syncfs(&staged).map_err(io::Error::from)?)
}
