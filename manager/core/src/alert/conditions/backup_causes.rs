//! Finds the failures of backups and checks that have one cause, such as a wrong S3 key.

use std::collections::BTreeMap;

use shoal_proto::api::time::system_time;
use shoal_proto::v1::AlertCondition::{BackupCheckFailed, BackupFailed};
use shoal_proto::v1::{self, AlertCondition, BackupRunVolume};

use super::effects::node_down;
use super::{ProblemKey, Scan};
use crate::alert::sender::Sender;
use crate::backup::run;
use crate::backup_policy;
use crate::store::{Store, Volume};

/// A condition, a stack, the location of a repository and an error.
type Failure = (AlertCondition, String, String, String);

/// Returns whether the last backup of the cluster lacks only volumes that report their own
/// failures, or that have been backed up since.
pub(super) fn has_only_volume_failures(store: &Store) -> bool {
    let Some(last) = run::last_ended(store) else { return false };
    let has_state = last.saved.as_ref().is_some_and(|saved| saved.missing_images.is_empty());
    let mut failed = last.volumes.iter().filter(|entry| !entry.error.is_empty());
    has_state && last.omissions.is_empty() && failed.all(|entry| has_own_result(store, last, entry))
}

fn has_own_result(store: &Store, last: &v1::BackupRun, entry: &BackupRunVolume) -> bool {
    let volume = entry.volume_id.parse().ok().and_then(|id| store.volume(id));
    let attempted_at = volume.and_then(|volume| volume.backup.attempted_at);
    attempted_at.as_ref().map(system_time) >= last.started_at.as_ref().map(system_time)
}

/// Returns the location of the volume's own repository, or `None` if it uses the cluster's.
fn own_location<'a>(store: &'a Store, volume: &Volume) -> Option<&'a str> {
    let (_, declared) = backup_policy::declared_for(store, volume)?;
    Some(declared.repository.as_ref()?.location.as_str())
}

/// Returns whether the volume has failed in a backup of the cluster that is still in progress.
fn has_failed_in_current_run(store: &Store, volume: &Volume) -> bool {
    let Some(current) = run::running(store) else { return false };
    let id = volume.id.to_string();
    current.volumes.iter().any(|entry| entry.volume_id == id && !entry.error.is_empty())
}

impl Scan<'_> {
    /// Gives the failed backups and checks their possible causes: a node that is down, the cluster's
    /// repository, or the same error of an earlier volume in the stack.
    pub(super) fn backup_causes(&mut self) {
        let store = self.store;
        let mut first_failures = BTreeMap::new();
        for volume in store.volumes() {
            let check_error = volume.backup.check.as_ref().map_or("", |check| check.error.as_str());
            let errors =
                [(BackupFailed, volume.backup.error.as_str()), (BackupCheckFailed, check_error)];
            for (condition, error) in errors.into_iter().filter(|(_, error)| !error.is_empty()) {
                self.add_causes(volume, condition, error, &mut first_failures);
            }
        }
    }

    fn add_causes(
        &mut self,
        volume: &Volume,
        condition: AlertCondition,
        error: &str,
        first_failures: &mut BTreeMap<Failure, ProblemKey>,
    ) {
        let store = self.store;
        let key = (condition, volume.id.to_string());
        let Some(problem) = self.problems.get_mut(&key) else { return };
        problem.causes.extend(volume.node.map(node_down));

        let location = own_location(store, volume);
        if location.is_none() {
            problem.causes.extend(repository_failures(store, condition));
            // The end of the run shows whether the repository is at fault.
            problem.is_expected |= has_failed_in_current_run(store, volume);
        }

        // An error may name the volume's repository, which is below the location.
        let failure = (
            condition,
            problem.alert.subject.stack.clone(),
            location.unwrap_or_default().to_owned(),
            error.replace(volume.name.as_str(), ""),
        );
        let first = first_failures.entry(failure).or_insert_with(|| key.clone());
        if *first != key {
            problem.causes.push(first.clone());
        }
    }
}

/// Returns the problems of the cluster's repository that explain a volume's `condition`.
fn repository_failures(store: &Store, condition: AlertCondition) -> Vec<ProblemKey> {
    let cluster = Sender::from_store(store).id;
    let mut causes = Vec::new();
    if run::last_ended(store).is_some_and(|last| last.saved.is_none()) {
        causes.push((BackupFailed, cluster.clone()));
    }
    if condition == BackupCheckFailed {
        causes.push((BackupCheckFailed, cluster));
    }
    causes
}
