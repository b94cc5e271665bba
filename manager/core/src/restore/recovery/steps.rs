//! The leader's steps of a drill or a resume. Each call makes one small change, and the next call
//! derives its work from the store again.

use std::sync::Arc;

use shoal_proto::v1::{ClusterRecovery, FormerNode, RecoveryMode, RecoveryStep, TaskState};

use super::{save, volumes};
use crate::clock_random::Context;
use crate::node::{self, joined_as};
use crate::store::{Changes, Node, Object, Service, Store, Task};

/// Maximum number of tasks that one commit stops or deletes.
const MAX_TASKS: usize = 100;

/// Records the next change of a drill or a resume that is starting.
pub fn advance(store: &Store, context: &mut Context<'_>, changes: &mut Changes) {
    let Some(old) = store.recovery().filter(|recovery| recovery.is_starting()) else { return };
    let mut new = old.clone();
    if old.step() == RecoveryStep::Stopping {
        let is_done = discard_tasks(store, context, changes)
            && appoint_successors(store, old, context, changes)
            && volumes::revert(store, old, context, changes)
            && release_lost_nodes(store, old, context, changes);
        if is_done {
            new.set_step(RecoveryStep::Restoring);
            save(store, new, context, changes);
        }
    } else if volumes::restore(store, &mut new, context, changes) {
        finish(store, new, context, changes);
    } else if new != *old {
        save(store, new, context, changes);
    }
}

/// Lets the tasks start. A resume also discards the alerts and notifications that have piled up.
/// Problems that persist then raise new alerts.
pub(super) fn finish(
    store: &Store,
    mut recovery: ClusterRecovery,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    recovery.set_step(RecoveryStep::Unspecified);
    mark_jobs_started(store, context, changes);
    if !recovery.is_paused() {
        store.alerts().for_each(|alert| changes.delete(&Object::Alert(Arc::clone(alert))));
        for notifier in store.notifiers() {
            let mut new = (**notifier).clone();
            new.outbox.pending.clear();
            new.outbox.omitted = 0;
            changes.update(context, new);
        }
    }
    save(store, recovery, context, changes);
}

/// Treats the jobs as just started, so that scheduled runs wait for the services of their stacks,
/// and the outage does not count toward a time limit.
fn mark_jobs_started(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    for job in store.services().filter(|service| !service.removing && !service.is_stopped()) {
        if job.spec.schedule.is_none() && job.spec.job_timeout.is_none() {
            continue;
        }
        if changes.service_mut(&job.spec.name).is_none() {
            changes.update(context, Service::clone(job));
        }
        if let Some(job) = changes.service_mut(&job.spec.name) {
            job.run.changed_at = Some(context.stamp());
            job.job.missed_run = false;
        }
    }
}

/// Stops and then deletes this instance's tasks, so that no later task inherits their containers or
/// restart delays. Returns whether none is left.
fn discard_tasks(store: &Store, context: &Context<'_>, changes: &mut Changes) -> bool {
    let own = store.tasks().filter(|task| match task.node {
        Some(node) => !store.is_isolated_from(node),
        None => !task.state().is_terminal(),
    });
    let tasks: Vec<_> = own.take(MAX_TASKS).collect();
    for &task in &tasks {
        if task.state().is_terminal() || task.node.is_none() || store.is_lost(task) {
            changes.delete(&Object::Task(Arc::clone(task)));
        } else if task.desired < TaskState::Shutdown {
            let stop_reason = "the volumes are restored from their backups".to_owned();
            let desired = TaskState::Shutdown;
            changes.update(context, Task { desired, stop_reason, ..(**task).clone() });
        }
    }
    tasks.is_empty()
}

fn former_node<'a>(store: &'a Store, former: &FormerNode) -> Option<&'a Arc<Node>> {
    store.node(former.id.parse().ok()?)
}

/// Gives each node the IDs and placement attributes of the lost nodes that it succeeds, including
/// those that they had inherited. Returns whether all nodes have them.
fn appoint_successors(
    store: &Store,
    recovery: &ClusterRecovery,
    context: &Context<'_>,
    changes: &mut Changes,
) -> bool {
    for old in store.nodes().filter(|node| !store.is_isolated_from(node.id)) {
        let mut new = (**old).clone();
        let id = old.id.to_string();
        for former in &recovery.nodes {
            let spec = former_node(store, former).map(|node| node.spec.clone()).unwrap_or_default();
            let mut ids = spec.former_ids;
            ids.push(former.id.clone());
            new.spec.former_ids.retain(|other| !ids.contains(other));
            new.spec.stands_in_for.retain(|other| !ids.contains(&other.id));
            if former.successor_id == id {
                new.spec.former_ids.extend(ids);
                new.spec.stands_in_for.extend(spec.stands_in_for);
                new.spec.stands_in_for.push(former.clone());
            }
        }

        new.spec.former_ids.sort();
        new.spec.stands_in_for.sort_by(|a, b| a.id.cmp(&b.id));
        if store.node_by_name(joined_as(old)).is_none() {
            joined_as(old).clone_into(&mut new.spec.name);
        }
        if new != **old {
            changes.update(context, new);
            return false;
        }
    }
    true
}

/// Removes one lost node. A drill only releases its tasks, because a later resume may find that the
/// node has survived. Returns whether nothing was left to do.
fn release_lost_nodes(
    store: &Store,
    recovery: &ClusterRecovery,
    context: &Context<'_>,
    changes: &mut Changes,
) -> bool {
    let lost = recovery.nodes.iter().filter(|former| !former.successor_id.is_empty());
    for node in lost.filter_map(|former| former_node(store, former)) {
        let is_removed = recovery.mode() == RecoveryMode::Resume
            && node::remove_entry(store, node, true, context, changes).is_ok();
        if !is_removed {
            node::release_tasks(store, node, context, changes);
        }
        if !changes.is_empty() {
            return false;
        }
    }
    true
}
