//! Starts and undoes an image update. Unlike a deploy, both write only the services that get another
//! image, and those that restart with them. They grant nothing that the specs did not have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::api::time::{proto_duration, std_duration};
use shoal_proto::v1::{
    ApplyImageUpdateRequest, Author, ImageChange, ImageLimit, ImageOrigin, ImageRejection,
    ImageUpdateState, RolloutOptions, StackRollout, StackSource, UpdateState,
};

use super::{group, hold};
use crate::clock_random::Context;
use crate::conflict::Obstacle;
use crate::deploy::{DeploySummary, restart_in_stack, set_image};
use crate::orchestrator::{counts, finished_work, one_shots};
use crate::rules::image_policy::{self, tag};
use crate::rules::revision;
use crate::stack::{self, Action, Commit};
use crate::store::text::truncate;
use crate::store::{Changes, Conflict, Service, Stack, Store};

/// The origin of the service revisions that an update creates.
const ORIGIN: &str = "image update";
/// How long the new tasks must stay healthy, unless `update_config.monitor` is set.
const DEFAULT_MONITOR: Duration = Duration::from_secs(10);
/// Time limit of a rollout, in addition to the time that its services' settings allow.
const BASE_TIMEOUT: Duration = Duration::from_secs(1800);
const TIMEOUT_PER_TASK: Duration = Duration::from_secs(120);
/// Maximum length in bytes of the stored cause of a failure.
const MAX_DETAIL_LEN: usize = 400;

/// The reason why a requested update does not start.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum ApplyError {
    #[error("it does not follow its tag; set x-shoal-image-update in its compose file")]
    NoPolicy,
    #[error("{0}")]
    Check(String),
    #[error("its tag has moved again; review the new image and try again")]
    Moved,
    #[error("{0}; to use it anyway, retry the image (--retry)")]
    Rejected(String),
    #[error(transparent)]
    Held(#[from] Obstacle),
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

/// Starts the update that a user has requested. Returns `None` if the service is up to date. The
/// caller must [admit](crate::conflict::admission::admit) the changes.
///
/// # Errors
/// Fails if the latest check has found no usable image, or the stack's state prevents the update.
pub fn apply(
    store: &Store,
    service: &Service,
    request: &ApplyImageUpdateRequest,
    author: Option<&Author>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<Option<DeploySummary>, ApplyError> {
    use ImageUpdateState::{Available, Current, Error, Rejected, Updating};
    let stack = image_policy::of(service).and(service.stack).and_then(|id| store.stack(id));
    let stack = stack.ok_or(ApplyError::NoPolicy)?;

    match image_policy::state(store, service) {
        Current => return Ok(None),
        // The request's own check can have started an automatic update.
        Updating => return Ok(Some(DeploySummary::default())),
        Error => return Err(ApplyError::Check(super::error(service).to_owned())),
        Rejected if !request.retry => {
            return Err(ApplyError::Rejected(super::objection(service).to_owned()));
        }
        _ if !request.digest.is_empty() && request.digest != service.image_update.digest => {
            return Err(ApplyError::Moved);
        }
        _ => {}
    }

    let group = group(store, stack, service, |other| match image_policy::state(store, other) {
        Rejected => request.retry,
        state => state == Available,
    });
    hold::requested(store, stack, &group, context.now)?;
    Ok(Some(start(store, stack, &group, author, context, changes)?))
}

/// Gives the services of `group` their new image, as a revision with a rollout.
pub(super) fn start(
    store: &Store,
    stack: &Stack,
    group: &[&Arc<Service>],
    author: Option<&Author>,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<DeploySummary, Conflict> {
    let images: Vec<ImageChange> = group.iter().map(|service| image_change(service)).collect();
    let wanted = group.iter().zip(&images).map(|(service, change)| {
        (service.spec.name.as_str(), (change.image.as_str(), ImageOrigin::Registry))
    });
    let updated = replace_images(store, stack, &wanted.collect(), ORIGIN, context, changes);

    let action = Action::ImageUpdate { images: &images, options: rollout_options(store, &updated) };
    let commit =
        Commit { stack: &stack.spec.name, action, source: current_source(store, stack), author };
    let summary = DeploySummary { stack: Some(stack.id), updated, ..DeploySummary::default() };
    stack::commit(store, commit, &summary, context, changes)?;
    Ok(summary)
}

/// Returns the source of the stack's latest revision, which an update and its rollback keep.
fn current_source<'a>(store: &'a Store, stack: &Stack) -> Option<&'a StackSource> {
    store.latest_revision(&stack.spec.name)?.source.as_ref()
}

fn image_change(service: &Service) -> ImageChange {
    let status = &service.image_update;
    ImageChange {
        service_id: service.id.to_string(),
        image: format!("{}@{}", tag(&service.spec), status.digest),
        previous_image: service.image().to_owned(),
        previous_origin: service.spec.task().image_origin,
        retried: status.rejected.iter().any(|rejection| rejection.digest == status.digest),
    }
}

/// Returns the changes that restore the images from before a failed update, and reject the new image.
pub(crate) fn undo(
    store: &Store,
    stack: &Stack,
    rollout: &StackRollout,
    context: &Context<'_>,
) -> Result<Changes, Conflict> {
    let mut members = Vec::new();
    for change in &rollout.images {
        members.extend(find_service(store, &change.service_id).map(|service| (service, change)));
    }

    let mut changes = Changes::default();
    let mut updated = restore_images(store, stack, &members, context, &mut changes);

    // A user who stops or removes a service fails the rollout, which is not the image's fault.
    let is_interrupted = rollout
        .services
        .iter()
        .any(|awaited| find_service(store, &awaited.id).is_none_or(|service| service.is_stopped()));
    let reason = rejection_reason(store, &members);
    let detail = truncate(rollout.reasons.first().map_or("", String::as_str), MAX_DETAIL_LEN);
    for (old, change) in members {
        let name = &old.spec.name;
        if !updated.contains(name) {
            updated.push(name.clone());
            changes.update(context, Service::clone(old));
        }

        let Some(new) = changes.service_mut(name) else { continue };
        if new.spec_version != old.spec_version {
            mark_rollback(stack, new, context);
        }
        // The rejected image raises the alert, so the service must not raise another.
        new.update.after_failure = false;

        let digest = change.image.rsplit('@').next().unwrap_or_default();
        let was_rolled_back_by_user = image_policy::rejection(old, digest)
            .is_some_and(|rejection| rejection.reason() == ImageRejection::RolledBack);
        if was_rolled_back_by_user {
            continue;
        }
        if is_interrupted {
            new.image_update.rejected.retain(|rejection| rejection.digest != digest);
        } else {
            image_policy::reject(new, digest, reason, &detail, context);
        }
    }

    let commit = Commit {
        stack: &stack.spec.name,
        action: Action::ImageRollback { failed: rollout },
        source: current_source(store, stack),
        author: rollout.author.as_ref(),
    };
    let summary = DeploySummary { updated, ..DeploySummary::default() };
    stack::commit(store, commit, &summary, context, &mut changes)?;
    Ok(changes)
}

/// Returns the service with the ID `id`, unless it is being removed.
fn find_service<'a>(store: &'a Store, id: &str) -> Option<&'a Arc<Service>> {
    store.service(id.parse().ok()?).filter(|service| !service.removing)
}

/// Gives the members of an update their previous images. Returns the names of the changed services.
fn restore_images(
    store: &Store,
    stack: &Stack,
    members: &[(&Arc<Service>, &ImageChange)],
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let mut images = BTreeMap::new();
    for &(service, change) in members {
        // A service with `failure_action: rollback` already has its previous image.
        if service.image() == change.image || service.image() == change.previous_image {
            let previous = (change.previous_image.as_str(), change.previous_origin());
            images.insert(service.spec.name.as_str(), previous);
        }
    }
    replace_images(store, stack, &images, "rolled back after an image update", context, changes)
}

/// Decides whether the new image has failed, or has never run.
fn rejection_reason(store: &Store, members: &[(&Arc<Service>, &ImageChange)]) -> ImageRejection {
    let was_tested = members.iter().any(|(service, change)| {
        let mut tasks = store.service_tasks(service.id);
        change.retried
            || tasks.any(|task| task.spec.container().image == change.image && task.had_container())
    });
    if was_tested { ImageRejection::Failed } else { ImageRejection::NotStarted }
}

/// Turns the pending update of `service` into a rollback, in which a migration does not run again.
fn mark_rollback(stack: &Stack, service: &mut Service, context: &Context<'_>) {
    let runs_once =
        service.is_job() || one_shots(&stack.spec).any(|name| name == service.spec.name);
    if runs_once && service.spec.schedule.is_none() {
        finished_work::skip(service, context);
    } else if service.update.state() == UpdateState::Updating {
        service.update.set_state(UpdateState::RollingBack);
        "the image update failed".clone_into(&mut service.update.message);
    }
}

/// Writes the stack and its services with `images`, which are keyed by full service name. Returns the
/// names of the changed services.
fn replace_images(
    store: &Store,
    stack: &Stack,
    images: &BTreeMap<&str, (&str, ImageOrigin)>,
    origin: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Vec<String> {
    let services: Vec<_> =
        store.stack_services(stack.id).filter(|service| !service.removing).collect();
    let mut specs: Vec<_> = services.iter().map(|service| (*service.spec).clone()).collect();
    let mut stack = stack.clone();
    let declared =
        Arc::make_mut(&mut stack.spec).services.iter_mut().flat_map(|service| &mut service.spec);
    for spec in specs.iter_mut().chain(declared) {
        if let Some((image, origin)) = images.get(spec.name.as_str()) {
            set_image(spec, image, *origin);
        }
    }
    changes.update(context, stack);

    restart_in_stack(store, &mut specs, &BTreeMap::new(), context);
    let mut updated = Vec::new();
    for (old, spec) in services.into_iter().zip(specs).filter(|(old, spec)| *old.spec != *spec) {
        updated.push(spec.name.clone());
        let mut new = revision::with_spec(store, old, spec, origin, context);
        inherit_limit(store, old, &mut new.service);
        new.put(store, context, changes);
    }
    updated.sort();
    updated
}

/// Passes on the limit of an image that a deployer chose. The deployer's registry could otherwise
/// point the tag at the digest of another stack's private image.
fn inherit_limit(store: &Store, old: &Service, new: &mut Service) {
    let limit = |image: &str| old.image_limits.iter().find(|limit| limit.image == image);
    let Some(inherited) = limit(old.image()).filter(|_| limit(new.image()).is_none()) else {
        return;
    };

    let revisions = store.revisions(old.id).map(|revision| revision.spec.task());
    let mut used: BTreeSet<&String> = BTreeSet::new();
    for task in revisions.chain(store.service_tasks(old.id).map(|task| &*task.spec)) {
        let container = task.container();
        used.extend(container.mounts.iter().map(|mount| &mount.source).chain([&container.image]));
    }

    // Drop the limits of images that no revision or task uses anymore.
    new.image_limits.retain(|limit| used.contains(&limit.image));
    let image = new.image().to_owned();
    new.image_limits.push(ImageLimit { image, ..inherited.clone() });
}

/// Derives the monitor period and the timeout from the update settings of the services `names`.
fn rollout_options(store: &Store, names: &[String]) -> RolloutOptions {
    let length = |duration: Option<_>| duration.as_ref().map(std_duration);
    let mut monitor = None;
    let mut timeout = BASE_TIMEOUT;
    for service in names.iter().filter_map(|name| store.service_by_name(name)) {
        let update = service.spec.update.unwrap_or_default();
        monitor = monitor.max(length(update.monitor));
        let settings = [update.delay, update.monitor, update.progress_deadline];
        let per_task = TIMEOUT_PER_TASK + settings.into_iter().filter_map(length).sum::<Duration>();
        let tasks = u32::try_from(counts(store, service).desired).unwrap_or(u32::MAX);
        timeout = timeout.saturating_add(per_task.saturating_mul(tasks.max(1)));
    }

    RolloutOptions {
        monitor: Some(proto_duration(monitor.unwrap_or(DEFAULT_MONITOR))),
        rollback_on_failure: true,
        timeout: Some(proto_duration(timeout)),
    }
}
