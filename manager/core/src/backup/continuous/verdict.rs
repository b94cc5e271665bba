//! Judges each continuous backup, and suggests one for the databases that have none.

use std::collections::BTreeSet;
use std::iter::once;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::proto_duration;
use shoal_proto::v1::{RemedyKind, RestoreWindow, RestoreWindowState as State, WalStatus};

use super::{Inactive, active_policy, declaring_stack};
use crate::backup::run;
use crate::backup_policy::{self, PolicyError};
use crate::store::{Store, Volume};
use crate::volume::wal::{Window, intervals, time_of};

/// How far the saved log may be behind the present. Nodes upload it every minute.
const MAX_LAG: Duration = Duration::from_secs(240);
/// Where the official and the Bitnami image keep their data.
const POSTGRES_TARGETS: [&str; 2] = ["/var/lib/postgresql", "/bitnami/postgresql"];
/// Maximum number of volumes that the suggestion names.
const MAX_SUGGESTED: usize = 5;

/// Returns the verdicts on all continuous backups.
#[must_use]
pub fn windows(store: &Store, now: SystemTime) -> Vec<RestoreWindow> {
    let mut all: Vec<_> =
        store.volumes().filter_map(|volume| verdict(store, volume, now)).collect();
    all.sort_by(|left, right| left.volume.cmp(&right.volume));
    all
}

/// Returns the verdict on the volume's continuous backup, if a stack asks for one.
pub(crate) fn verdict(store: &Store, volume: &Volume, now: SystemTime) -> Option<RestoreWindow> {
    let stack = &declaring_stack(store, volume)?.spec.name;
    let window = Window::of(store, volume);

    let (state, detail) =
        match (active_policy(store, volume), window.zip(volume.backup.wal.as_ref())) {
            (Err(Inactive::Policy(PolicyError::Missing(_))), _) => {
                let set = RemedyKind::SetBackupPolicy
                    .with_command("", "ctl backup policy set REPOSITORY");
                (State::Inactive, format!("there is no backup destination; set one with \"{set}\""))
            }
            (Err(shared @ Inactive::SharedStorage), _) => (State::Unsupported, shared.to_string()),
            (Err(inactive), _) => (State::Inactive, inactive.to_string()),
            (Ok(_), Some(active)) if !volume.is_unwritten() => {
                judge(store, (stack, volume), active, now)
            }
            (Ok(_), _) => (State::Starting, "no task has used the volume yet".to_owned()),
        };
    Some(RestoreWindow {
        volume: volume.name.clone(),
        stack: stack.clone(),
        state: state.into(),
        detail,
        intervals: window.map(|window| window.intervals(now)).unwrap_or_default(),
        valid_for: valid_for(store, volume, now).map(proto_duration),
    })
}

/// Returns the time until the clock alone can change the volume's [`verdict`].
fn valid_for(store: &Store, volume: &Volume, now: SystemTime) -> Option<Duration> {
    let mut times = Window::of(store, volume)?.expiries(now);
    times.extend(volume.backup.wal.as_ref().map(upload_deadline));
    times.into_iter().filter_map(|time| time.duration_since(now).ok()).min()
}

/// Returns the time after which the backup is behind, unless more of the log is saved.
fn upload_deadline(status: &WalStatus) -> SystemTime {
    let saved_until = status.chains.last().and_then(|chain| chain.saved_until);
    time_of(saved_until).max(time_of(status.enabled_at)) + MAX_LAG
}

/// Judges a backup that the volume's node is to run.
fn judge(
    store: &Store,
    (stack, volume): (&str, &Volume),
    (window, status): (Window<'_>, &WalStatus),
    now: SystemTime,
) -> (State, String) {
    let problem_or = |default: &str| match status.problem.as_str() {
        "" => default.to_owned(),
        problem => problem.to_owned(),
    };
    if status.unsupported {
        return (State::Unsupported, status.problem.clone());
    }

    if upload_deadline(status) < now {
        return (State::Behind, problem_or(&format!("{} saves no log", volume.node_name)));
    }
    let Some(chain) = window.current_chain(volume) else {
        return (State::Starting, problem_or("waiting for the first upload of the log"));
    };

    let mut runs = run::unfinished(store).map(|record| record.run.stack.as_str());
    let is_base_coming = status.base_requested_at.is_none() || runs.any(|other| other == stack);
    match window.bases(chain, now).first() {
        Some(base)
            if !intervals(once(time_of(base.created_at)..=time_of(chain.saved_until)))
                .is_empty() =>
        {
            (State::Current, problem_or(&status.warning))
        }
        Some(_) => (State::Starting, problem_or("waiting for the log after the base")),
        None if is_base_coming => (State::Starting, problem_or("waiting for a base backup")),
        None => (State::Behind, missing_base(stack, volume)),
    }
}

/// Explains why the base that was requested does not exist.
fn missing_base(stack: &str, volume: &Volume) -> String {
    let is_inconsistent = volume.backup.result.iter().any(|last| !last.inconsistency.is_empty());
    let cause = if !volume.backup.error.is_empty() {
        "the last backup failed"
    } else if is_inconsistent {
        "the last backup is inconsistent"
    } else {
        "one is taken at most hourly"
    };
    let run = RemedyKind::Backups.with_command("", &format!("ctl backup run {stack}"));
    format!("the log has no base backup, because {cause}; take one with \"{run}\"")
}

/// Suggests a continuous backup for the volumes with PostgreSQL's data that have none.
#[must_use]
pub fn status_notes(store: &Store) -> Vec<String> {
    let candidates = store.volumes().filter(|volume| {
        has_postgres(volume) && !volume.is_anonymous() && could_be_continuous(store, volume)
    });
    let names: BTreeSet<&str> = candidates.map(|volume| volume.name.as_str()).collect();
    if names.is_empty() {
        return Vec::new();
    }

    let mut listed = Vec::from_iter(names.iter().copied().take(MAX_SUGGESTED)).join(", ");
    if names.len() > MAX_SUGGESTED {
        listed = format!("{listed} and {} more", names.len() - MAX_SUGGESTED);
    }
    vec![format!(
        "PostgreSQL's data in {listed} can only be restored to its last backup; to return it to any \
         second, add \"x-shoal-backup: {{continuous: postgres}}\""
    )]
}

/// Returns whether the last backup has found PostgreSQL's data, or the mount target suggests it.
fn has_postgres(volume: &Volume) -> bool {
    let mut targets = volume.users.iter().filter(|user| !user.former).map(|user| &user.target);
    volume.backup.result.iter().any(|last| last.has_postgres)
        || targets.any(|target| POSTGRES_TARGETS.iter().any(|dir| target.starts_with(dir)))
}

/// Returns whether a stack uses the volume, and has not chosen another kind of backup for it.
fn could_be_continuous(store: &Store, volume: &Volume) -> bool {
    let services = volume.services().filter_map(|name| store.service_by_name(name));
    let mut stacks = services.filter_map(|service| store.stack(service.stack?));
    let has_choice = backup_policy::declared_for(store, volume).is_some_and(|(_, policy)| {
        policy.is_continuous() || policy.disabled || !(policy.pause || policy.stop)
    });
    volume.holds_data()
        && !volume.storage.shared
        && !has_choice
        && stacks.any(|stack| stack.spec.clone_origin.is_none())
}
