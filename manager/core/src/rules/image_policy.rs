//! The rules for a service that follows its image tag: when it may be updated, and which digests it
//! must not return to. [`crate::git_source::image_update`] acts on them. See
//! docs/internals/stacks.md#image-updates.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{std_duration, system_time};
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    self, ImageOrigin, ImageRejection, ImageUpdateMode, ImageUpdatePolicy, ImageUpdateState,
    ImageUpdateStatus, RejectedImage, ServiceSpec,
};

use crate::clock_random::Context;
use crate::rules::cron_schedule::{Schedule, ScheduleError};
use crate::store::{Changes, Object, Service, Store};

const DEFAULT_INTERVAL: Duration = Duration::from_secs(15 * 60);
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const DEFAULT_WINDOW: Duration = Duration::from_secs(3600);
const MIN_WINDOW: Duration = Duration::from_secs(60);
/// Maximum length of an interval or a window.
const MAX_PERIOD: Duration = Duration::from_secs(30 * 86_400);
/// Maximum length of a cron expression in bytes. The leader parses it often.
const MAX_SCHEDULE_LEN: usize = 256;
/// Maximum number of rejected digests per service. The oldest are dropped first.
const MAX_REJECTED: usize = 20;
/// Stands for the digest that the next check finds.
const NEXT_DIGEST: &str = "*";
/// Time after which an image that never started gets its second attempt.
const RETRY_DELAY: Duration = Duration::from_secs(3600);

/// An invalid policy.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PolicyError {
    #[error("{0}")]
    Rule(&'static str),
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
}

/// Validates the policy of `spec`, if it has one.
pub(crate) fn validate(spec: &ServiceSpec, now: SystemTime) -> Result<(), PolicyError> {
    let Some(policy) = &spec.image_update else { return Ok(()) };
    let has_window_options = policy.window.is_some() || !policy.time_zone.is_empty();
    let rule = if policy.mode() == ImageUpdateMode::Unspecified {
        "mode must be notify or auto"
    } else if tag(spec).contains('@') {
        "the image needs a tag to follow"
    } else if !(MIN_INTERVAL..=MAX_PERIOD).contains(&interval(policy)) {
        "interval must be between 5s and 720h"
    } else if !(MIN_WINDOW..=MAX_PERIOD).contains(&window_length(policy)) {
        "window must be between 1m and 720h"
    } else if policy.schedule.is_empty() && has_window_options {
        "window and time_zone need a schedule"
    } else if policy.schedule.is_empty() {
        return Ok(());
    } else if policy.mode() == ImageUpdateMode::Notify {
        "a schedule needs the mode auto; set interval to check less often"
    } else if policy.schedule.len() > MAX_SCHEDULE_LEN {
        "schedule must not exceed 256 bytes"
    } else {
        return Ok(schedule(policy)?.check(now)?);
    };
    Err(PolicyError::Rule(rule))
}

fn schedule(policy: &ImageUpdatePolicy) -> Result<Schedule, ScheduleError> {
    let (cron, time_zone) = (policy.schedule.clone(), policy.time_zone.clone());
    Schedule::from_spec(&v1::Schedule { cron, time_zone, ..v1::Schedule::default() })
}

pub(crate) fn interval(policy: &ImageUpdatePolicy) -> Duration {
    policy.interval.as_ref().map_or(DEFAULT_INTERVAL, std_duration)
}

fn window_length(policy: &ImageUpdatePolicy) -> Duration {
    // An expression such as "* 2-4 * * *" already lists every minute of its window.
    let lists_minutes = policy.schedule.split_whitespace().next() == Some("*");
    let default = if lists_minutes { MIN_WINDOW } else { DEFAULT_WINDOW };
    policy.window.as_ref().map_or(default, std_duration)
}

/// Returns the start of the next update window, or `None` if updates may start `now`.
pub(crate) fn next_window(policy: &ImageUpdatePolicy, now: SystemTime) -> Option<SystemTime> {
    if policy.schedule.is_empty() {
        return None;
    }
    let start =
        schedule(policy).ok().and_then(|schedule| schedule.after(now - window_length(policy)));
    // The window stays closed on a leader that does not know the time zone.
    Some(start.unwrap_or(now + MAX_PERIOD)).filter(|start| *start > now)
}

/// Returns the name and tag of a service's image.
pub(crate) fn tag(spec: &ServiceSpec) -> String {
    image_name::with_default_tag(image_name::without_digest(&spec.task().container().image))
}

/// Returns the digest of a service's image, which is empty if the image is not pinned.
pub(crate) fn digest(spec: &ServiceSpec) -> &str {
    spec.task().container().image.split_once('@').map_or("", |(_, digest)| digest)
}

/// Returns whether the image was created in the cluster. A registry's image of that name is unrelated.
pub(crate) fn is_local(spec: &ServiceSpec) -> bool {
    spec.task().image_origin() == ImageOrigin::Local || spec.task().pull() == v1::PullPolicy::Never
}

/// Returns the policy of a service, unless the service is being removed.
pub(crate) fn of(service: &Service) -> Option<&ImageUpdatePolicy> {
    service.spec.image_update.as_ref().filter(|_| !service.removing && service.stack.is_some())
}

/// Returns why the service does not take the image with this digest, if it was rejected.
pub(crate) fn rejection<'a>(service: &'a Service, digest: &str) -> Option<&'a RejectedImage> {
    let status = &service.image_update;
    let alias = if digest == status.digest { status.same_as.as_str() } else { digest };
    let mut active =
        status.rejected.iter().filter(|image| image.reason() != ImageRejection::Expired);
    active.find(|image| image.digest == digest || image.digest == alias)
}

/// Returns how the image of a service with a policy relates to its tag.
pub(crate) fn state(store: &Store, service: &Service) -> ImageUpdateState {
    let status = &service.image_update;
    let rollout = service.stack.and_then(|id| store.stack(id)?.rollout.as_ref());
    let mut images =
        rollout.iter().filter(|rollout| rollout.is_active()).flat_map(|rollout| &rollout.images);
    if images.any(|image| image.service_id == service.id.to_string()) {
        ImageUpdateState::Updating
    } else if is_local(&service.spec) || !status.error.is_empty() {
        ImageUpdateState::Error
    } else if is_current(service) {
        ImageUpdateState::Current
    } else if rejection(service, &status.digest).is_some() || !status.hazard.is_empty() {
        ImageUpdateState::Rejected
    } else {
        ImageUpdateState::Available
    }
}

/// Returns whether the tag had the service's image at the latest successful check.
pub(crate) fn is_current(service: &Service) -> bool {
    let status = &service.image_update;
    status.digest.is_empty()
        || (!status.same_as.is_empty() && status.same_as == digest(&service.spec))
}

/// Adjusts the status of `new` to its spec. The digest that it leaves is rejected provisionally,
/// because an automatic update would otherwise undo a restore or a manual downgrade.
pub(crate) fn track(old: &Service, new: &mut Service, context: &Context<'_>) {
    if old.image() == new.image() && new.spec.image_update.is_some() {
        return;
    }
    let mut rejected = std::mem::take(&mut new.image_update.rejected);
    rejected.retain(|image| image.digest != digest(&new.spec));
    *new.image_update = ImageUpdateStatus { rejected, ..ImageUpdateStatus::default() };
    if leaves_digest(old, new) {
        reject(new, digest(&old.spec), ImageRejection::Replaced, "", context);
    }
}

/// Returns whether a service with a policy moves away from a pinned digest, but keeps its tag.
fn leaves_digest(old: &Service, new: &Service) -> bool {
    (old.spec.image_update.is_some() || new.spec.image_update.is_some())
        && !is_local(&old.spec)
        && tag(&old.spec) == tag(&new.spec)
        && !digest(&old.spec).is_empty()
        && digest(&old.spec) != digest(&new.spec)
}

/// Rejects the digests that the services in `changes` leave, because a user has rolled them back.
pub(crate) fn reject_rolled_back(store: &Store, context: &Context<'_>, changes: &mut Changes) {
    for object in changes.objects_mut() {
        if let Object::Service(new) = object
            && let Some(old) = store.service(new.id).filter(|old| leaves_digest(old, new))
        {
            reject(Arc::make_mut(new), digest(&old.spec), ImageRejection::RolledBack, "", context);
        }
    }
}

/// Keeps a restored service from taking its tag's present image, which may be why it was restored.
pub(crate) fn reject_latest(service: &mut Service, context: &Context<'_>) {
    if service.spec.image_update.is_some() {
        reject(service, NEXT_DIGEST, ImageRejection::Replaced, "", context);
    }
}

/// Updates the rejections of a service after a successful check.
pub(crate) fn review_rejections(service: &mut Service, now: SystemTime) {
    // The tag has left these digests too. If it returns to one, that is the publisher's rollback.
    if is_current(service) {
        service.image_update.rejected.retain(|image| image.reason() != ImageRejection::Replaced);
    }

    let status = &mut *service.image_update;
    for image in &mut status.rejected {
        if image.digest == NEXT_DIGEST {
            image.digest.clone_from(&status.digest);
        }
        let is_old = image.rejected_at.is_some_and(|at| system_time(&at) + RETRY_DELAY <= now);
        if is_old && image.reason() == ImageRejection::NotStarted {
            image.set_reason(ImageRejection::Expired);
        }
    }
}

/// Keeps automatic updates of `service` from applying `digest`.
pub(crate) fn reject(
    service: &mut Service,
    digest: &str,
    reason: ImageRejection,
    detail: &str,
    context: &Context<'_>,
) {
    let status = &mut *service.image_update;
    if reason != ImageRejection::Replaced && status.digest.is_empty() {
        digest.clone_into(&mut status.digest);
    }
    status.rejected.retain(|image| image.digest != digest);
    status.rejected.push(RejectedImage {
        digest: digest.to_owned(),
        reason: reason.into(),
        rejected_at: Some(context.stamp()),
        detail: detail.to_owned(),
    });
    if status.rejected.len() > MAX_REJECTED {
        status.rejected.remove(0);
    }
}
