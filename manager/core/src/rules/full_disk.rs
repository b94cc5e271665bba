//! Which tasks a node with a full disk still accepts, so that freeing space needs no free space.
//!
//! The decisions rest on the node's [`DiskReport`]. A node that has sent none accepts no task.

use shoal_proto::NodeId;
use shoal_proto::v1::{DiskHolder, DiskReport, DiskUser, NodeCondition, TaskState};

use crate::store::text::MAX_NAME_LEN;
use crate::store::{Node, Store, Task};

/// Returns the node's report if its disk is full.
fn report(node: &Node) -> Option<&DiskReport> {
    let is_full = matches!(
        node.condition(),
        Some(NodeCondition::DiskFull | NodeCondition::RaftLogUnwritable)
    );
    node.status.warnings.as_ref()?.disk_report.as_ref().filter(|_| is_full)
}

/// Returns whether the task's node is full, and an update of the task would free space there.
pub(crate) fn update_frees_space(store: &Store, task: &Task) -> bool {
    let report = task.node.and_then(|id| report(store.node(id)?));
    report.is_some_and(|report| report.freed_by_update(&task.id.to_string()).is_some())
}

/// Returns whether `new` can only start in the space that it frees by replacing `old`.
pub(crate) fn needs_space_of(store: &Store, new: &Task, old: &Task) -> bool {
    let is_update = new.predecessors.iter().any(|older| older.task == old.id && !older.same_spec);
    is_update && new.node == old.node && update_frees_space(store, old)
}

/// Returns the full node that accepts the pending `task` if no other node does. The task must either
/// free space there, or start a slot that is down from the node's reserve.
pub(crate) fn last_resort(store: &Store, task: &Task) -> Option<NodeId> {
    let earlier = || {
        let all = task.predecessors.iter().filter_map(|older| store.task(older.task));
        all.filter(|old| old.had_container())
    };
    let last = earlier().next().filter(|last| !last.moving && !last.preempted)?;
    let node = last.node?;
    report(store.node(node)?)?;

    let is_update = |old: &Task| old.spec_version != task.spec_version;
    let frees_space =
        |old: &Task| old.node == Some(node) && is_update(old) && update_frees_space(store, old);
    // The new task would stop a running task, and then find no room to start.
    let mut running = earlier().filter(|old| old.is_live() && old.state() == TaskState::Running);
    if running.any(|old| !frees_space(old)) {
        return None;
    }
    if earlier().any(|old| frees_space(old)) {
        return Some(node);
    }

    // A task that has crashed waits, because it would use up the reserve and its restart attempts.
    let is_start = store.service(task.service).is_some_and(|service| service.has_retired(last));
    (is_start || is_update(last)).then_some(node)
}

/// Bounds a node's report. Alerts quote its names in commands, so a name that a shell would
/// interpret is cleared.
pub(crate) fn sanitize(report: &DiskReport) -> DiskReport {
    let holder = |holder: &DiskHolder| DiskHolder {
        name: plain(&holder.name),
        task_id: plain(&holder.task_id),
        running: holder.running,
        mount_path: plain(&holder.mount_path),
    };
    let user = |user: &DiskUser| DiskUser {
        name: plain(&user.name),
        stack: plain(&user.stack),
        holders: user.holders.iter().take(DiskReport::MAX_HOLDERS).map(holder).collect(),
        ..*user
    };
    let users = report.users.iter().take(DiskReport::MAX_USERS).map(user).collect();
    DiskReport { users, lacks_inodes: report.lacks_inodes }
}

fn plain(word: &str) -> String {
    let is_plain = word.len() <= MAX_NAME_LEN
        && !word.starts_with('-')
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
    if is_plain { word.to_owned() } else { String::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_is_bounded_and_has_no_shell_syntax() {
        let holder = DiskHolder {
            name: "--force".to_owned(),
            mount_path: "/a;reboot".to_owned(),
            task_id: "1".repeat(MAX_NAME_LEN + 1),
            running: false,
        };
        let user = DiskUser {
            name: "app_data.1".to_owned(),
            stack: "$(id)".to_owned(),
            holders: vec![holder; 100],
            ..DiskUser::default()
        };

        let report = sanitize(&DiskReport { users: vec![user; 100], lacks_inodes: false });

        let expected = DiskUser {
            name: "app_data.1".to_owned(),
            holders: vec![DiskHolder::default(); DiskReport::MAX_HOLDERS],
            ..DiskUser::default()
        };
        assert_eq!(report.users, vec![expected; DiskReport::MAX_USERS]);
    }
}
