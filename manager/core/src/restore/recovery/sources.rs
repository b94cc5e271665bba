//! Combines a backup of the cluster with the later backups of single stacks. Each has the whole
//! state, but only its own stack's images and data. A service must start on data of its version.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{BackupSummary, ClusterRecovery};

use crate::store::{Service, Store};

/// Returns `base`, followed by the last backup of each stack without a failure between it and `at`.
#[must_use]
pub fn candidates<'a>(
    all: &'a [BackupSummary],
    base: &'a BackupSummary,
    at: Option<Timestamp>,
) -> Vec<&'a BackupSummary> {
    let mut seen = BTreeSet::new();
    let later = all.iter().rev().take_while(|backup| backup.id != base.id).filter(|backup| {
        backup.instance == base.instance
            && !backup.stack.is_empty()
            && !backup.has_failed_for(&backup.stack)
            && backup.is_trusted()
            && (at.is_none()
                || backup.created_at.as_ref().map(system_time) <= at.as_ref().map(system_time))
            && seen.insert(backup.stack.clone())
    });
    let mut chosen: Vec<_> = later.chain([base]).collect();
    chosen.reverse();
    chosen
}

/// The selection from the [`candidates`].
#[derive(Debug, Default)]
pub struct Sources {
    /// Index of the backup whose state is restored. Its images and all earlier images are needed.
    pub state: usize,
    /// Names the backups that cannot be included.
    pub warnings: Vec<String>,
    /// Later snapshots that fit the state, by volume ID.
    snapshots: BTreeMap<String, String>,
}

impl Sources {
    /// Chooses the newest state in which every service has the version that was last backed up.
    #[must_use]
    pub fn choose(backups: &[(&BackupSummary, Store)]) -> Self {
        let fits = |index: &usize| {
            let state = &backups[*index].1;
            state.services().all(|service| {
                let stack = stack_of(state, service);
                let stack_backup =
                    backups[..=*index].iter().rfind(|(backup, _)| backup.stack == stack);
                super::is_cloned(state, service)
                    || has_same_version_in(service, &stack_backup.unwrap_or(&backups[0]).1)
            })
        };

        let mut sources =
            Self { state: (0..backups.len()).rfind(fits).unwrap_or(0), ..Self::default() };

        for (BackupSummary { id, stack, .. }, later) in backups.iter().skip(sources.state + 1) {
            let services: Vec<_> = later
                .services()
                .filter(|service| stack_of(later, service) == stack.as_str())
                .collect();
            if services
                .iter()
                .all(|service| has_same_version_in(service, &backups[sources.state].1))
            {
                let volumes =
                    services.iter().flat_map(|service| later.service_volumes(&service.spec.name));
                sources.snapshots.extend(
                    volumes
                        .map(|volume| (volume.id.to_string(), volume.backup.snapshot_id.clone())),
                );
            } else {
                sources.warnings.push(format!(
                    "stack {stack} has a later backup of another revision, which is not included; \
                     after the resume, run \"ctl stack restore {stack} --backup {id:.12}\""
                ));
            }
        }
        sources
    }

    /// Records the later snapshots as known to fit the restored state.
    pub fn record(&self, recovery: &mut ClusterRecovery) {
        for entry in &mut recovery.volumes {
            if let Some(snapshot) = self.snapshots.get(&entry.id) {
                entry.snapshot_id.clone_from(snapshot);
            }
        }
    }
}

/// Returns the name of the service's stack, which is empty if it has none.
fn stack_of<'a>(store: &'a Store, service: &Service) -> &'a str {
    service.stack.and_then(|id| store.stack(id)).map_or("", |stack| &stack.spec.name)
}

fn has_same_version_in(service: &Service, store: &Store) -> bool {
    store.service(service.id).is_some_and(|other| other.spec_version == service.spec_version)
}
