//! Runs jobs and one-shot services again when a volume gets data from before their completion. A
//! restored database would otherwise lack the migrations that its clients need.
//!
//! Whatever replaces the data records its time in the volume's record, so the rule holds for every
//! command and survives a change of leader. No spec changes, so a rerun is not a revision.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{DependencyCondition, StackRolloutState, TaskState};
use shoal_proto::{ServiceId, StackId, Timestamp, VolumeId};

use super::{finished_work, run_state, stop};
use crate::clock_random::Context;
use crate::rules::revision;
use crate::store::{Changes, Service, Stack, Store, Volume};
use crate::volume::mounts;

/// Returns the completed jobs and one-shot services whose results are missing if `volume` has data
/// of `data_time`. They write to the volume, or depend on a service that does.
pub(crate) fn outdated<'a>(
    store: &'a Store,
    volume: &Volume,
    data_time: Timestamp,
) -> Vec<&'a Service> {
    outdated_with(store, volume, data_time, |service| finished_work::completed_at(store, service))
}

/// Works like [`outdated`], and gets each service's time of completion from `completed_at`.
pub(crate) fn outdated_with<'a>(
    store: &'a Store,
    volume: &Volume,
    data_time: Timestamp,
    mut completed_at: impl FnMut(&Service) -> Option<Timestamp>,
) -> Vec<&'a Service> {
    let writers = writers(store, volume);
    let stacks: BTreeSet<StackId> = writers.values().filter_map(|writer| writer.stack).collect();
    let mut candidates = writers.clone();
    for service in stacks.into_iter().flat_map(|id| store.stack_services(id)) {
        candidates.insert(service.id, &**service);
    }

    let mut has_completed_since = |service: &Service| {
        completed_at(service).is_some_and(|at| system_time(&at) > system_time(&data_time))
    };
    let mut found = Vec::new();
    for service in candidates.into_values() {
        if service.removing || !has_completed_since(service) {
            continue;
        }

        let dependencies = run_state::dependencies(store, vec![service], |_| true);
        let depends_on_writer = dependencies.keys().any(|id| writers.contains_key(id));
        if depends_on_writer || writers.contains_key(&service.id) {
            found.push(service);
        }
    }
    found.sort_by(|left, right| left.spec.name.cmp(&right.spec.name));
    found
}

/// Returns the services that mount `volume`, unless they only read it.
fn writers<'a>(store: &'a Store, volume: &Volume) -> BTreeMap<ServiceId, &'a Service> {
    let mut writers = BTreeMap::new();
    for service in volume.services().filter_map(|name| store.service_by_name(name)) {
        let writes = mounts::of_service(service).any(|mount| {
            let is_named = !mount.source.is_empty();
            is_named && !mount.read_only && mounts::overlap(&mount.source, &volume.source)
        });
        if writes {
            writers.insert(service.id, &**service);
        }
    }
    writers
}

/// Starts the one-shots whose results the volume's new data lacks, and holds their dependents.
///
/// The data's time is cleared by a later call that finds none left, so that a conflict cannot lose
/// the rerun. Recording the names of the services queues the volume for that call.
pub(crate) fn reconcile(store: &Store, id: VolumeId, context: &Context<'_>, changes: &mut Changes) {
    let Some(volume) = store.volume(id) else { return };
    let Some(data_time) = volume.backup.rewound_to else { return };

    let one_shots = outdated(store, volume, data_time);
    if one_shots.is_empty() {
        let mut settled = Volume::clone(volume);
        settled.backup.rewound_to = None;
        changes.update(context, settled);
        return;
    }

    let mut names: BTreeSet<String> = volume.backup.rerun_services.iter().cloned().collect();
    for one_shot in &one_shots {
        run_again(store, one_shot, context, changes);
        names.insert(one_shot.spec.name.clone());
    }
    let stacks: BTreeSet<StackId> = one_shots.iter().filter_map(|service| service.stack).collect();
    for stack in stacks.into_iter().filter_map(|id| store.stack(id)) {
        names.extend(hold_dependents(store, stack, &one_shots, context, changes));
        await_new_runs(stack, &one_shots, context, changes);
    }

    // The command that has replaced the data waits for these services.
    if names.len() > volume.backup.rerun_services.len() {
        let mut recorded = Volume::clone(volume);
        recorded.backup.rerun_services = names.into_iter().collect();
        changes.update(context, recorded);
    }
}

fn run_again(store: &Store, one_shot: &Service, context: &Context<'_>, changes: &mut Changes) {
    let mut service = one_shot.clone();
    if service.is_job() {
        revision::begin_run(&mut service, context);
    } else {
        service.job.skipped = false;
        service.job.ended_at = None;
        retire_tasks(store, &mut service, context, changes);
    }
    changes.update(context, service);
}

/// Replaces the tasks of the services that wait for one of `one_shots` to complete. Returns their
/// names.
fn hold_dependents(
    store: &Store,
    stack: &Stack,
    one_shots: &[&Service],
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let mut names = Vec::new();
    for service in store.stack_services(stack.id) {
        let waits = service.spec.depends_on.iter().any(|dependency| {
            dependency.condition() == DependencyCondition::Completed
                && one_shots.iter().any(|one_shot| one_shot.spec.name == dependency.service)
        });
        let is_active = !service.removing && !service.is_stopped();
        if waits && is_active && !service.is_job() && !finished_work::is_complete(store, service) {
            let mut held = Service::clone(service);
            retire_tasks(store, &mut held, context, changes);
            changes.update(context, held);
            names.push(service.spec.name.clone());
        }
    }
    names
}

/// Makes `service` start as it does after a stop, when its new tasks wait for its dependencies.
fn retire_tasks(
    store: &Store,
    service: &mut Service,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let reason = || "stopped until the one-shot services have run on the replaced data".to_owned();
    for task in store.service_tasks(service.id) {
        service.run.last_task_version =
            service.run.last_task_version.max(task.meta.created_version);
        if !task.status.is_stopped_manually() {
            stop(task, TaskState::Shutdown, reason, context, changes);
        }
    }
}

/// Makes a rollout in progress, such as that of a stack's restore, wait for the new runs of jobs. It
/// would otherwise fail, as if another request had restarted them.
fn await_new_runs(
    stack: &Stack,
    one_shots: &[&Service],
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let Some(mut rollout) = stack.rollout.clone() else { return };
    if rollout.state() != StackRolloutState::InProgress {
        return;
    }

    for awaited in &mut rollout.services {
        let rerun = one_shots.iter().find(|service| service.spec.name == awaited.name);
        if let Some(job) = rerun.filter(|service| service.is_job()) {
            awaited.job_iteration = job.job.iteration + 1;
        }
    }
    if stack.rollout.as_ref() != Some(&rollout) {
        changes.update(context, Stack { rollout: Some(rollout), ..stack.clone() });
    }
}
