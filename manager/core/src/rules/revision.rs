//! Service revision history: whether a new spec replaces tasks, which revisions are retained, and
//! rollback. Networks, secrets and configs are kept while a revision references them.
//!
//! The replica count and the name are not part of a revision, so a rollback undoes neither scaling
//! nor renaming. [`single_writer`] has the one exception.

pub(crate) mod single_writer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    Health, JobStatus, PortSpec, PublishMode, ServiceSpec, TaskState, TrafficOutcome,
    TrafficVerdict, UpdateHold, UpdateState, UpdateStatus,
};
use shoal_proto::{ServiceId, StackId};

use crate::clock_random::Context;
use crate::store::{
    Changes, Key, Meta, Object, Revision, RevisionId, Service, ServiceMode, Store, Task,
};

/// Maximum number of revisions kept per service, including the current revision.
pub const MAX_REVISIONS: usize = 10;
/// How long a task that follows a failure must run to count as working.
pub(crate) const STABLE_PERIOD: Duration = Duration::from_secs(10);

/// A new or updated service that is not yet committed.
#[derive(Debug)]
pub struct RevisedService {
    /// The service.
    pub service: Service,
    /// The revision to record, if the spec changed.
    revision: Option<Revision>,
}

impl RevisedService {
    /// Records the service and its new revision, and prunes the oldest revisions.
    pub fn put(self, store: &Store, context: &Context<'_>, changes: &mut Changes) {
        let Self { service, revision } = self;
        let history: Vec<_> = store.revisions(service.id).collect();
        let tracks_ports = !service.is_job();
        match store.service(service.id) {
            None => changes.create(context, service),
            Some(old) if **old != service => changes.update(context, service),
            Some(_) => {}
        }

        if let Some(mut revision) = revision {
            let last = history.last().filter(|last| last.spec_version != revision.spec_version);
            let failed = last.filter(|last| has_failed(store, last, context.now));
            if let Some(last) = failed {
                changes.update(context, Revision { failed: true, ..(***last).clone() });
            }

            let known = known_ports(store, revision.id.service, failed.map(|last| last.id));
            revision.has_new_ports =
                tracks_ports && revision.spec.ports.iter().any(|port| is_new(port, &known));

            // Leave room for the new revision.
            let excess = history.len().saturating_sub(MAX_REVISIONS - 1);
            for old in &history[..excess] {
                changes.delete(&Object::Revision(Arc::clone(old)));
            }
            changes.create(context, revision);
        }
    }
}

/// Creates a service with its first revision.
#[must_use]
pub fn initial(
    id: ServiceId,
    mut spec: ServiceSpec,
    stack: Option<StackId>,
    short_name: &str,
    context: &Context<'_>,
) -> RevisedService {
    let is_scheduled = spec.schedule.is_some();
    let has_current_retry_default = super::job_retries::apply_default(&mut spec, None);
    let mut service = Service {
        id,
        meta: Meta::default(),
        spec: Arc::new(spec),
        stack,
        short_name: short_name.into(),
        spec_version: 1,
        vips: Vec::new(),
        ports: Vec::new(),
        removing: false,
        run: Default::default(),
        last_spec_version: 1,
        update: UpdateStatus::default(),
        job: JobStatus { has_current_retry_default, ..JobStatus::default() },
        registry_auth: None,
        untrusted_tag: false,
        image_limits: Vec::new(),
        image_platforms: Vec::new(),
        image_update: Box::default(),
        imposed_constraints: Vec::new(),
        keeps_cloud_metadata: false,
        strict_mounts: false,
    };
    if service.is_job() && !is_scheduled {
        begin_run(&mut service, context);
    }
    let revision = Some(revision_of(&service, 1, "created"));
    RevisedService { service, revision }
}

fn revision_of(service: &Service, number: u64, origin: &str) -> Revision {
    Revision {
        id: RevisionId { service: service.id, number },
        meta: Meta::default(),
        spec: Arc::clone(&service.spec),
        spec_version: service.spec_version,
        origin: origin.to_owned(),
        restored: None,
        failed: false,
        has_new_ports: false,
        user: String::new(),
        stack_revision: None,
    }
}

/// Returns the ports of the latest revision that has converged, and of later revisions that added
/// none. `failing` is about to be marked as failed.
fn known_ports(store: &Store, service: ServiceId, failing: Option<RevisionId>) -> Vec<&PortSpec> {
    let mut ports = Vec::new();
    for revision in store.revisions(service).rev().filter(|revision| !revision.has_new_ports) {
        ports.extend(&revision.spec.ports);
        if !revision.failed && Some(revision.id) != failing {
            break;
        }
    }
    ports
}

/// Returns whether `port` is an ingress port that opens more on the nodes than the `known` ports.
fn is_new(port: &PortSpec, known: &[&PortSpec]) -> bool {
    let covers = |old: &&PortSpec| {
        let has_numbers = match (old.chosen_ports(), port.chosen_ports()) {
            (Some(had), Some(has)) => had.contains(has.start()) && had.contains(has.end()),
            (None, None) => old.target_port == port.target_port,
            _ => false,
        };
        has_numbers
            && (old.mode(), old.protocol()) == (port.mode(), port.protocol())
            && (old.address().is_none() || old.address() == port.address())
    };
    port.mode() == PublishMode::Ingress && !known.iter().any(covers)
}

/// Returns the service's latest revision if it has ingress ports that have not yet converged.
pub(crate) fn with_new_ports<'a>(store: &'a Store, service: &Service) -> Option<&'a Arc<Revision>> {
    store.revisions(service.id).next_back().filter(|latest| latest.has_new_ports)
}

/// Returns the published ingress ports with which the service has not yet converged.
pub(crate) fn new_ports(store: &Store, service: &Service) -> Vec<PortSpec> {
    if with_new_ports(store, service).is_none() {
        return Vec::new();
    }
    let known = known_ports(store, service.id, None);
    let new = service.spec.ports.iter().enumerate().filter(|(_, port)| is_new(port, &known));
    new.map(|(index, port)| PortSpec {
        published_port: service.allocated_port(index).unwrap_or(port.published_port),
        ..port.clone()
    })
    .collect()
}

/// Returns whether the latest revision has failed tasks and no working task, or has a verdict
/// or a suspicion against it. A revision whose update completed cleanly never counts as
/// failed, because later failures may have an external cause.
fn has_failed(store: &Store, revision: &Revision, now: SystemTime) -> bool {
    // A rollback to a version that has not passed its canary would give it every task.
    if store.service(revision.id.service).is_some_and(|service| service.is_in_canary()) {
        return true;
    }
    let traffic = store.service(revision.id.service).and_then(|service| service.update.traffic);
    if let Some(traffic) = traffic.filter(|traffic| traffic.spec_version == revision.spec_version)
        && (traffic.is_failure() || traffic.outcome() == TrafficOutcome::Suspected)
    {
        return true;
    }

    let has_worked = |service: &Arc<Service>| match service.update.state() {
        // A non-empty message means that the update tolerated failures.
        UpdateState::Completed => service.update.message.is_empty(),
        state => state == UpdateState::RolledBack,
    };
    if store.service(revision.id.service).is_some_and(has_worked) {
        return false;
    }

    let works = |task: &Task| {
        let since = task.status.since.as_ref().map_or(now, system_time);
        let is_steady = now.duration_since(since).is_ok_and(|passed| passed >= STABLE_PERIOD);
        match task.state() {
            TaskState::Running => task.is_healthy() && (task.failures == 0 || is_steady),
            state => state == TaskState::Complete,
        }
    };

    let tasks = store.service_tasks(revision.id.service);
    let tasks: Vec<_> = tasks.filter(|task| task.spec_version == revision.spec_version).collect();
    let failed = |task: &Task| {
        let has_exited = matches!(task.state(), TaskState::Failed | TaskState::Rejected)
            && !task.status.lost_in_host_failure;
        has_exited || task.status.health() == Health::Unhealthy
    };
    tasks.iter().any(|task| failed(task)) && !tasks.iter().any(|task| works(task))
}

/// Starts a new run of a job.
pub fn begin_run(service: &mut Service, context: &Context<'_>) {
    service.job.iteration += 1;
    service.job.skipped = false;
    service.job.started_at = Some(context.stamp());
    service.job.ended_at = None;
    service.job.timed_out = false;
    service.job.missed_run = false;
    service.job.message.clear();
    service.update.cancellation.clear();
}

/// Makes the orchestrator reevaluate whether a job's latest run has finished. A run that had ended
/// gets its time limit again.
pub(crate) fn reopen_run(service: &mut Service, context: &Context<'_>) {
    let had_ended = service.job.ended_at.take().is_some();
    if had_ended && service.spec.job_timeout.is_some() {
        service.job.started_at = Some(context.stamp());
    }
    service.job.message.clear();
    service.update.cancellation.clear();
}

/// Applies a new spec to a service. Only changes to the name, the task spec or host-mode ports
/// replace tasks; service labels and ingress ports do not. A task spec that matches a retained
/// revision reuses its spec version, so matching tasks keep running.
#[must_use]
pub fn with_spec(
    store: &Store,
    old: &Service,
    mut spec: ServiceSpec,
    origin: &str,
    context: &Context<'_>,
) -> RevisedService {
    let mut new = Service { removing: false, ..old.clone() };
    new.keeps_cloud_metadata &= spec.cloud_metadata.is_none();
    new.job.has_current_retry_default = super::job_retries::apply_default(&mut spec, Some(old));
    if without_replicas(&spec) == without_replicas(&old.spec) && !old.removing {
        new.spec = Arc::new(spec);
        return RevisedService { service: new, revision: None };
    }

    let forced = |spec: &ServiceSpec| spec.task.as_ref().map_or(0, |task| task.force_update);
    let is_forced = forced(&spec) != forced(&old.spec);
    new.spec_version = version_of(store, old, &spec);
    new.last_spec_version = old.last_spec_version.max(new.spec_version);
    new.spec = Arc::new(spec);
    crate::rules::image_policy::track(old, &mut new, context);
    if new.spec_version != old.spec_version || new.spec.schedule.is_some() {
        new.job.skipped = false;
    }

    if new.spec_version != old.spec_version {
        if !new.is_job() {
            new.update = UpdateStatus {
                state: UpdateState::Updating.into(),
                started_at: Some(context.stamp()),
                ..UpdateStatus::default()
            };
        } else if new.spec.schedule.is_none() || is_forced {
            new.update = UpdateStatus::default();
            begin_run(&mut new, context);
        }
    } else if old.job.timed_out && new.spec.schedule.is_none() && has_more_time(&new, old) {
        new.update = UpdateStatus::default();
        begin_run(&mut new, context);
    }

    let newest = store.revisions(old.id).next_back();
    let number = newest.map_or(0, |newest| newest.id.number) + 1;
    let revision = Some(revision_of(&new, number, origin));
    RevisedService { service: new, revision }
}

/// Returns whether the time limit of `new` is longer than that of `old`, or has been removed.
fn has_more_time(new: &Service, old: &Service) -> bool {
    let limit = |service: &Service| {
        let limit = service.spec.job_timeout.as_ref().map(std_duration);
        limit.filter(|limit| !limit.is_zero()).unwrap_or(Duration::MAX)
    };
    limit(new) > limit(old)
}

/// Returns the service with its paused update or rollback resumed. A canceled job runs again.
#[must_use]
pub fn resumed(old: &Service, context: &Context<'_>) -> Service {
    let mut new = old.clone();
    if old.is_job() && !old.update.cancellation.is_empty() {
        begin_run(&mut new, context);
    }

    let state = match old.update.state() {
        UpdateState::Paused => UpdateState::Updating,
        UpdateState::RollbackPaused => UpdateState::RollingBack,
        _ => return new,
    };
    new.update = UpdateStatus {
        state: state.into(),
        // Resetting the start discards earlier failures.
        started_at: Some(context.stamp()),
        canary: old.update.canary,
        ..UpdateStatus::default()
    };

    // The tasks that a verdict has failed are healthy, so the update would complete before the first
    // report arrives. They get a new trial instead.
    if let Some(verdict) = old.failed_verdict() {
        let outcome = TrafficOutcome::Suspected.into();
        new.update.traffic = Some(TrafficVerdict { outcome, ..verdict });
        new.update.hold = Some(UpdateHold::on_suspicion(context.stamp()));
    }
    new
}

/// Returns the spec version for `spec`: an existing version with identical tasks, or else a new
/// one.
fn version_of(store: &Store, old: &Service, spec: &ServiceSpec) -> u64 {
    if has_same_tasks(spec, &old.spec) {
        return old.spec_version;
    }
    // Release 0.1 changed host-mode ports within a spec version, so only the latest revision of a
    // version describes its tasks.
    let mut seen = BTreeSet::new();
    let mut latest =
        store.revisions(old.id).rev().filter(|revision| seen.insert(revision.spec_version));
    let known = latest.find(|revision| has_same_tasks(spec, &revision.spec));
    known.map_or(old.last_spec_version + 1, |revision| revision.spec_version)
}

/// Returns whether two specs produce identical tasks. The name matters because tasks are named
/// after their service.
fn has_same_tasks(spec: &ServiceSpec, other: &ServiceSpec) -> bool {
    spec.name == other.name
        && spec.task == other.task
        && host_ports(&spec.ports) == host_ports(&other.ports)
}

/// Returns whether the tasks of `spec` differ from those of `old` only by a forced update.
pub(crate) fn is_restart(spec: &ServiceSpec, old: &ServiceSpec) -> bool {
    let mut forced = old.clone();
    forced.task.get_or_insert_default().force_update = spec.task().force_update;
    has_same_tasks(spec, &forced)
}

/// Returns the host-mode mappings in a form that ignores their order, names and spelling.
fn host_ports(ports: &[PortSpec]) -> Vec<impl Ord> {
    let mapping = |port: &PortSpec| {
        let host = (port.address(), port.published_port, port.published_from, port.published_to);
        let target = (port.target_port, *port.target_ports().end(), port.proxy_protocol);
        (port.protocol, host, port.extra_ports, target)
    };
    let ports = ports.iter().filter(|port| port.mode() == PublishMode::Host);
    let mut mappings: Vec<_> = ports.map(mapping).collect();
    mappings.sort();
    mappings
}

fn without_replicas(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    set_replicas(&mut spec, 0);
    spec
}

/// Returns the replica count of a replicated service that is not a job.
pub(crate) fn replicas(spec: &ServiceSpec) -> Option<u64> {
    match spec.mode?.mode? {
        Mode::Replicated(mode) => Some(mode.replicas),
        _ => None,
    }
}

pub(crate) fn set_replicas(spec: &mut ServiceSpec, replicas: u64) {
    let mode = spec.mode.as_mut().and_then(|mode| mode.mode.as_mut());
    match mode {
        Some(Mode::Replicated(mode)) => mode.replicas = replicas,
        Some(Mode::ReplicatedJob(mode)) => mode.total_completions = replicas,
        Some(Mode::Global(_) | Mode::GlobalJob(_)) | None => {}
    }
}

/// Returns the revision before the current revision.
#[must_use]
pub fn previous<'a>(store: &'a Store, service: &Service) -> Option<&'a Arc<Revision>> {
    store.revisions(service.id).rev().nth(1)
}

/// Returns the target for an automatic rollback: the latest revision with a different spec version
/// that has not failed. This skips metadata-only changes made during the update. If all candidates
/// have failed, returns the latest, as Swarm does, since their failures may have had an external
/// cause.
#[must_use]
pub fn rollback_target<'a>(store: &'a Store, service: &Service) -> Option<&'a Arc<Revision>> {
    let current = service.spec_version;
    let others = || {
        let revisions = store.revisions(service.id).rev();
        revisions.filter(move |revision| revision.spec_version != current)
    };
    let mut failed = BTreeSet::new();
    let not_failed = others().find(|revision| {
        // Among revisions with the same spec version, the latest records whether it failed.
        if revision.failed {
            failed.insert(revision.spec_version);
        }
        !failed.contains(&revision.spec_version)
    });
    not_failed.or_else(|| others().next())
}

/// Rolls a service back to `revision`, keeping its replica count if that is safe. `reason` becomes the
/// update status message. `ingress::access::roll_back` also keeps the access rules of routes.
#[must_use]
pub fn roll_back_to(
    store: &Store,
    service: &Service,
    revision: &Revision,
    reason: &str,
    context: &Context<'_>,
) -> RevisedService {
    let mut spec = (*revision.spec).clone();
    rename(&mut spec, service);
    let scale_down =
        single_writer::scale_down_reason(store, service, &revision.spec, revision.id.number);
    if let ServiceMode::Replicated(replicas)
    | ServiceMode::ReplicatedJob { completions: replicas, .. } = service.mode()
    {
        set_replicas(&mut spec, if scale_down.is_some() { 1 } else { replicas });
    }

    let origin = rollback_origin(revision.id.number);
    let mut revised = with_spec(store, service, spec, &origin, context);
    if let Some(added) = &mut revised.revision {
        added.restored = Some(revision.id.number);
    }
    let new = &mut revised.service;
    let is_changed = new.spec_version != service.spec_version;
    if is_changed && new.update.state() == UpdateState::Updating {
        new.update.set_state(UpdateState::RollingBack);
        new.update.message = match scale_down {
            Some(scale_down) => format!("{reason}; {scale_down}"),
            None => reason.to_owned(),
        };
    }
    revised
}

/// Returns the origin that the history shows for a return to the revision `number`.
pub(crate) fn rollback_origin(number: u64) -> String {
    format!("rolled back to revision {number}")
}

/// Applies the service's current name to an old spec, including its network aliases.
pub(crate) fn rename(spec: &mut ServiceSpec, service: &Service) {
    let old_name = std::mem::replace(&mut spec.name, service.spec.name.clone());
    let stack_prefix = spec.name.strip_suffix(&*service.short_name).unwrap_or_default();
    let old_short_name = old_name.strip_prefix(stack_prefix).unwrap_or(&old_name);
    let attached = spec.task.iter_mut().flat_map(|task| &mut task.networks);
    for alias in
        attached.flat_map(|attached| &mut attached.aliases).filter(|alias| *alias == old_short_name)
    {
        *alias = service.short_name.to_string();
    }
}

/// Returns the full names of the services that need the object `key`: in their spec, in a task, or
/// in a revision that an unfinished update may roll back to.
#[must_use]
pub fn needed_by(store: &Store, key: Key) -> BTreeSet<String> {
    let names = store.users(key).filter_map(|user| match user {
        Key::Service(id) => Some(store.service(id)?.spec.name.clone()),
        Key::Task(id) => Some(store.task(id)?.service_name.to_string()),
        Key::Revision(id) => {
            let service = store.service(id.service).filter(|service| !service.is_updated())?;
            Some(service.spec.name.clone())
        }
        _ => None,
    });
    names.collect()
}

/// Records the removal of the revisions that reference the deleted objects in `gone`, since they
/// can no longer be restored.
pub fn delete_referencing(store: &Store, gone: &BTreeSet<Key>, changes: &mut Changes) {
    let users: BTreeSet<Key> = gone.iter().flat_map(|key| store.users(*key)).collect();
    for user in
        users.into_iter().filter(|user| matches!(user, Key::Revision(_) | Key::StackRevision(_)))
    {
        if let Some(revision) = store.object(user) {
            changes.delete(&revision);
        }
    }
}

#[cfg(test)]
mod tests;
