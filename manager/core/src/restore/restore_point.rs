//! Resolves a stack and a time to what a restore or a clone needs: a revision, its images and one
//! snapshot per volume. Every part that is not from the selected backup comes with a warning.

mod exact;
mod past_revision;
mod select;

use std::collections::BTreeSet;

use shoal_proto::Timestamp;
use shoal_proto::v1::{
    BackupJob, BackupPolicy, BackupRunVolume, BackupSummary, SnapshotDoubt, VolumeSnapshot,
};
use shoal_proto::volume::snapshot::{self, SelectError};

pub use exact::{ExactTime, Purpose};
use select::{describe_time, is_by};
pub use select::{select, snapshots_by};

use crate::backup::history::is_of_other_revision;
use crate::backup::run::{self, contents};
use crate::backup_policy::{self, PolicyError};
use crate::orchestrator::finished_work;
use crate::restore::replay::ReplayError;
use crate::stack::history;
use crate::store::{Service, StackRevision, Store, Volume};
use crate::volume::wal::time_of;

/// The reason why there is no restore point.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum PointError {
    #[error("there is no backup of {0}; check the list of backups (\"ctl backup ls\")")]
    NoBackup(String),
    #[error(
        "the repository has no backup of the cluster; check its location, or wait until the first \
         backup is complete"
    )]
    NoClusterBackup,
    #[error("there is no backup from {at} or earlier; the oldest is from {oldest}")]
    TooEarly { at: String, oldest: String },
    #[error("{count} backups of {subject} have the ID {id:?}; the newest are {newest}")]
    NoUniqueMatch { subject: String, id: String, count: usize, newest: String },
    #[error(
        "every backup of {subject} is dated in the future or was not recorded by this cluster; check \
         the clock, or select one by its ID, such as {newest}"
    )]
    NoneTrusted { subject: String, newest: String },
    #[error("select a backup either by its ID or by a time, not both")]
    IdAndTime,
    #[error("several clusters have written backups to this repository; select one by its ID: {0}")]
    Histories(String),
    #[error(
        "stack {0} has no backups: the cluster has no backup policy, and no deployed volume of the \
         stack has its own repository"
    )]
    NoPolicy(String),
    #[error(
        "volume {0} has no snapshot of that time; select another backup, or restore single \
         volumes (\"ctl volume restore\")"
    )]
    NoSnapshot(String),
    #[error("volume {0}: {1}")]
    Snapshot(String, SelectError),
    #[error(transparent)]
    Policy(#[from] PolicyError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
}

/// A stack as a backup has it.
#[derive(Debug, Clone)]
pub struct RestorePoint {
    /// The backup. `None` without a cluster policy, or if the stack's own history has the revision of
    /// an exact time; `store` is then the current one.
    pub backup: Option<BackupSummary>,
    /// The cluster state in the backup.
    pub store: Store,
    /// The stack as it ran. Its payloads have their data.
    pub revision: StackRevision,
    /// The volumes that have a snapshot.
    pub volumes: Vec<VolumePoint>,
    /// The revision's images that the backup may have.
    pub images: Vec<String>,
    /// The platforms of the revision's images, once they have been looked up.
    pub image_platforms: Vec<shoal_proto::v1::ImagePlatforms>,
    /// Notes on parts that are missing, or are from another time or cluster.
    pub warnings: Vec<String>,
    /// Set if the log of a database is replayed. The point is then that instant, and not a backup.
    pub exact: Option<ExactTime>,
}

/// One volume of a [`RestorePoint`].
#[derive(Debug, Clone)]
pub struct VolumePoint {
    /// The volume's record in the backup.
    pub volume: Volume,
    /// The parameters of its restore. Until [`RestorePoint::choose`], the snapshot may be empty.
    pub job: BackupJob,
    /// When the snapshot was taken.
    pub created_at: Option<Timestamp>,
}

impl VolumePoint {
    fn new(volume: &Volume, policy: BackupPolicy, instance: &str) -> Self {
        let job = BackupJob {
            accept_dump: policy.load.is_some(),
            policy: Some(policy),
            instance: instance.to_owned(),
            ..BackupJob::default()
        };
        Self { volume: volume.clone(), job, created_at: None }
    }

    /// Returns whether the repository is the cluster's, where a deleted volume of the same name may
    /// have belonged to another stack.
    fn shares_repository(&self) -> bool {
        let mut repositories = self.job.policy.iter().flat_map(|policy| &policy.repository);
        repositories.any(|repository| !repository.key_name.is_empty())
    }
}

impl RestorePoint {
    /// Returns the point of `stack` in `backup`, whose state is `archived`.
    ///
    /// # Errors
    ///
    /// Fails if the state does not have the stack, or the repository of one of its volumes.
    pub fn from_backup(
        current: &Store,
        archived: &Store,
        backup: &BackupSummary,
        stack: &str,
    ) -> Result<Self, PointError> {
        let missing = || PointError::NoBackup(format!("stack {stack}"));
        let run = &archived.backup_run(&backup.id).ok_or_else(missing)?.run;
        let record = archived.stack_by_name(stack).ok_or_else(missing)?;
        let mut point = Self::new(archived, stack).ok_or_else(missing)?;
        point.backup = Some(backup.clone());
        point.warnings.extend(run::deploys::warning(archived, run, record));

        if let Some(replaced) = contents::replaced_revision(archived, run, record) {
            point.revision = history::with_data(archived, replaced);
            point.warnings.push(format!(
                "the stack was deployed during the backup; using revision {}, which ran when its \
                 first volume was backed up",
                replaced.id.number
            ));
        }

        point.images = images_of(&point.revision);
        let tags: BTreeSet<_> = point.images.iter().filter(|name| !name.contains('@')).collect();
        point.warnings.extend(tags.iter().map(|name| {
            format!("image {name} has no digest, so a node that has this tag uses its own image")
        }));

        for entry in run.volumes.iter().filter(|entry| entry.revisions.contains_key(stack)) {
            point.add_volume(current, entry)?;
        }
        Ok(point)
    }

    /// Returns the current stack with those of its volumes that have their own repository.
    ///
    /// # Errors
    ///
    /// Fails if there is no such volume.
    pub fn from_volumes(store: &Store, stack: &str) -> Result<Self, PointError> {
        let missing = || PointError::NoPolicy(stack.to_owned());
        let mut point = Self::new(store, stack).ok_or_else(missing)?;
        point.warnings.push(run::VOLUMES_ONLY.to_owned());
        for volume in store.volumes().filter(|volume| run::is_in_scope(store, volume, stack)) {
            let Ok(policy) = backup_policy::effective(store, volume, None) else { continue };
            point.volumes.push(VolumePoint::new(volume, policy, store.instance()));
        }
        if point.volumes.is_empty() { Err(missing()) } else { Ok(point) }
    }

    /// Returns whether the point has the data of a mount source.
    pub(crate) fn has(&self, source: &str) -> bool {
        self.provided().any(|volume| crate::volume::mounts::overlap(&volume.source, source))
    }

    /// Returns the volumes that receive data, or that keep their present data on purpose.
    pub(crate) fn provided(&self) -> impl Iterator<Item = &Volume> {
        let kept = self.exact.iter().flat_map(|exact| &exact.kept);
        self.volumes.iter().map(|saved| &saved.volume).chain(kept)
    }

    /// Returns when a one-shot service in the point's store has completed, if the point's data has its
    /// results. `has_data` tests a mount source.
    pub(crate) fn completion(
        &self,
        service: &Service,
        has_data: impl Fn(&str) -> bool,
    ) -> Option<Timestamp> {
        let completed_at = match self.exact.as_ref().and_then(|exact| exact.completions.as_ref()) {
            Some(completions) => *completions.get(&service.spec.name)?,
            None => finished_work::completed_at(&self.store, service)?,
        };
        let is_in_time =
            self.exact.iter().all(|exact| time_of(Some(completed_at)) <= time_of(Some(exact.time)));
        (is_in_time && finished_work::writes_to_copy(service, has_data)).then_some(completed_at)
    }

    /// Returns whether `volume`, a record in the backup, had data that the backup neither has nor was
    /// told to leave out.
    pub(crate) fn lacks(&self, volume: &Volume) -> bool {
        // A volume may be younger than an exact time, or than the last backup.
        if self.exact.is_some() && self.backup.is_none() {
            return false;
        }

        let id = self.backup.as_ref().map_or("", |backup| backup.id.as_str());
        let is_saved = self.provided().any(|provided| provided.id == volume.id);
        let is_opted_out =
            backup_policy::declared_for(&self.store, volume).is_some_and(|(_, own)| own.disabled);
        !is_saved && !is_opted_out && run::had_data(&self.store, id, volume)
    }

    fn new(store: &Store, stack: &str) -> Option<Self> {
        Some(Self {
            backup: None,
            store: store.clone(),
            revision: history::as_running(store, stack)?,
            volumes: Vec::new(),
            images: Vec::new(),
            image_platforms: Vec::new(),
            warnings: Vec::from_iter(run::uncovered(store, stack)),
            exact: None,
        })
    }

    /// Adds a volume of the backup, unless it has never been backed up. Its snapshot is set only if
    /// the backup guarantees that it is consistent and restorable.
    fn add_volume(&mut self, current: &Store, entry: &BackupRunVolume) -> Result<(), PointError> {
        let record = entry.volume_id.parse().ok().and_then(|id| self.store.volume(id));
        let record = record
            .filter(|volume| entry.snapshot().is_some() || volume.backup.succeeded_at.is_some());
        let Some(volume) = record.map(|volume| &**volume) else { return Ok(()) };

        let mut policy = backup_policy::for_restore(&self.store, &volume.name, Some(volume), None)?;
        if let Some(archived) =
            policy.repository.as_mut().filter(|repository| !repository.key_name.is_empty())
            && let Some(moved) = backup_policy::keyed_repository(current, &archived.key_name)
        {
            // The repositories may have been copied to another location since the backup.
            *archived = moved;
        }

        // A load command may have been added or corrected since, when a restore needed it.
        let declared = backup_policy::declared_for(current, volume).map(|(_, declared)| declared);
        if let Some(declared) = declared.filter(|declared| {
            declared.load.is_some() && (policy.load.is_none() || declared.dump == policy.dump)
        }) {
            policy.load.clone_from(&declared.load);
        }

        // Without a load command, only the repository tells whether the snapshot is restorable.
        let is_certain = run::follows_cluster_retention(&self.store, &policy)
            && (policy.dump.is_none() || policy.load.is_some());
        let mut point = VolumePoint::new(volume, policy, self.store.instance());
        if let Some(result) =
            entry.snapshot().filter(|result| is_certain && result.inconsistency.is_empty())
        {
            point.job.snapshot.clone_from(&result.snapshot_id);
            point.created_at = entry.started_at;
        }
        self.volumes.push(point);
        Ok(())
    }

    /// Chooses among `snapshots` for the volume at `index`, for which the backup guarantees no
    /// consistent snapshot. `at` and `id` are the user's selection.
    ///
    /// # Errors
    ///
    /// Fails if no snapshot fits, or if those that fit belong to several histories.
    pub fn choose(
        &mut self,
        index: usize,
        mut snapshots: Vec<VolumeSnapshot>,
        at: Option<Timestamp>,
        id: &str,
    ) -> Result<(), PointError> {
        let Some(point) = self.volumes.get_mut(index) else { return Ok(()) };
        let run_id = self.backup.as_ref().map_or(id, |backup| backup.id.as_str());
        add_missing_tags(&self.store, &point.volume, &mut snapshots);
        trust_last_snapshot(&point.volume, &mut snapshots);
        if self.exact.is_some() {
            return self.choose_nearest(index, snapshots);
        }

        let is_of_run =
            |snapshot: &VolumeSnapshot| !run_id.is_empty() && snapshot.run_id.starts_with(run_id);
        let is_selected_by_id = self.backup.is_none() && !id.is_empty();
        // Either only the snapshots of the selected run qualify, or else all those up to `limit`.
        let is_exact = is_selected_by_id
            || snapshots.iter().any(|snapshot| snapshot.is_trusted() && is_of_run(snapshot));
        let selected = self.backup.as_ref().filter(|_| !id.is_empty());
        let limit = at.or(selected.and_then(|backup| backup.created_at));
        let mut fitting = snapshots.clone();
        fitting.retain(|snapshot| {
            if is_exact { is_of_run(snapshot) } else { is_by(snapshot.created_at, limit) }
        });

        let volume = &point.volume;
        if !is_exact && point.shares_repository() {
            fitting.retain(|snapshot| volume.is_source_of(snapshot));
        }
        if let Some(backup) = self.backup.as_ref().filter(|_| !is_exact) {
            self.warnings.extend(drop_later_deploys(&self.store, backup, volume, &mut fitting));
        }

        if fitting.is_empty() {
            return Err(PointError::NoSnapshot(volume.name.clone()));
        }
        let chosen = snapshot::select(&fitting, "", &point.job.instance)
            .map_err(|error| PointError::Snapshot(volume.name.clone(), error))?;

        self.warnings.extend(snapshot::skipped_warning(&fitting, chosen));
        if !is_exact {
            let time = describe_time(chosen.created_at);
            self.warnings.push(format!("{volume} has its own snapshot, taken at {time}"));
        }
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

fn images_of(revision: &StackRevision) -> Vec<String> {
    let images =
        past_revision::specs(revision).flat_map(|spec| &spec.task).flat_map(contents::images_of);
    images.map(|(name, _)| name.to_owned()).collect()
}

/// Drops the snapshots that follow a deploy which `backup` lacks. Returns a warning if the newest
/// snapshot is among them.
fn drop_later_deploys(
    store: &Store,
    backup: &BackupSummary,
    volume: &Volume,
    snapshots: &mut Vec<VolumeSnapshot>,
) -> Option<String> {
    let follows_deploy = |snapshot: &VolumeSnapshot| {
        !is_by(snapshot.created_at, backup.created_at)
            && is_of_other_revision(store, volume, &snapshot.revisions)
    };
    let warning = snapshots.last().filter(|newest| follows_deploy(newest)).map(|newest| {
        format!(
            "the newer snapshot {:.8} of {volume} is from a later deploy; to keep the current \
             revision, restore only the volume (\"ctl volume restore\")",
            newest.id
        )
    });

    snapshots.retain(|snapshot| !follows_deploy(snapshot));
    warning
}

/// Trusts the last snapshot that the backup's record `volume` names. The present cluster has no
/// record of it if the backup is that of another cluster, or is newer than its own restored state.
fn trust_last_snapshot(volume: &Volume, snapshots: &mut [VolumeSnapshot]) {
    for snapshot in snapshots {
        if snapshot.id == volume.backup.snapshot_id && snapshot.doubt() == SnapshotDoubt::Unrecorded
        {
            snapshot.set_doubt(SnapshotDoubt::Unspecified);
        }
    }
}

/// Completes the snapshots of release 0.1, which have no tags, from the results of the stored runs.
fn add_missing_tags(store: &Store, volume: &Volume, snapshots: &mut [VolumeSnapshot]) {
    let id = volume.id.to_string();
    for run in store.backup_runs().map(|record| &record.run) {
        if let Some(entry) = run.volumes.iter().find(|entry| entry.volume_id == id)
            && let Some(result) = entry.snapshot()
            && let Some(untagged) =
                snapshots.iter_mut().find(|snapshot| snapshot.is_untagged(&result.snapshot_id))
        {
            untagged.run_id.clone_from(&run.id);
            untagged.inconsistent = !result.inconsistency.is_empty();
        }
    }
}

/// Warns of the inconsistent snapshot `chosen`, and names the last consistent snapshot before it.
fn inconsistency_warning(
    volume: &Volume,
    chosen: &VolumeSnapshot,
    all: &[VolumeSnapshot],
) -> String {
    let earlier = all.iter().take_while(|snapshot| snapshot.id != chosen.id);
    let last = earlier
        .filter(|snapshot| {
            snapshot.is_trusted() && !snapshot.inconsistent && snapshot.instance == chosen.instance
        })
        .last();
    let alternative = last.map_or("no earlier snapshot is consistent".to_owned(), |snapshot| {
        format!(
            "the last consistent snapshot is {:.8} ({})",
            snapshot.id,
            describe_time(snapshot.created_at)
        )
    });
    format!(
        "the snapshot of {volume} was taken while in use and may be inconsistent; {alternative}"
    )
}
