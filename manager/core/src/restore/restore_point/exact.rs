//! Turns a restore point into an exact time, to which the logs of its databases are replayed
//! (docs/internals/continuous-backups.md#the-rest-of-the-stack).

use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::v1::{BackupSummary, VolumeSnapshot};
use shoal_proto::volume::snapshot;

use super::select::describe_time;
use super::{PointError, RestorePoint, VolumePoint, images_of, inconsistency_warning};
use crate::backup::run;
use crate::backup_policy;
use crate::restore::replay::{self, Archive};
use crate::stack::history;
use crate::store::{StackRevision, Store, Volume};
use crate::volume::wal::time_of;

/// What a restore point is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The stack's own data is replaced.
    Restore,
    /// A new stack needs all data.
    Clone,
}

/// The part of a [`RestorePoint`] that replays a log.
#[derive(Debug, Clone, Default)]
pub struct ExactTime {
    /// The time of the databases' data.
    pub time: Timestamp,
    /// The volumes without a log that keep their present data.
    pub kept: Vec<Volume>,
    /// The backup that may have the images which no node has, if the point has no backup.
    pub image_backup: Option<BackupSummary>,
}

impl RestorePoint {
    /// Returns the stack with the revision that ran at `at`, or that runs now, and with the volumes that
    /// have been backed up. Returns `None` if the stack or that revision is gone.
    #[must_use]
    pub fn from_history(store: &Store, stack: &str, at: Option<Timestamp>) -> Option<Self> {
        let mut point = Self::new(store, stack)?;
        if let Some(at) = at {
            point.revision = revision_at(store, &point.revision, time_of(Some(at)))?;
        }
        point.images = images_of(&point.revision);

        for volume in store.volumes().filter(|volume| run::is_in_scope(store, volume, stack)) {
            let Ok(policy) = backup_policy::effective(store, volume, None) else { continue };
            if volume.backup.succeeded_at.is_some() {
                point.volumes.push(VolumePoint::new(volume, policy, store.instance()));
            }
        }
        Some(point)
    }

    /// Returns the indexes of the volumes whose log is to be replayed. Without a time, those are the
    /// databases that a restore finds to be lost.
    #[must_use]
    pub fn databases(
        &self,
        current: &Store,
        at: Option<Timestamp>,
        purpose: Purpose,
    ) -> Vec<usize> {
        let is_replayed = |point: &VolumePoint| {
            let is_lost = || replay::is_lost(current, record_of(current, &point.volume));
            point.job.policy.iter().any(|policy| policy.is_continuous())
                && (at.is_some() || (purpose == Purpose::Restore && is_lost()))
        };
        (0..self.volumes.len()).filter(|index| is_replayed(&self.volumes[*index])).collect()
    }

    /// Chooses the log for the volume at `index`, unless `at` precedes its window or the log adds nothing.
    ///
    /// # Errors
    ///
    /// Fails if the log does not cover the time, or no service of the revision can replay it.
    pub fn choose_log(
        &mut self,
        index: usize,
        mut archive: Archive,
        at: Option<Timestamp>,
        now: SystemTime,
    ) -> Result<(), PointError> {
        let Some(point) = self.volumes.get_mut(index) else { return Ok(()) };
        let volume = &point.volume;
        if point.shares_repository() {
            archive.limit_to(volume);
        }

        let chosen = match at {
            Some(at) => archive.until(at, now)?,
            None => match snapshot::select(archive.snapshots(), "", &point.job.instance) {
                Ok(latest) => archive.to_end(latest)?,
                Err(_) => None,
            },
        };
        let Some(chosen) = chosen else {
            self.warnings.extend(at.map(|at| {
                format!("the saved log of {volume} begins after {at}, so it gets a backup instead")
            }));
            return Ok(());
        };

        let specs = self.revision.snapshot.services.iter().flat_map(|service| &service.spec);
        let service = chosen.service(specs, &volume.source)?;
        point.job.snapshot.clone_from(&chosen.base.id);
        point.created_at = chosen.plan.time;
        replay::add_to_job(&mut point.job, chosen.plan, service);
        Ok(())
    }

    /// Makes the point exact if a log has been chosen, and decides what becomes of the other volumes.
    /// Those that have no snapshot afterwards need [`Self::choose`].
    pub fn make_exact(&mut self, current: &Store, purpose: Purpose) {
        let replayed = self.volumes.iter().filter(|point| point.job.replay.is_some());
        let times = replayed.filter_map(|point| point.created_at);
        let Some(time) = times.max_by_key(|time| time_of(Some(*time))) else { return };

        if let Some(backup) = &self.backup {
            self.warnings.push(format!(
                "the revision that ran at {} is no longer known, so the stack gets revision {} from \
                 the backup of {}; the data has the migrations of any deploy in between",
                describe_time(Some(time)),
                self.revision.id.number,
                describe_time(backup.created_at)
            ));
        }

        // A file without a row is harmless, but a row without its file is a fault.
        let stays = |point: &mut VolumePoint| {
            point.job.replay.is_none()
                && purpose == Purpose::Restore
                && !replay::is_lost(current, record_of(current, &point.volume))
        };
        let kept: Vec<Volume> =
            self.volumes.extract_if(.., stays).map(|point| point.volume).collect();
        self.warnings.extend(kept.iter().map(|volume| {
            format!(
                "{volume} keeps its present data, because no log is replayed for it; to restore a \
                 snapshot, use \"ctl volume restore\""
            )
        }));

        for point in self.volumes.iter_mut().filter(|point| point.job.replay.is_none()) {
            point.job.snapshot.clear();
        }
        self.exact = Some(ExactTime { time, kept, image_backup: None });
    }

    /// Chooses the first snapshot after the exact time for the volume at `index`, or else the last.
    pub(super) fn choose_nearest(
        &mut self,
        index: usize,
        mut snapshots: Vec<VolumeSnapshot>,
    ) -> Result<(), PointError> {
        let time = time_of(self.exact.as_ref().map(|exact| exact.time));
        let Some(point) = self.volumes.get_mut(index) else { return Ok(()) };
        let volume = &point.volume;
        snapshots.retain(|snapshot| {
            snapshot.is_trusted() && (!point.shares_repository() || volume.is_source_of(snapshot))
        });

        // Data that has replaced the volume's since then is not a later state of it.
        let before = snapshots.iter().rfind(|snapshot| time_of(snapshot.created_at) < time);
        let after = snapshots.iter().find(|snapshot| {
            time_of(snapshot.created_at) >= time
                && before.is_none_or(|before| before.history == snapshot.history)
        });
        // A database that is ahead of the others would have the very writes that are to be undone.
        let is_database =
            point.job.policy.iter().any(|policy| policy.is_continuous() || policy.dump.is_some());
        let chosen = if is_database { before.or(after) } else { after.or(before) };
        let chosen = chosen.ok_or_else(|| PointError::NoSnapshot(volume.name.clone()))?;

        let taken_at = describe_time(chosen.created_at);
        self.warnings.push(format!(
            "no log is replayed for {volume}, so it gets its snapshot of {taken_at}"
        ));
        self.warnings
            .extend(chosen.inconsistent.then(|| inconsistency_warning(volume, chosen, &snapshots)));

        if !chosen.dump {
            point.job.policy.get_or_insert_default().dump = None;
        }
        point.job.snapshot.clone_from(&chosen.id);
        point.created_at = chosen.created_at;
        Ok(())
    }
}

impl VolumePoint {
    /// Returns the record that the volume has in the present cluster, if any.
    #[must_use]
    pub fn current_record<'a>(&self, current: &'a Store) -> Option<&'a Volume> {
        record_of(current, &self.volume)
    }
}

fn record_of<'a>(current: &'a Store, saved: &Volume) -> Option<&'a Volume> {
    let record = current.volume(saved.id).or_else(|| current.volume_by_name(&saved.unique_name()));
    record.map(|record| &**record)
}

/// Returns the revision of the stack that ran at `time`, unless it has expired. `running` is the stack
/// as it runs now.
fn revision_at(store: &Store, running: &StackRevision, time: SystemTime) -> Option<StackRevision> {
    let mut revisions = store.stack_revisions(running.id.stack).rev();
    let found = revisions.find(|revision| time_of(Some(revision.meta.created_at)) <= time)?;
    Some(if found.id == running.id { running.clone() } else { history::with_data(store, found) })
}
