//! The step that fills new volumes from volumes that are in use on the same node.

use std::io::{self, Write};

use shoal_files::tree_sync::LocalSync;
use shoal_files::{SafeDir, atomic};

use super::capture::{self, CaptureError, Limits, Pair};
use super::{Job, StepError};
use crate::postgres;

/// Captures the originals into the staging directories and syncs them.
pub(super) async fn fill(job: &Job) -> Result<(), StepError> {
    // After an agent restart, the leader may still commit the report of the previous run.
    let marker = job.node().volumes.restored_marker(&job.operation.id);
    if tokio::fs::try_exists(&marker).await? {
        return Ok(());
    }

    // The capture reads the originals, so give it a job whose step lists those.
    let mut reader = job.clone();
    let mut dirs = Vec::new();
    reader.step.volumes.clear();
    for (name, original) in &job.operation.originals {
        dirs.push(job.empty_staging_dir(name).await?);
        reader.step.volumes.insert(original.name.clone(), original.copy_id.clone());
    }

    capture::run(&reader, move |job, limits| {
        let (volumes, originals) = (&job.node().volumes, &job.operation.originals);
        let roots = dirs.iter().map(|dir| SafeDir::from_path(dir));
        let roots = roots.collect::<io::Result<Vec<_>>>()?;
        let syncs = dirs.iter().map(|dir| LocalSync::new(SafeDir::from_path(dir)?));
        let mut syncs = syncs.collect::<io::Result<Vec<_>>>()?;
        let mut pairs = Vec::new();
        for ((name, original), sync) in originals.iter().zip(&mut syncs) {
            let is_on_device = job.operation.mirrors.contains_key(name);
            pairs.push(Pair { is_on_device, ..Pair::new(job.current_dir(&original.name)?, sync) });
        }
        copy(job, &mut pairs, limits)?;
        dirs.iter().try_for_each(|dir| postgres::reset_copy(dir))?;

        for ((name, original), root) in originals.iter().zip(&roots) {
            // Another operation may have replaced the original meanwhile.
            job.current_dir(&original.name)?;
            if !original.name.starts_with('/') {
                let delivered = volumes.delivered_files(&original.name);
                volumes.set_staged_delivered_files(&job.operation.id, name, &delivered)?;
            }
            rustix::fs::syncfs(root).map_err(io::Error::from)?;
        }
        Ok(atomic::replace(&marker, |file| file.flush())?)
    })
    .await
}

fn copy(job: &Job, pairs: &mut [Pair<'_>], limits: &Limits) -> Result<(), CaptureError> {
    let estimate = capture::approach(job, pairs, limits)?;
    // Only the users of the originals that ask for it are paused.
    let mut pausing = job.clone();
    let (mut paused, mut live) = (Vec::new(), Vec::new());
    for (original, pair) in job.operation.originals.values().zip(pairs) {
        let pair = Pair { source: pair.source.clone(), sync: pair.sync, ..*pair };
        if original.policy.as_ref().is_some_and(|policy| policy.pause) {
            paused.push(pair);
        } else {
            pausing.step.volumes.remove(&original.name);
            live.push(pair);
        }
    }
    capture::check_estimate(&pausing, estimate, limits)?;
    capture::complete_paused(&pausing, &mut paused, limits)?;
    capture::complete(&mut live, limits, None)
}
