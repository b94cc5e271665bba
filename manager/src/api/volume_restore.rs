//! Selects the snapshot and the log for the restore of one volume, and starts that restore.

use std::time::SystemTime;

use shoal_core::backup::check;
use shoal_core::backup::record::wal_signers;
use shoal_core::backup_policy;
use shoal_core::restore::replay::{self, Archive, Replay};
use shoal_core::restore::restore_point::snapshots_by;
use shoal_core::restore::volume_restore::{Selection, needs_snapshot_time, start_restore};
use shoal_core::rules::lookup;
use shoal_core::store::{Store, Volume};
use shoal_proto::Timestamp;
use shoal_proto::v1::{
    BackupSource, RestoreVolumeRequest, VolumeOperationStatus, VolumeSnapshot, VolumeSnapshots,
};
use shoal_proto::volume::snapshot::{select, skipped_warning};
use tonic::Status;

use super::Api;

/// A request for a restore, with what a listing has told about its data.
#[derive(Default)]
struct Located {
    request: RestoreVolumeRequest,
    snapshot: Option<VolumeSnapshot>,
    selection: Selection,
    warnings: Vec<String>,
}

impl Api {
    pub(super) async fn handle_restore_volume(
        &self,
        request: RestoreVolumeRequest,
    ) -> Result<VolumeOperationStatus, Status> {
        if request.at.is_some() && !request.snapshot.is_empty() {
            return Err(Status::invalid_argument("select either a snapshot or a time, not both"));
        }
        let Located { request, snapshot, selection, warnings } = self.locate_data(request).await?;

        let mut status = VolumeOperationStatus::default();
        if !request.dry_run {
            let started = self.change_operation(|store, context, changes| {
                start_restore(store, &request, &selection, context, changes)
            });
            status = started.await?.into_inner();
        }
        status.warnings.extend(warnings);
        status.snapshot = snapshot;
        status.replay_until = selection.replay.and_then(|replay| replay.plan.time);
        Ok(status)
    }

    /// Adds the repository to a request for a snapshot that a manual backup has put elsewhere.
    /// Also pins the request to a snapshot if it asks for the latest, which only the record can tell,
    /// if it is a deployer's, or if it needs the snapshot's time.
    async fn locate_data(&self, mut request: RestoreVolumeRequest) -> Result<Located, Status> {
        let store = self.store().await?;
        let is_restricted = self.is_deployer() && backup_policy::config(&store).is_some();
        let is_latest = request.snapshot.is_empty();
        let must_list =
            is_latest || is_restricted || request.dry_run || needs_snapshot_time(&store, &request);

        let mut source = request.source.clone().unwrap_or_default();
        if let [only] = &check::sources(&store, &source)[..]
            && !must_list
        {
            request.source = Some(only.clone());
            return Ok(Located { request, ..Located::default() });
        }

        let volume = record_of(&store, &source);
        let wants_log = is_latest && (request.at.is_some() || replay::is_lost(&store, volume));
        let mut warnings = Vec::new();
        let (all, replay) = match volume.map(|volume| volume.backup.wal.is_some()) {
            Some(true) if wants_log => self.choose_replay(&store, &source, request.at).await?,
            _ => {
                let all = self.volume_snapshots(&source).await?;
                // A volume that has been deleted, or is another cluster's, may have a log too.
                match wants_log && has_bases(&all) {
                    true => self.choose_replay(&store, &source, request.at).await?,
                    false => (all, None),
                }
            }
        };
        if let Some(at) = request.at.filter(|_| replay.is_none() && has_bases(&all)) {
            warnings
                .push(format!("the saved log does not reach {at}, so this restores a snapshot"));
        }
        let found = match &replay {
            Some(replay) => replay.base.clone(),
            None => choose_snapshot(&request, volume, &all, &mut warnings)?,
        };

        source.repository = found.repository.clone().or(source.repository);
        request.source = Some(source);
        request.snapshot.clone_from(&found.id);
        let time = replay.as_ref().map_or(found.created_at, |replay| replay.plan.time);
        Ok(Located {
            request,
            snapshot: Some(found),
            selection: Selection { time, replay },
            warnings,
        })
    }

    /// Lists a database's snapshots, and chooses the log that brings it to `at` or to its end.
    async fn choose_replay(
        &self,
        store: &Store,
        source: &BackupSource,
        at: Option<Timestamp>,
    ) -> Result<(VolumeSnapshots, Option<Replay>), Status> {
        if let Some((volume, at)) = record_of(store, source).zip(at) {
            self.save_log(store, volume, at).await;
        }

        // The record is read first, so the listings have all that it names.
        let store = &self.store().await?;
        let (node, repository) = self.repository_query(store, source)?;
        let (all, log) =
            tokio::try_join!(self.volume_snapshots(source), self.read_log(node, &repository))?;
        // The record is about the volume's own repository.
        let volume = record_of(store, source).filter(|_| source.repository.is_none());
        let signers = wal_signers(store, &repository.location, &all.snapshots);
        let archive =
            Archive::new((&source.volume, volume), store, all.snapshots.clone(), (&log, &signers));

        let chosen = match (at, select(&all.snapshots, "", &all.instance)) {
            (Some(at), _) => archive.until(at, SystemTime::now()),
            (None, Ok(latest)) => archive.to_end(latest),
            (None, Err(_)) => Ok(None),
        };
        Ok((all, chosen.map_err(|error| Status::failed_precondition(error.to_string()))?))
    }
}

fn has_bases(all: &VolumeSnapshots) -> bool {
    all.snapshots.iter().any(|snapshot| snapshot.wal_base.is_some())
}

fn record_of<'a>(store: &'a Store, source: &BackupSource) -> Option<&'a Volume> {
    lookup::volume(store, &source.volume).ok().map(|volume| &**volume)
}

/// Returns the snapshot that the request names, or else the latest by its time.
fn choose_snapshot(
    request: &RestoreVolumeRequest,
    volume: Option<&Volume>,
    all: &VolumeSnapshots,
    warnings: &mut Vec<String>,
) -> Result<VolumeSnapshot, Status> {
    let fail = |text: String| {
        Status::failed_precondition([&[text][..], &all.warnings[..]].concat().join("; "))
    };
    let fitting =
        snapshots_by(&all.snapshots, request.at).map_err(|error| fail(error.to_string()))?;
    let found = select(fitting, &request.snapshot, &all.instance);
    let found = found.map_err(|error| fail(error.to_string()))?;

    if request.snapshot.is_empty() {
        let is_last = volume.is_some_and(|volume| found.id.starts_with(&volume.backup.snapshot_id));
        if !all.warnings.is_empty() && !is_last {
            return Err(fail("the latest snapshot cannot be found; give an ID".to_owned()));
        }
        warnings.extend(skipped_warning(fitting, found));
    }
    Ok(found.clone())
}
