//! Validates a stack's restore, and starts the downloads of its volumes.

use std::collections::BTreeMap;

use shoal_proto::api::consequence::Consent;
use shoal_proto::spec::pinning::is_system_path;
use shoal_proto::v1::{
    Access, Author, ConsequenceKind, DumpLoader, NodeAvailability, OpenedRoutes, RestoredVolume,
    StackRestore, StackRestorePlan, StackRestoreState, StackSpec,
};
use shoal_proto::{NodeId, StackId, Timestamp, VolumeId};

use super::{RestoreError, commit, constraints, present_data, records, services, unsaved, version};
use crate::access::Policy;
use crate::backup::run;
use crate::backup_policy;
use crate::clock_random::Context;
use crate::conflict::{self, Action, Scope, Turn};
use crate::consequence::{self, Request};
use crate::git_source::{self, Caller};
use crate::restore::restore_point::{RestorePoint, VolumePoint};
use crate::restore::volume_restore::{self, Fill};
use crate::rules::lookup;
use crate::rules::origin::Origin;
use crate::rules::placement::image_platforms;
use crate::stack::history::{self, RollbackOptions, applied};
use crate::store::{Change, Changes, Meta, Object, Restore, Service, StackRevision, Store};
use crate::volume::{data_time, mounts};
use crate::volume_operation::{OperationError, epoch, loader, node_name, reachable_node};

/// The user who requests a restore.
#[derive(Debug, Clone, Copy, Default)]
pub struct Requester<'a> {
    /// The user's name and address.
    pub author: Option<&'a Author>,
    /// The user's permissions, or `None` for an admin.
    pub access: Option<&'a Access>,
    /// The consequences that the user accepts. Consent to a public route also drops the access rules
    /// that the backup lacks.
    pub consent: Consent,
    /// Whether the restore is only previewed. Consequences that lack consent are then warnings.
    pub dry_run: bool,
    /// Whether the user restores only the revision and the Git source, onto the present data.
    pub keep_data: bool,
}

/// Starts returning a stack to `point`. Volumes whose node is gone go to `node`, unless it is empty.
///
/// # Errors
///
/// Fails if the revision cannot be deployed or lacks consent, or a volume is busy or cannot be restored.
/// Keeping the data also fails if the backup has no revision, or one of its volumes is gone.
pub fn start(
    store: &Store,
    (point, node): (&RestorePoint, &str),
    requester: Requester<'_>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Result<StackRestore, RestoreError> {
    let name = &point.revision.snapshot.name;
    // Admission would refuse the finished change set too, but planning it would fail less clearly.
    let request = conflict::Request { action: Action::Restore, scope: Scope::of_stack(name) };
    if let Turn::Refuse(other) = conflict::turn(store, &[request], context.now) {
        return Err(RestoreError::InProgress(Box::new(other.operation)));
    }

    let node =
        (!node.is_empty()).then(|| lookup::node(store, node)).transpose()?.map(|node| node.id);

    let id = StackId::from_random(context.bits());
    let mut status = new_status(id, point);
    status.warnings.extend(data_warnings(store, point, requester.keep_data)?);
    let mut plan = plan(store, point, requester, &mut status);
    if let Some(spec) = &mut plan.spec {
        let fallback = node.and_then(|id| store.node(id)).map(|node| &**node);
        status.warnings.extend(constraints::adapt(store, spec, fallback));
    }

    // The volumes must suit the services of the restored revision, which do not exist yet.
    let (mut deploy, warnings) = commit::deploy(store, &status, &plan, context)?;
    image_platforms::record(store, &point.image_platforms, &mut deploy);
    let next = applied(store, &deploy)?;
    status.changes = history::describe_changes(store, &next, name);
    commit::add_warnings(&mut status, warnings);

    if !requester.keep_data && point.backup.is_some() {
        unsaved::plan(store, point, &mut plan, &mut status);
    }

    let mut fills: Vec<Fill> = Vec::new();
    let mut data_times = BTreeMap::new();
    for saved in point.volumes.iter().filter(|_| !requester.keep_data) {
        let volume = records::renumbered(store, point, &saved.volume);
        let saved = &VolumePoint { volume, ..saved.clone() };
        let mut fill = fill_for(store, saved, node, context);
        let is_filled = fills.iter().any(|other| other.volume.id == fill.volume.id);
        if is_filled {
            status
                .warnings
                .push(format!("{} is not restored, because another takes its place", saved.volume));
        }
        if is_filled || !may_replace(store, &point.revision.snapshot, &fill, &mut status.warnings)?
        {
            continue;
        }

        // Without a revision, the present services must work with the data. The same holds for a
        // time at which their migration had not completed.
        if plan.spec.is_none() || (saved.job.replay.is_some() && point.precedes_results(store)) {
            fill.job.data_time = saved.created_at.or(Some(data_time::UNKNOWN));
        }
        let loader = checked_loader(&next, &fill, requester.access)?;
        plan.loaders.extend(loader.map(|loader| (fill.volume.name.clone(), loader)));
        plan.anonymous.extend(records::planned_mounts(&fill.volume, &saved.volume));
        data_times.insert(fill.volume.id, saved.created_at);
        fills.push(fill);
    }

    volume_restore::fill_batch(&next, fills, &status.id, context, changes).map_err(|error| {
        match error {
            OperationError::Unsuitable { .. } => RestoreError::Unplaced(error),
            _ => error.into(),
        }
    })?;
    let started = changes.as_slice().iter();
    status.volumes = started.filter_map(|change| describe(store, change, &data_times)).collect();
    status.warnings.extend(host_path_warning(&status.volumes));
    status.warnings.extend(restore_source(store, point, requester, context, changes));

    let restore = Restore { id, meta: Meta::default(), status, plan: Some(plan) };
    record_reviewed((store, point), restore, &deploy, requester, context, changes)
}

/// Adds `restore` to `changes`, with the consequences of both its start and `deploy`. The leader
/// commits `deploy` later, when it can no longer ask.
fn record_reviewed(
    (store, point): (&Store, &RestorePoint),
    mut restore: Restore,
    deploy: &Changes,
    requester: Requester<'_>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<StackRestore, RestoreError> {
    let Requester { author, access, dry_run, .. } = requester;
    // A dry run lists all consequences as warnings. Its plan still follows the user's own consent.
    let consent = if dry_run { Consent::all() } else { requester.consent };
    let request = Request { consent, access, ..Request::new(Origin::Restore) };
    let mut verdict = if requester.keep_data {
        // An earlier revision on the present data has the consequences of a rollback.
        let rollback =
            Request { origin: Origin::Rollback, named_as: Some(Origin::Restore), ..request };
        let mut verdict = consequence::review(store, deploy, rollback)?;
        if let Some(description) = present_data::earlier_secrets(store, point) {
            let stack = restore.status.stack.clone();
            verdict.add(rollback, ConsequenceKind::RevertedVariable, stack, description);
        }
        verdict
    } else {
        let sources: Vec<String> = changes.as_slice().iter().filter_map(filled_source).collect();
        consequence::review(store, deploy, Request { restored_sources: &sources, ..request })?
    };

    changes.create(context, restore.clone());
    // A refusal describes the volumes and their users, so the permissions come first.
    if let Some(access) = access {
        let user = author.map_or("", |author| author.user.as_str());
        Policy::new(store, access).for_user(user).authorize_changes(changes)?;
    }
    let of_start = consequence::review(store, changes, request)?;
    changes.withdraw(|object| matches!(object, Object::Restore(_)));
    verdict.warnings.extend(of_start.warnings);
    verdict.unaccepted.extend(of_start.unaccepted);

    commit::add_warnings(&mut restore.status, verdict.accept()?);
    let mut accepted = OpenedRoutes::default();
    if consent.covers(ConsequenceKind::PublicRoute) {
        let lost = consequence::rules_lost_by_restore(store, deploy)?;
        accepted.entries.extend(lost.iter().map(|lost| lost.opened_route()));
    }
    if let Some(plan) = &mut restore.plan {
        plan.accepted_routes = Some(accepted);
    }

    let status = restore.status.clone();
    changes.create(context, restore);
    Ok(status)
}

/// Returns the warnings about the data on which the stack starts. Fails if it cannot be kept.
fn data_warnings(
    store: &Store,
    point: &RestorePoint,
    keep_data: bool,
) -> Result<Vec<String>, RestoreError> {
    if keep_data {
        return present_data::check(store, point);
    }

    // The review names what the present services keep outside the backup.
    let name = &point.revision.snapshot.name;
    let present = backup_policy::unrecorded_data(store, name);
    let mut omitted = backup_policy::unrecorded_data(&point.store, name);
    omitted.retain(|subject, _| point.volumes.is_empty() || !present.contains_key(subject));

    let mut warnings = Vec::from_iter(present_data::alternative(store, point));
    warnings.extend(omitted.iter().map(|(subject, reason)| run::omission(subject, reason)));
    Ok(warnings)
}

/// Gives a stack that has no Git source the source in the backup, if any. Returns a warning.
fn restore_source(
    store: &Store,
    point: &RestorePoint,
    requester: Requester<'_>,
    context: &mut Context<'_>,
    changes: &mut Changes,
) -> Option<String> {
    let stack = &point.revision.snapshot.name;
    let saved = point.store.git_source(stack).filter(|_| store.git_source(stack).is_none())?;
    let name = requester.author.map_or("an admin", |author| author.user.as_str());
    let caller = Caller { name, access: requester.access };
    Some(git_source::bring_back(store, saved, caller, context, changes))
}

fn new_status(id: StackId, point: &RestorePoint) -> StackRestore {
    let times = point.volumes.iter().filter_map(|saved| saved.created_at);
    StackRestore {
        id: id.to_string(),
        stack: point.revision.snapshot.name.clone(),
        state: StackRestoreState::Downloading.into(),
        backed_up_at: times.max_by_key(|at| (at.seconds, at.nanos)),
        warnings: point.warnings.clone(),
        exact_time: point.exact.as_ref().map(|exact| exact.time),
        ..StackRestore::default()
    }
}

/// Returns the container that loads a volume's dump, after checking that a dump has such a container
/// and that the requester may run it. `next` has the restored revision.
fn checked_loader(
    next: &Store,
    fill: &Fill,
    access: Option<&Access>,
) -> Result<Option<DumpLoader>, RestoreError> {
    let loader = loader::describe(next, &fill.volume, &fill.job);
    if loader.is_none() && fill.job.policy.iter().any(|policy| policy.dump.is_some()) {
        return Err(RestoreError::NoLoad(fill.volume.to_string()));
    }
    if let Some(access) = access {
        Policy::new(next, access).check_load(&fill.job)?;
    }
    Ok(loader)
}

/// Returns the plan without its loaders, and describes the backup in `status`.
fn plan(
    store: &Store,
    point: &RestorePoint,
    requester: Requester<'_>,
    status: &mut StackRestore,
) -> StackRestorePlan {
    let (stack_id, stack_revision) = version(store, &status.stack);
    let plan = StackRestorePlan {
        author: requester.author.cloned(),
        access: requester.access.cloned(),
        stack_id,
        stack_revision,
        epoch: epoch(store),
        ..StackRestorePlan::default()
    };
    if point.backup.is_none() && point.exact.is_none() {
        return plan;
    }

    let mut revision = point.revision.clone();
    revision.id.stack = plan.stack_id.parse().unwrap_or(revision.id.stack);
    if let Some(backup) = &point.backup {
        status.backup.clone_from(&backup.id);
        status.backed_up_at = backup.created_at;
    }
    status.revision = revision.id.number;
    status.warnings.extend(revision_warnings(store, point, &revision, requester.keep_data));

    // The present data has the present passwords.
    let keep_secrets = requester.keep_data && !plan.stack_id.is_empty();
    let mut source = revision.source.clone();
    if keep_secrets && let Some(source) = &mut source {
        history::keep_source_variables(store, &revision, source);
    }

    let (mut spec, notes) = spec_to_deploy(store, &revision, requester.consent, keep_secrets);
    status.warnings.extend(notes);
    mark_completed_work(&mut spec, point, |source| match requester.keep_data {
        true => present_data::has(store, point, source),
        false => point.has(source),
    });
    status.warnings.extend(constraints::mark_imposed(store, &point.store, &mut spec));

    let logins = services(&point.store, &status.stack).filter_map(|service| {
        Some((
            service.spec.name.clone(),
            point.store.payload(service.registry_auth?)?.data.to_vec(),
        ))
    });
    StackRestorePlan {
        spec: Some(spec),
        source,
        undeclared: revision.undeclared,
        logins: logins.collect(),
        ..plan
    }
}

/// Names the project paths that are not restored, and the secrets that change.
fn revision_warnings(
    store: &Store,
    point: &RestorePoint,
    revision: &StackRevision,
    keep_data: bool,
) -> Vec<String> {
    // The backup has the files of most project paths, unlike a revision.
    let mut rest = revision.clone();
    let is_saved = |path: &str| {
        !keep_data && point.volumes.iter().any(|saved| mounts::overlap(&saved.volume.name, path))
    };
    rest.source.get_or_insert_default().mounts.retain(|mount| !is_saved(&mount.host_path));
    let mut warnings = Vec::from_iter(history::unrestored_paths(store, &rest));

    if keep_data {
        return warnings;
    }

    // The review names the variables, which are listed as `${NAME}`.
    let changed = history::changed_secrets(store, revision).into_iter();
    let secrets = changed.filter(|name| !name.starts_with("${"));
    warnings.extend(secrets.map(|name| format!("secret {name} returns to its earlier value")));
    warnings
}

/// Returns the revision's spec, and notes on what it keeps of the present stack.
fn spec_to_deploy(
    store: &Store,
    revision: &StackRevision,
    consent: Consent,
    keep_secrets: bool,
) -> (StackSpec, Vec<String>) {
    let drop_access_rules = consent.covers(ConsequenceKind::PublicRoute);
    let options = RollbackOptions { keep_secrets, drop_access_rules, ..RollbackOptions::default() };
    let (mut spec, notes) = history::restored_spec(store, revision, options);

    // A secret that was deleted since the backup has no present value.
    for declared in spec.payloads.iter_mut().filter(|_| keep_secrets) {
        let payload = declared.spec.as_ref();
        let present = payload.and_then(|spec| store.newest_payload(spec.kind(), &spec.name));
        declared.keep_data &= present.is_some();
    }

    // A version that is created again gets a new ID, and must not count as rotated by hand.
    spec.project_secrets.retain(|_, id| {
        id.parse().is_ok_and(|id| store.payload(id).is_some())
            || spec.payloads.iter().all(|payload| payload.key != *id || payload.keep_data)
    });
    (spec, notes)
}

/// Marks the services whose results the data has. `has_data` tests a mount source.
fn mark_completed_work(
    spec: &mut StackSpec,
    point: &RestorePoint,
    has_data: impl Fn(&str) -> bool,
) {
    for service in spec.services.iter_mut().flat_map(|service| &mut service.spec) {
        let Some(old) = point.store.service_by_name(&service.name) else { continue };
        if let Some(at) = point.completion(old, &has_data) {
            service.labels.insert(commit::COMPLETE_LABEL.to_owned(), at.to_string());
        }
    }
}

/// Returns the current or a new record for a volume of the backup, with the users of that time.
fn fill_for(
    store: &Store,
    saved: &VolumePoint,
    fallback: Option<NodeId>,
    context: &mut Context<'_>,
) -> Fill {
    let old = &saved.volume;
    let volume = records::current_or_new(store, old, context);

    let is_active = |id: &NodeId| {
        store.node(*id).is_some_and(|node| node.spec.availability() == NodeAvailability::Active)
    };
    let former =
        reachable_node(store, old).filter(|id| is_active(id) && (old.per_node || old.is_path()));
    // Prefer the volume's current node, then the requested node, then its node in the backup.
    let node = reachable_node(store, &volume).or(fallback.filter(|_| !old.per_node)).or(former);
    Fill { volume, job: saved.job.clone(), node }
}

/// Returns whether the stack's restore may replace a volume. It never changes another stack's data.
/// Adds a warning if the volume is skipped, or if a service outside the stack also writes to it.
fn may_replace(
    store: &Store,
    stack: &StackSpec,
    fill: &Fill,
    warnings: &mut Vec<String>,
) -> Result<bool, RestoreError> {
    let volume = &fill.volume;
    if is_system_path(&volume.name) {
        warnings.push(format!(
            "{volume} belongs to the operating system and is not replaced; get its files by \
             restoring it under another name (\"ctl volume restore --as\")"
        ));
        return Ok(false);
    }
    if volume.per_node && fill.node.is_none() {
        warnings
            .push(format!("{volume} of a global service is not restored on an unavailable node"));
        return Ok(false);
    }

    let id = store.stack_by_name(&stack.name).map(|stack| stack.id);
    let users = store.volume(volume.id).into_iter().flat_map(|current| current.services());
    let users = users.filter_map(|name| store.service_by_name(name));
    let (in_stack, others): (Vec<_>, Vec<_>) =
        users.partition(|user| id.is_some() && user.stack == id);
    let writes = |service: &Service| {
        let mut mounts = mounts::of_service(service);
        mounts.any(|mount| !mount.read_only && mount.source == volume.source)
    };
    let Some(other) = others.iter().find(|other| writes(other)) else { return Ok(true) };

    let service = other.spec.name.clone();
    let is_owned =
        stack.volumes.iter().any(|declared| declared.name == volume.source && !declared.external);
    if is_owned && in_stack.is_empty() {
        return Err(RestoreError::Taken { volume: volume.to_string(), service });
    }
    warnings.push(match is_owned {
        true => {
            format!("service {service} also writes to {volume}, and restarts on the restored data")
        }
        false => format!(
            "{volume} is not restored, because service {service} outside the stack writes to it; \
             restore the volume itself (\"ctl volume restore\")"
        ),
    });
    Ok(is_owned)
}

/// Returns the mount source of the volume whose operation `change` starts.
fn filled_source(change: &Change) -> Option<String> {
    let Change::Put { object: Object::Volume(volume), .. } = change else { return None };
    volume.running_operation().map(|_| volume.source.clone())
}

/// Describes the volume whose operation `change` starts.
fn describe(
    store: &Store,
    change: &Change,
    data_times: &BTreeMap<VolumeId, Option<Timestamp>>,
) -> Option<RestoredVolume> {
    let Change::Put { object: Object::Volume(volume), .. } = change else { return None };
    let operation = volume.operation.as_ref()?;
    let job = operation.job(&volume.name)?;
    Some(RestoredVolume {
        name: volume.name.clone(),
        snapshot: job.snapshot.clone(),
        data_time: data_times.get(&volume.id).copied().flatten(),
        replayed: job.replay.is_some(),
        node: node_name(store, &operation.target_node_id),
        operation_id: operation.id.clone(),
    })
}

/// Names the host paths that are replaced, because a project directory may hold uncommitted work.
fn host_path_warning(volumes: &[RestoredVolume]) -> Option<String> {
    let paths = volumes.iter().filter(|volume| volume.name.starts_with('/'));
    let paths: Vec<_> = paths.map(|path| format!("{} on {}", path.name, path.node)).collect();
    (!paths.is_empty()).then(|| {
        format!(
            "this replaces all files in {}, including later edits; that node then lists the old \
             files among its volumes as path-*.stale-N (\"ctl volume ls\" there, and \"ctl volume \
             inspect\" locates them)",
            paths.join(", ")
        )
    })
}
