//! Turns a restore point into an exact time, to which the logs of its databases are replayed
//! (docs/internals/continuous-backups.md#the-rest-of-the-stack).

use std::time::SystemTime;

use shoal_proto::Timestamp;
use shoal_proto::v1::{BackupSummary, ServiceSpec, VolumeSnapshot};
use shoal_proto::volume::snapshot;

use super::past_revision::{Completions, fits, is_used_by, revision_at, specs};
use super::select::describe_time;
use super::{PointError, RestorePoint, VolumePoint, images_of, inconsistency_warning};
use crate::backup::run;
use crate::backup_policy;
use crate::orchestrator::finished_work;
use crate::restore::replay::{self, Archive};
use crate::stack::history;
use crate::store::{Store, Volume};
use crate::volume::wal::time_of;

/// The use of a restore point.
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
    /// When the revision's one-shot services had completed, unless the point's store tells that.
    pub(super) completions: Option<Completions>,
    /// The backup that may have the images which no node has, if the point has no backup.
    pub image_backup: Option<BackupSummary>,
}

impl RestorePoint {
    /// Returns the stack with the revision that ran at `at`, or that runs now, and with its present
    /// volumes. Returns `None` if that revision is gone, or has a service or a mount that is.
    #[must_use]
    pub fn from_history(store: &Store, stack: &str, at: Option<Timestamp>) -> Option<Self> {
        let mut point = Self::new(store, stack)?;
        if let Some(at) = at {
            let (revision, _) = revision_at(store, stack, time_of(Some(at)))?;
            point.revision = Some(revision).filter(|revision| fits(revision, store))?;
        }
        point.images = images_of(&point.revision);

        for volume in store.volumes().filter(|volume| run::is_in_scope(store, volume, stack)) {
            let Ok(policy) = backup_policy::effective(store, volume, None) else { continue };
            if is_used_by(&point.revision, volume) {
                point.volumes.push(VolumePoint::new(volume, policy, store.instance()));
            }
        }
        Some(point)
    }

    /// Returns whether a one-shot service that stays as it is has completed after the exact time.
    pub(crate) fn precedes_results(&self, current: &Store) -> bool {
        let running = history::as_running(current, &self.revision.snapshot.name);
        let Some((exact, running)) = self.exact.as_ref().zip(running) else { return false };

        let is_unchanged = |now: &&ServiceSpec| {
            specs(&self.revision).any(|then| (&then.name, &then.task) == (&now.name, &now.task))
        };
        let unchanged = specs(&running).filter(is_unchanged);
        let services = unchanged.filter_map(|spec| current.service_by_name(&spec.name));
        let mut completions = services.map(|service| finished_work::completed_at(current, service));
        completions.any(|completed_at| time_of(completed_at) > time_of(Some(exact.time)))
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
            // The log of a backup that has been turned off can still be replayed.
            let has_log = point.is_continuous() || point.volume.backup.wal.is_some();
            has_log
                && point.has_snapshots()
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
                format!(
                    "the saved log of {volume} does not reach {at}, so it gets a backup instead"
                )
            }));
            return Ok(());
        };

        let service = chosen.service(specs(&self.revision), &volume.source)?;
        point.job.snapshot.clone_from(&chosen.base.id);
        point.created_at = chosen.plan.time;
        replay::add_to_job(&mut point.job, chosen.plan, service);
        Ok(())
    }

    /// Makes the point exact if a log has been chosen, and decides what becomes of the other volumes.
    /// Volumes that have no snapshot afterwards need [`Self::choose`]. `at` is the user's selection.
    pub fn make_exact(&mut self, current: &Store, at: Option<Timestamp>, purpose: Purpose) {
        let replayed = self.volumes.iter().filter(|point| point.job.replay.is_some());
        let times = replayed.filter_map(|point| point.created_at);
        let Some(time) = times.max_by_key(|time| time_of(Some(*time))) else { return };
        let completions = self.choose_revision(current, at, time);

        // A file without a row is harmless, but a row without its file is a fault. A database whose
        // log lacks the requested time returns to a snapshot.
        let stays = |point: &mut VolumePoint| {
            let needs_snapshot = at.is_some() && point.is_continuous() && point.has_snapshots();
            point.job.replay.is_none()
                && purpose == Purpose::Restore
                && !needs_snapshot
                && !replay::is_lost(current, record_of(current, &point.volume))
        };
        let kept: Vec<Volume> =
            self.volumes.extract_if(.., stays).map(|point| point.volume).collect();
        self.warnings.extend(kept.iter().filter(|volume| volume.holds_data()).map(|volume| {
            format!(
                "{volume} keeps its present data, because no log is replayed for it; for a \
                 snapshot, restore the volume itself (\"ctl volume restore\")"
            )
        }));

        // A clone starts without data that was never saved, and says so. A restore fails.
        self.volumes.retain(|point| {
            point.has_snapshots() || (purpose == Purpose::Restore && point.volume.holds_data())
        });
        for point in self.volumes.iter_mut().filter(|point| point.job.replay.is_none()) {
            point.job.snapshot.clear();
        }
        self.exact = Some(ExactTime { time, kept, completions, image_backup: None });
    }

    /// Gives the point the revision that ran at `time`, if that is known and suits the point's store.
    /// Returns the completions of its one-shot services, unless that store has them.
    fn choose_revision(
        &mut self,
        current: &Store,
        at: Option<Timestamp>,
        time: Timestamp,
    ) -> Option<Completions> {
        // The lost data of a stack that still runs gets the present revision.
        if at.is_none() && self.backup.is_none() {
            return None;
        }
        let found = revision_at(current, &self.revision.snapshot.name, time_of(Some(time)));
        if let Some((revision, completions)) = found.filter(|(found, _)| fits(found, &self.store)) {
            self.images = images_of(&revision);
            self.revision = revision;
            return completions;
        }

        let backup = self.backup.as_ref()?;
        self.warnings.push(format!(
            "the stack gets revision {} from the backup of {}, because a later one is no longer known; \
             the data has the migrations of any deploy from then until {}",
            self.revision.id.number,
            describe_time(backup.created_at),
            describe_time(Some(time))
        ));
        None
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

    fn is_continuous(&self) -> bool {
        self.job.policy.iter().any(|policy| policy.is_continuous())
    }

    fn has_snapshots(&self) -> bool {
        self.volume.backup.succeeded_at.is_some() || !self.job.snapshot.is_empty()
    }
}

fn record_of<'a>(current: &'a Store, saved: &Volume) -> Option<&'a Volume> {
    let record = current.volume(saved.id).or_else(|| current.volume_by_name(&saved.unique_name()));
    record.map(|record| &**record)
}
