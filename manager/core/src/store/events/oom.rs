//! The event of a task's OOM kills.

use super::EntryBuilder;
use crate::store::{Event, Store, cluster_protocol};

/// The first protocol version whose managers record the event. All managers must number the same
/// entries.
const FIRST_PROTOCOL: u32 = 12;

/// Describes the kills that `event` adds to a task, if there are any.
pub(super) fn describe(store: &Store, event: &Event) -> Option<EntryBuilder> {
    let (Some(old), Some(new)) = event.task()? else { return None };
    let kills = new.status.oom_kills?;
    let added = kills.added_since(old.status.oom_kills);
    if added == 0 || cluster_protocol(store) < FIRST_PROTOCOL {
        return None;
    }

    let mut entry = super::task(store, "oom", new);
    for (name, value) in kills.event_attributes(added) {
        entry = entry.with(name, value);
    }
    Some(entry)
}
