//! Image updates: checks the tags that services follow, and rolls new images out.
//!
//! An update is a stack revision with a rollout. It changes one tag's digest in all services of the
//! stack that follow the tag, so that a migration and its application stay in step. The rules for a
//! single service are in `rules::image_policy`. See docs/internals/stacks.md#image-updates.

mod check;
mod hold;
mod poller;
mod rollout;

use std::sync::Arc;
use std::time::SystemTime;

use shoal_proto::StackId;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{ImageRejection, ImageUpdate, ImageUpdateMode, ImageUpdateState};

pub use check::{Check, CheckOutcome, checks, record};
pub use poller::{MAX_CONCURRENT_CHECKS, Poller};
pub(crate) use rollout::undo;
pub use rollout::{ApplyError, apply};

use crate::rules::image_policy::{self, digest, tag};
use crate::store::{Service, Stack, Store};

const LOCAL_IMAGE: &str = "the deployed image does not come from a registry";

/// Lists the services that have a policy, in one stack or in all.
#[must_use]
pub fn list(store: &Store, stack: Option<StackId>, now: SystemTime) -> Vec<ImageUpdate> {
    let services = store.services().filter(|service| stack.is_none() || service.stack == stack);
    let mut all: Vec<_> = services.filter_map(|service| describe(store, service, now)).collect();
    all.sort_by(|left, right| left.service.cmp(&right.service));
    all
}

/// Returns the note for the cluster's status, if any service lags behind its tag.
#[must_use]
pub fn status_notes(store: &Store) -> Vec<String> {
    use ImageUpdateState::{Available, Rejected};
    let followers = store.services().filter(|service| image_policy::of(service).is_some());
    let behind = followers
        .filter(|service| matches!(image_policy::state(store, service), Available | Rejected));
    let subject = match behind.collect::<Vec<_>>().as_slice() {
        [] => return Vec::new(),
        [only] => format!("service {} does not run its", only.spec.name),
        all => format!("{} services do not run their", all.len()),
    };
    vec![format!("{subject} tag's latest image; see the image updates (`ctl image updates ls`)")]
}

fn describe(store: &Store, service: &Service, now: SystemTime) -> Option<ImageUpdate> {
    use ImageUpdateState::{Available, Error, Rejected};
    let policy = image_policy::of(service)?;
    let stack = store.stack(service.stack?)?;
    let state = image_policy::state(store, service);
    let status = &service.image_update;

    let message = match state {
        Error => error(service).to_owned(),
        Rejected => objection(service).to_owned(),
        Available if is_due(store, service, now) => {
            let group = group(store, stack, service, |other| is_due(store, other, now));
            hold::automatic(store, stack, &group, now)
                .map(|hold| format!("waiting, because {hold}"))
                .unwrap_or_default()
        }
        Available if policy.mode() == ImageUpdateMode::Auto && needs_approval(store, service) => {
            "waiting, because the stack's promotions need approval".to_owned()
        }
        _ => String::new(),
    };

    let is_behind = matches!(state, Available | Rejected);
    Some(ImageUpdate {
        service: service.spec.name.clone(),
        stack: stack.spec.name.clone(),
        tag: tag(&service.spec),
        current_digest: digest(&service.spec).to_owned(),
        new_digest: if is_behind { status.digest.clone() } else { String::new() },
        policy: Some(policy.clone()),
        state: state.into(),
        message,
        next_window: image_policy::next_window(policy, now).map(timestamp),
    })
}

/// Explains why the tag's image is rejected.
fn objection(service: &Service) -> &str {
    let status = &service.image_update;
    if !status.hazard.is_empty() {
        return &status.hazard;
    }
    match image_policy::rejection(service, &status.digest).map(|rejection| rejection.reason()) {
        Some(ImageRejection::Failed) => "the update failed and was rolled back",
        Some(ImageRejection::NotStarted) => "the image did not start, and is skipped for an hour",
        Some(ImageRejection::RolledBack) => "a user rolled the new image back",
        _ => "a restore or another change chose an earlier image",
    }
}

fn error(service: &Service) -> &str {
    if image_policy::is_local(&service.spec) { LOCAL_IMAGE } else { &service.image_update.error }
}

/// Returns whether the stack of `service` follows another stack and requires approval. Both have the
/// same compose file, whose `mode: auto` would otherwise bring an untested image to production.
fn needs_approval(store: &Store, service: &Service) -> bool {
    let stack = service.stack.and_then(|id| store.stack(id));
    let source = stack.and_then(|stack| store.git_source(&stack.spec.name));
    source.is_some_and(|source| source.spec.require_approval && source.status.follow.is_some())
}

/// Returns whether the leader applies a new image of `service` by itself, instead of announcing it.
fn is_automatic(store: &Store, service: &Service) -> bool {
    image_policy::of(service).is_some_and(|policy| policy.mode() == ImageUpdateMode::Auto)
        && !needs_approval(store, service)
}

/// Returns whether the service's policy asks for an update `now`.
fn is_due(store: &Store, service: &Service, now: SystemTime) -> bool {
    image_policy::of(service).is_some_and(|policy| {
        is_automatic(store, service)
            && image_policy::state(store, service) == ImageUpdateState::Available
            && image_policy::next_window(policy, now).is_none()
    })
}

/// Returns the eligible services of `stack` for which the same image is waiting as for `service`.
fn group<'a>(
    store: &'a Store,
    stack: &Stack,
    service: &Service,
    is_eligible: impl Fn(&Service) -> bool,
) -> Vec<&'a Arc<Service>> {
    let same = store.stack_services(stack.id).filter(|other| {
        image_policy::of(other).is_some()
            && other.image_update.digest == service.image_update.digest
            && tag(&other.spec) == tag(&service.spec)
    });
    same.filter(|other| is_eligible(other)).collect()
}
