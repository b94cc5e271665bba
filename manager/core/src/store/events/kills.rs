//! The events of tasks that were killed after their stop grace period. They outlive the tasks, which
//! a scale-down deletes as soon as they have stopped.

use std::time::SystemTime;

use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::units::duration;
use shoal_proto::v1::{HistoryEntry, KilledTask};

use super::EntryBuilder;
use crate::store::{Store, Task};

/// Adds a newly reported kill to the event of a task's change. A manual stop has had its event by
/// then, so that kill gets its own.
pub(super) fn add_to(
    event: Option<EntryBuilder>,
    store: &Store,
    old: &Task,
    new: &Task,
) -> Option<EntryBuilder> {
    let (None, Some(period)) = (old.status.killed_after, new.status.killed_after) else {
        return event;
    };
    let event = event.unwrap_or_else(|| super::task(store, "kill", new));
    Some(event.with(HistoryEntry::KILLED_AFTER, duration::format(std_duration(&period))))
}

impl Store {
    /// Returns the kills that were reported at or after `since`, newest first, with the full names of
    /// their services.
    pub(crate) fn kills_since(
        &self,
        since: SystemTime,
    ) -> impl Iterator<Item = (&str, KilledTask)> {
        let newest_first = self.history.task_failures.iter().rev();
        newest_first
            .take_while(move |entry| entry.time.is_some_and(|time| system_time(&time) >= since))
            .filter_map(|entry| Some((entry.attribute("service")?, entry.killed_task()?)))
    }
}
