//! Runs one-shot dependencies again when a volume gets data from before their completion. A restored
//! database would otherwise lack the migrations that its clients need. Other jobs never run again,
//! because they may purge the restored data or overwrite a dump with it.
//!
//! Whatever replaces the data records its time in the volume's record, so the rule holds for every
//! command and survives a change of leader. No spec changes, so a rerun is not a revision.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::api::time::system_time;
use shoal_proto::v1::{DependencyCondition, StackRolloutState, TaskState};
use shoal_proto::{ServiceId, StackId, Timestamp, VolumeId};

use super::{dependency, finished_work, run_state, stop};
use crate::clock_random::Context;
use crate::ingress::backends::{namespace_spec, uses_host_network};
use crate::rules::revision;
use crate::store::{Changes, Service, ServiceMode, Stack, Store, Volume};
use crate::volume::mounts;

/// Returns the services that run again if `volume` gets data of `data_time`. These are the one-shot
/// dependencies in the stacks of its writers that can reach a writer, and may have run since.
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
    let services = stacks.into_iter().flat_map(|id| store.stack_services(id));

    let mut found: Vec<&Service> = services.map(|service| &**service).collect();
    found.retain(|service| {
        dependency::is_one_shot(store, service)
            && may_have_run_since(store, service, completed_at(service), data_time)
            && writers.values().any(|writer| reaches(store, service, writer))
    });
    found.sort_by(|left, right| left.spec.name.cmp(&right.spec.name));
    found
}

/// Returns the services of any stack that write to `volume`, or can reach a service that does.
pub(crate) fn clients<'a>(store: &'a Store, volume: &Volume) -> Vec<&'a Service> {
    let writers = writers(store, volume);
    let mut found: Vec<&Service> = store.services().map(|service| &**service).collect();
    found.retain(|service| {
        !service.removing && writers.values().any(|writer| reaches(store, service, writer))
    });
    found.sort_by(|left, right| left.spec.name.cmp(&right.spec.name));
    found
}

/// Returns whether the age of the volume's data matters, because a job or a later deploy may have
/// changed that data.
pub(crate) fn is_age_relevant(store: &Store, volume: &Volume) -> bool {
    clients(store, volume).into_iter().any(|client| {
        let stack = client.stack.and_then(|id| store.stack(id));
        stack.is_some_and(|stack| stack.revision > 1)
            || dependency::is_one_shot(store, client)
            || finished_work::is_complete(store, client)
    })
}

/// Returns whether a one-shot dependency may have written results after `data_time`.
fn may_have_run_since(
    store: &Store,
    service: &Service,
    completed_at: Option<Timestamp>,
    data_time: Timestamp,
) -> bool {
    let is_idle = service.spec.schedule.is_some() || service.mode() == ServiceMode::Replicated(0);
    if service.removing || is_idle {
        return false;
    }

    let is_later = |at: &Timestamp| system_time(at) > system_time(&data_time);
    if let Some(at) = completed_at {
        return is_later(&at);
    }

    // The latest run has failed or not ended, but any deploy since may have completed another.
    let has_run = store.service_tasks(service.id).any(|task| {
        matches!(task.state(), TaskState::Running | TaskState::Complete | TaskState::Failed)
    });
    let latest = service.stack.and_then(|id| store.stack_revisions(id).next_back());
    has_run && latest.is_some_and(|revision| is_later(&revision.meta.created_at))
}

/// Returns whether `service` is `writer`, or can connect to it.
fn reaches(store: &Store, service: &Service, writer: &Service) -> bool {
    if service.id == writer.id {
        return true;
    }

    // A writer that waits for a service to complete is not there while that service runs.
    let depends_on = |first: &Service, second: &Service| {
        run_state::dependencies(store, vec![first], |_| true).contains_key(&second.id)
    };
    let precedes_writer = || dependency::is_one_shot(store, service) && depends_on(writer, service);
    let is_neighbor = shares_network(store, service, writer) && !precedes_writer();
    is_neighbor || depends_on(service, writer)
}

fn shares_network(store: &Store, first: &Service, second: &Service) -> bool {
    let networks = |service: &Service| -> BTreeSet<String> {
        let attached = namespace_spec(store, service).into_iter().flat_map(|spec| &spec.networks);
        attached.map(|attachment| attachment.network_id.clone()).collect()
    };
    let is_on_host = uses_host_network(store, first) && uses_host_network(store, second);
    is_on_host || !networks(first).is_disjoint(&networks(second))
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

    // An unfinished one-shot stays outdated after it was started again.
    let mut one_shots = outdated(store, volume, data_time);
    one_shots.retain(|service| {
        finished_work::is_complete(store, service)
            || !volume.backup.rerun_services.contains(&service.spec.name)
    });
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
        // Its dependents stop until it has run, so an earlier cancellation must not hold it.
        if finished_work::is_canceled(store, one_shot) {
            service = revision::resumed(one_shot, context);
        }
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
        let is_rerun = one_shots.iter().any(|one_shot| one_shot.id == service.id);
        let is_server =
            !is_rerun && !service.is_job() && !finished_work::is_complete(store, service);
        if waits && is_active && is_server {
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
