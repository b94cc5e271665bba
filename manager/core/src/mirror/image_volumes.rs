//! Keeps a failover from discarding written anonymous volumes.
//!
//! If a mirror is not mounted at or above the path of the image's `VOLUME`, the database is outside the
//! mirror, and would start empty on the standby.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::store::{Store, Volume};
use crate::volume::{anonymous, group};

/// Returns why the users of `volumes` must not leave their node without a command.
pub(super) fn refusal(store: &Store, volumes: &[Arc<Volume>]) -> Option<String> {
    let mut users = group::services(store, volumes).filter(|service| !service.is_job());
    let service = users.find(|service| {
        let mut started = Vec::from_iter(group::tasks(store, service, volumes));
        // A task gets its lineage together with its storage.
        started.retain(|task| task.status.lineage != 0);
        started.sort_by_key(|task| task.order());
        let newest: BTreeMap<_, _> = started.into_iter().map(|task| (task.slot, task)).collect();
        newest.into_values().any(|task| anonymous::task_has_data(store, task))
    })?;

    let written = anonymous::written(store, service).next();
    let hint = written.and_then(|(volume, _)| anonymous::disposable_advice(volume, '"'));
    Some(format!(
        "service {} has written to an anonymous volume, which is not mirrored and would be empty \
         after a failover; save its data and mount a mirrored volume at its path{}",
        service.spec.name,
        hint.map(|hint| format!(", or {hint}")).unwrap_or_default()
    ))
}
