//! Converts the cluster state of earlier releases, and then raises the cluster's protocol version.
//!
//! A new leader completes the conversions before it starts its control loops, so the loops never see
//! the old forms. That includes the first leader after a restore. A conversion must restart no task,
//! and must be done once it has been applied. Managers of the previous release may still run, so it may
//! write only fields that they store.

mod safe_defaults;
#[cfg(test)]
mod tests;

use shoal_proto::PROTOCOL_VERSION;
use shoal_proto::v1::{BackupResult, GitSourceState, TaskState, VolumePhase};

use super::managers;
use crate::clock_random::Context;
use crate::store::{Changes, GitSource, Store, Task, Volume, cluster_protocol};

/// Adds the next change of the migration to `changes`, or nothing if it is complete or must wait for
/// an older manager. Each object gets its own commit, so that none exceeds the size limit.
pub fn step(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    if cluster_protocol(store) >= PROTOCOL_VERSION {
        return;
    }

    if let Some(source) = store.git_sources().find_map(|source| convert_source(store, source)) {
        changes.update(context, source);
    } else if let Some(volume) = store.volumes().find_map(|volume| convert_operation(volume)) {
        changes.update(context, volume);
    } else if let Some(task) = store.tasks().find_map(|task| convert_host_ports(store, task)) {
        changes.update(context, task);
    } else {
        activate(store, context, changes);
    }
}

/// Raises the cluster's protocol version to that of its oldest manager. Joins and promotions also
/// write the cluster object, so a concurrent change of the managers causes a conflict.
fn activate(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    let oldest = managers(store).map(|node| node.description.protocol).min().unwrap_or(0);
    if let Some(cluster) = store.cluster().filter(|cluster| cluster.state.protocol < oldest) {
        let mut new = (**cluster).clone();
        safe_defaults::convert(&mut new.state, oldest);
        new.state.protocol = oldest;
        changes.update(context, new);
    }
}

/// Makes a Git source of release 0.2 require approval.
///
/// That release delivered fewer variables and files. The stack may depend on that, as when it has
/// encrypted its data with a committed placeholder, so a user must see the plan of the next sync.
fn convert_source(store: &Store, old: &GitSource) -> Option<GitSource> {
    if old.status.has_current_rules {
        return None;
    }

    let mut source = old.clone();
    source.status.has_current_rules = true;
    // The hash may describe inputs that the stack has never received.
    source.inputs.deployed.clear();
    if !source.spec.require_approval && store.stack_by_name(&source.status.stack).is_some() {
        source.spec.require_approval = true;
        // No admin has asked for approvals, so any user who may change the source can turn them off.
        source.status.approval_required_by_deployer = true;
    }

    // A plan that waits for approval, or has just got it, may lack what the sync now delivers.
    if let Some(sync) = &mut source.status.sync {
        use GitSourceState::{AwaitingApproval, Building, Pending, Retrying};
        if sync.state() == AwaitingApproval {
            sync.set_state(Pending);
            sync.missing = None;
            source.plan = None;
        }
        if matches!(sync.state(), Pending | Building | Retrying) {
            sync.reviewed_by.clear();
        }
    }
    Some(source)
}

/// Gives a backup or restore of release 0.1 its job and result by volume. That release stored one
/// job, and the result as lines of text.
fn convert_operation(old: &Volume) -> Option<Volume> {
    let job = old.operation.as_ref()?.backup.clone()?;
    let mut volume = old.clone();
    let operation = volume.operation.as_mut()?;
    operation.backup = None;

    let mut lines = operation.outcome.lines().map(str::to_owned);
    let has_result = operation.phase() == VolumePhase::Succeeded && operation.results.is_empty();
    if has_result && let Some(snapshot_id) = lines.next() {
        let result = BackupResult {
            snapshot_id,
            inconsistency: job.inconsistency.clone(),
            warnings: lines.collect(),
            ..BackupResult::default()
        };
        operation.results.insert(old.name.clone(), result);
    }
    operation.jobs.entry(old.name.clone()).or_insert(job);
    Some(volume)
}

/// Records the fixed host-mode ports that a task has. Release 0.1 changed the ports of running tasks
/// only in their service.
fn convert_host_ports(store: &Store, task: &Task) -> Option<Task> {
    let service = store.service(task.service)?;
    let fixed = || service.spec.ports.iter().filter(|port| port.is_fixed_host_port());
    let is_outdated = task.spec_version == service.spec_version
        && task.state() > TaskState::New
        && task.holds_resources()
        && !task.ports.iter().filter(|port| port.is_fixed_host_port()).eq(fixed());
    if !is_outdated {
        return None;
    }

    let others = task.ports.iter().filter(|port| !port.is_fixed_host_port());
    Some(Task { ports: others.chain(fixed()).cloned().collect(), ..task.clone() })
}
