//! Events about volumes: a new current copy, a mirror's transitions, the end of an operation, and
//! anonymous volumes left behind.

use shoal_proto::v1::{MirrorState, VolumeState};

use super::EntryBuilder;
use crate::store::{Event, Node, Object, Store, Task, Volume};

/// Returns the volume events of one commit.
pub(super) fn describe(store: &Store, events: &[Event]) -> Vec<EntryBuilder> {
    let mut entries = Vec::new();
    for event in events {
        match event {
            Event::Put { old: Some(Object::Volume(old)), new: Object::Volume(new) } => {
                entries.extend(replaced_copy(old, new).or_else(|| mirror_transition(old, new)));
                entries.extend(ended_backup(old, new).or_else(|| ended_operation(old, new)));
            }
            Event::Put { old, new: Object::Task(new) } => {
                let was_placed = matches!(old, Some(Object::Task(old)) if old.node.is_some());
                if !was_placed
                    && let Some(target) = new.node
                    && let Some(previous) = store.previous_task_elsewhere(new, target)
                    && let Some(node) = previous.node.and_then(|node| store.node(node))
                {
                    entries.extend(left_behind(previous, node));
                }
            }
            Event::Deleted(Object::Node(node)) => {
                let tasks = events.iter().filter_map(|event| event.task()?.0);
                let tasks = tasks.filter(|task| task.node == Some(node.id) && task.is_live());
                entries.extend(tasks.flat_map(|task| left_behind(task, node)));
            }
            _ => {}
        }
    }
    entries
}

fn replaced_copy(old: &Volume, new: &Volume) -> Option<EntryBuilder> {
    if old.copy_id == new.copy_id || old.is_unwritten() {
        return None;
    }
    let action = match new.state {
        VolumeState::Reset => "reset",
        VolumeState::Adopting => "adopt",
        VolumeState::New | VolumeState::Ready | VolumeState::Removed => return None,
    };
    let entry = EntryBuilder::new("volume", action, new.id, &new.name);
    Some(entry.change("node", &old.node_name, &new.node_name))
}

fn mirror_transition(old: &Volume, new: &Volume) -> Option<EntryBuilder> {
    let (before, mirror) = old.mirror.as_ref().zip(new.mirror.as_ref())?;
    if before.id != mirror.id || before.restored {
        return None;
    }

    let action = match mirror.state() {
        MirrorState::Standalone
            if before.state() == MirrorState::FailingOver && old.node != new.node =>
        {
            "mirror_failover"
        }
        MirrorState::Protected if old.node != new.node => "mirror_switch",
        _ if before.size_bytes != mirror.size_bytes => "mirror_grow",
        _ if before.state == mirror.state => return None,
        MirrorState::Standalone => "mirror_degraded",
        MirrorState::Syncing => "mirror_syncing",
        MirrorState::Protected => "mirror_protected",
        MirrorState::FailingOver => "mirror_primary_lost",
        MirrorState::Switching | MirrorState::Unspecified => return None,
    };
    let standby = mirror.standby.as_ref().map_or("", |standby| &standby.node_name);
    let entry = EntryBuilder::new("volume", action, new.id, &new.name).with("node", &new.node_name);
    Some(entry.with("standby", standby).with("reason", &mirror.reason))
}

/// Also covers a scheduled backup that could not start, which has no operation.
fn ended_backup(old: &Volume, new: &Volume) -> Option<EntryBuilder> {
    let status = &new.backup;
    let result = new.operation.as_ref().and_then(|operation| operation.result(&new.name));
    let is_skipped = status.error.is_empty()
        && result.is_some_and(|result| result.skip() != shoal_proto::v1::BackupSkip::Unspecified);
    if status.attempted_at == old.backup.attempted_at || is_skipped {
        return None;
    }

    let entry = |action| {
        EntryBuilder::new("volume", action, new.id, &new.name).with("node", &new.node_name)
    };
    Some(match status.error.as_str() {
        "" => {
            let result = status.result.clone().unwrap_or_default();
            let deleted = Vec::from_iter(result.deleted.iter().map(|id| format!("{id:.8}")));
            entry("backup")
                .with("snapshot", &status.snapshot_id)
                .with("warning", &status.warning)
                .with("inconsistent", &result.inconsistency)
                .with("deleted", deleted.join(","))
        }
        error => entry("backup_failed").with("error", error),
    })
}

fn ended_operation(old: &Volume, new: &Volume) -> Option<EntryBuilder> {
    old.running_operation()?;
    let ended = new.operation.as_ref().filter(|operation| !operation.is_running())?;
    let entry = |action: &str| {
        EntryBuilder::new("volume", action, new.id, &new.name).with("node", &new.node_name)
    };
    Some(match ended.error.as_str() {
        "" => entry(&ended.kind().to_string()),
        _ if !ended.cancellation.is_empty() => {
            entry(&format!("{}_canceled", ended.kind())).with("reason", &ended.cancellation)
        }
        error => entry(&format!("{}_failed", ended.kind()))
            .with("error", error.lines().next().unwrap_or_default()),
    })
}

fn left_behind(task: &Task, node: &Node) -> impl Iterator<Item = EntryBuilder> {
    task.status.anonymous_volumes.iter().map(move |name| {
        EntryBuilder::new("volume", "left_behind", name, name)
            .with("node", &node.spec.name)
            .with("service", &task.service_name)
            .with("slot", task.slot)
    })
}
