//! Decides when repositories are checked, and records the results.
//!
//! A repository is named by its volume's unique name, or by [`CLUSTER_REPOSITORY`].

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::NodeId;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{BackupCheck, BackupPolicy, BackupSource, ReadSnapshotsRequest};
use shoal_proto::volume::snapshot::CLUSTER_REPOSITORY;

use super::snapshot_query;
use crate::backup_policy::{self, PolicyError};
use crate::clock_random::Context;
use crate::rules::lookup;
use crate::store::text::{MAX_TEXT_LEN, truncate};
use crate::store::{Changes, Cluster, Node, Store, Volume};
use crate::volume_operation::OperationError;

/// Time between checks, unless the policy has a schedule for them.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Longest delay before repeating a check that could not read the repository.
const RETRY_INTERVAL: Duration = Duration::from_secs(3600);

/// A repository to which this cluster has saved a snapshot.
#[derive(Debug)]
pub struct Repository {
    /// The name that selects the repository.
    pub name: String,
    /// The results of its checks.
    pub status: BackupCheck,
    /// The policy, if it asks for regular checks.
    scheduled_by: Option<BackupPolicy>,
}

impl Repository {
    /// Returns whether the repository is checked regularly.
    #[must_use]
    pub fn is_scheduled(&self) -> bool {
        self.scheduled_by.is_some()
    }

    /// Returns when the next check is due, or `None` if its schedule has not begun.
    #[must_use]
    pub fn due_at(&self) -> Option<SystemTime> {
        let own = self.scheduled_by.as_ref()?;
        let last = system_time(&self.status.scheduled_at?);
        let checks = BackupPolicy { schedule: own.check_schedule.clone(), ..own.clone() };
        let next = backup_policy::schedule(&checks)
            .ok()
            .flatten()
            .and_then(|schedule| schedule.after(last));
        let next = next.unwrap_or(last + DEFAULT_INTERVAL);
        Some(if self.status.error.is_empty() { next } else { next.min(last + RETRY_INTERVAL) })
    }
}

/// A change in the state of a repository's check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The schedule of checks begins.
    Scheduled,
    /// The check ran, and found this damage. Empty if it found none.
    Checked(String),
    /// The repository could not be read, for this reason.
    Failed(String),
}

/// Returns the repository of the cluster state, followed by those of the volumes.
#[must_use]
pub fn repositories(store: &Store) -> Vec<Repository> {
    let is_scheduled =
        |policy: &BackupPolicy| !policy.schedule.is_empty() || !policy.check_schedule.is_empty();
    let new = |name: String, policy: Option<BackupPolicy>| Repository {
        status: status(store, &name),
        name,
        scheduled_by: policy.filter(is_scheduled),
    };

    let has_state =
        |_: &&BackupPolicy| store.backup_runs().any(|record| record.run.saved.is_some());
    let cluster = backup_policy::cluster_policy(store).filter(has_state);
    let mut all =
        Vec::from_iter(cluster.map(|own| new(CLUSTER_REPOSITORY.into(), Some(own.clone()))));

    for volume in store.volumes().filter(|volume| volume.backup.succeeded_at.is_some()) {
        if backup_policy::has_policy(store, volume) {
            all.push(new(volume.unique_name(), backup_policy::effective(store, volume, None).ok()));
        } else if !volume.backup.manual_repositories.is_empty() {
            all.push(new(volume.unique_name(), None));
        }
    }
    all
}

/// Returns whether the node that writes to a repository is able to check it at present.
#[must_use]
pub fn is_reachable(store: &Store, name: &str) -> bool {
    let node = lookup::volume(store, name).ok().and_then(|volume| store.node(volume.node?));
    name == CLUSTER_REPOSITORY || node.is_some_and(|node| node.is_connected())
}

/// Returns the results of a repository's checks.
#[must_use]
pub fn status(store: &Store, name: &str) -> BackupCheck {
    let status = match name {
        CLUSTER_REPOSITORY => {
            store.cluster().and_then(|cluster| cluster.state.backup_check.clone())
        }
        _ => lookup::volume(store, name).ok().and_then(|volume| volume.backup.check.clone()),
    };
    status.unwrap_or_default()
}

/// Returns `source` once for each repository that may have its snapshots: the policy's, and those
/// of manual backups. The first is the repository that checks read. The result is never empty.
#[must_use]
pub fn sources(store: &Store, source: &BackupSource) -> Vec<BackupSource> {
    let volume = lookup::volume(store, &source.volume).ok().filter(|_| source.repository.is_none());
    let Some(volume) = volume.filter(|volume| !volume.backup.manual_repositories.is_empty()) else {
        return vec![source.clone()];
    };

    let manual = volume.backup.manual_repositories.iter().cloned();
    let mut all = Vec::from_iter(
        manual.map(|repository| BackupSource { repository: Some(repository), ..source.clone() }),
    );
    if backup_policy::effective(store, volume, None).is_ok() {
        all.insert(0, source.clone());
    } else if backup_policy::for_restore(store, &volume.name, Some(volume), None).is_ok() {
        all.push(source.clone());
    }
    all
}

/// Returns the node that opens a repository, and what it needs for that. Only `manager` is given
/// the password of the cluster state.
///
/// # Errors
///
/// Fails if there is no valid repository or the node does not exist.
pub fn query<'a>(
    store: &'a Store,
    source: &BackupSource,
    manager: NodeId,
) -> Result<(&'a Arc<Node>, ReadSnapshotsRequest), OperationError> {
    if source.volume != CLUSTER_REPOSITORY {
        let mut source = source.clone();
        if source.default_node.is_empty() {
            source.default_node = manager.to_string();
        }
        return snapshot_query(store, &source);
    }

    let repository = backup_policy::cluster_repository(store);
    let repository = repository.ok_or_else(|| PolicyError::Missing("the cluster state".into()))?;
    let secrets = Some(backup_policy::secrets(store, &repository));
    let request = ReadSnapshotsRequest { location: repository.location, secrets };
    Ok((lookup::node(store, &manager.to_string())?, request))
}

/// Records the outcome of a check. Known damage remains until a check has run to its end.
pub fn record(
    store: &Store,
    name: &str,
    outcome: &Outcome,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut status = BackupCheck { scheduled_at: Some(context.stamp()), ..status(store, name) };
    match outcome {
        Outcome::Scheduled => {}
        Outcome::Checked(damage) => {
            status.damage = truncate(damage, MAX_TEXT_LEN);
            status.error.clear();
            status.checked_at = status.scheduled_at;
        }
        Outcome::Failed(error) => status.error = truncate(error, MAX_TEXT_LEN),
    }

    if let Some(cluster) = store.cluster().filter(|_| name == CLUSTER_REPOSITORY) {
        let mut cluster = Cluster::clone(cluster);
        cluster.state.backup_check = Some(status);
        changes.update(context, cluster);
    } else if let Ok(volume) = lookup::volume(store, name) {
        let mut volume = Volume::clone(volume);
        volume.backup.check = Some(status);
        changes.update(context, volume);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_weekly_by_default_and_retried_within_an_hour() {
        let minutes = |cron: &str, error: &str| {
            let status = BackupCheck {
                scheduled_at: Some(Default::default()),
                error: error.into(),
                ..Default::default()
            };
            let policy = BackupPolicy { check_schedule: cron.into(), ..Default::default() };
            let due =
                Repository { name: String::new(), status, scheduled_by: Some(policy) }.due_at();
            due.unwrap().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() / 60
        };
        assert_eq!([minutes("", ""), minutes("0 3 * * *", "")], [7 * 24 * 60, 180]);
        assert_eq!([minutes("", "down"), minutes("5 * * * *", "down")], [60, 5]);
    }
}
