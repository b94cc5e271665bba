//! Groups services into one registry request per tag and login, and stores what has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

use prost::Message as _;
use shoal_proto::StackId;
use shoal_proto::spec::image_name;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::{
    AlertCondition, CheckImageTagRequest, CheckImageTagResponse, ImageNotice, Notification,
    RegistryAuth,
};

use super::is_automatic;
use crate::alert::{outbox, silence};
use crate::clock_random::Context;
use crate::rules::image_policy::{self, digest, tag};
use crate::store::text::truncate;
use crate::store::{Changes, Service, Stack, Store};

/// Maximum length of a stored error in bytes. It quotes the registry.
const MAX_ERROR_LEN: usize = 400;

/// A fully qualified tag, and the encoded credentials of the services. Services never learn what
/// another login can see.
pub(super) type CheckKey = (String, Option<Vec<u8>>);

/// One request to a registry.
#[derive(Clone)]
pub struct Check {
    pub(super) key: CheckKey,
    /// The services that follow the tag, as they were when the check was planned.
    pub(super) services: Vec<Arc<Service>>,
}

/// The result of a [`Check`].
#[derive(Debug, Clone)]
pub enum CheckOutcome {
    /// The tag has an image that may run.
    Resolved(CheckImageTagResponse),
    /// The tag cannot be resolved, or its image must not run.
    Failed(String),
}

/// Returns the checks for the services of one stack, or of all.
#[must_use]
pub fn checks(store: &Store, stack: Option<StackId>) -> Vec<Check> {
    let mut all: BTreeMap<CheckKey, Vec<Arc<Service>>> = BTreeMap::new();
    let followers = store.services().filter(|service| {
        image_policy::of(service).is_some()
            && !image_policy::is_local(&service.spec)
            && (stack.is_none() || service.stack == stack)
    });
    for service in followers {
        all.entry(key(store, service)).or_default().push(Arc::clone(service));
    }
    all.into_iter().map(|(key, services)| Check { key, services }).collect()
}

pub(super) fn key(store: &Store, service: &Service) -> CheckKey {
    let login = service.registry_auth.and_then(|id| store.payload(id));
    (image_name::fully_qualified(&tag(&service.spec)), login.map(|login| login.data.to_vec()))
}

impl Check {
    /// Returns whether this check resolves the tag that `service` follows.
    #[must_use]
    pub fn has_tag_of(&self, service: &Service) -> bool {
        image_policy::of(service).is_some()
            && self.key.0 == image_name::fully_qualified(&tag(&service.spec))
    }

    /// Returns the request for the leader's node.
    #[must_use]
    pub fn request(&self, store: &Store) -> CheckImageTagRequest {
        let nodes = store.nodes().filter_map(|node| node.description.platform.as_ref());
        let nodes: BTreeSet<Platform> = nodes.map(Platform::from).collect();
        let services = || self.services.iter();
        let platforms: BTreeSet<Platform> =
            services().flat_map(|service| service.spec.task().image_platforms(&nodes)).collect();

        let running = distinct(services().map(|service| digest(&service.spec)));
        let seen = services().map(|service| service.image_update.digest.as_str());
        let rejected = services().filter_map(|service| service.image_update.rejected.last());
        let others = distinct(seen.chain(rejected.map(|rejection| rejection.digest.as_str())));
        // A digest counts as vetted only if every service runs it or has already seen it.
        let mut vetted = [running.as_slice(), others.as_slice()].concat();
        vetted.retain(|known| {
            services().all(|service| {
                known == digest(&service.spec) || *known == service.image_update.digest
            })
        });

        CheckImageTagRequest {
            reference: self.key.0.clone(),
            registry_auth: self.key.1.as_deref().and_then(|data| RegistryAuth::decode(data).ok()),
            platforms: platforms.into_iter().map(Into::into).collect(),
            vetted,
            running,
            others,
        }
    }
}

fn distinct<'a>(digests: impl Iterator<Item = &'a str>) -> Vec<String> {
    let digests: BTreeSet<&str> = digests.filter(|digest| !digest.is_empty()).collect();
    digests.into_iter().map(str::to_owned).collect()
}

/// Stores the outcome of `check`, and announces a new image. Changes nothing if it is already known.
pub fn record(
    store: &Store,
    check: &Check,
    outcome: &CheckOutcome,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let mut notices: BTreeMap<StackId, ImageNotice> = BTreeMap::new();
    for checked in &check.services {
        // A deploy or a faster check has made the outcome obsolete.
        let old = store.service(checked.id).filter(|old| {
            old.image() == checked.image() && old.image_update.digest == checked.image_update.digest
        });
        let Some(old) = old else { continue };

        let stack = image_policy::of(old).and(old.stack).and_then(|id| store.stack(id));
        let Some(stack) = stack else { continue };
        let new = with_outcome(old, outcome, context.now);

        if let CheckOutcome::Resolved(found) = outcome
            && (!is_automatic(store, old) || !new.image_update.hazard.is_empty())
            && is_news(old, &new, found)
            && !is_silenced(store, stack, old, context.now)
        {
            let notice = notices.entry(stack.id).or_insert_with(|| ImageNotice {
                stack: stack.spec.name.clone(),
                services: Vec::new(),
                tag: tag(&old.spec),
                digest: found.digest.clone(),
            });
            notice.services.push(old.spec.name.clone());
            notice.services.sort();
        }
        if new.image_update != old.image_update {
            changes.update(context, new);
        }
    }

    let notification = |notice| Notification { image: Some(notice), ..Notification::default() };
    let notifications: Vec<_> = notices.into_values().map(notification).collect();
    outbox::publish(store, &notifications, context, changes);
}

/// Returns whether `found` is an image that the service has not seen, does not run and has not
/// rejected. `new` is `old` with the outcome of the check.
fn is_news(old: &Service, new: &Service, found: &CheckImageTagResponse) -> bool {
    let known = &old.image_update.digest;
    found.digest != *known
        && !found.same_as.contains(known)
        && !image_policy::is_current(new)
        && image_policy::rejection(new, &found.digest).is_none()
}

fn is_silenced(store: &Store, stack: &Stack, service: &Service, now: SystemTime) -> bool {
    silence::applies(store, &stack.spec.name, &service.spec.name, AlertCondition::Unspecified, now)
}

/// Returns a copy of the service whose image update status reflects `outcome`.
fn with_outcome(old: &Service, outcome: &CheckOutcome, now: SystemTime) -> Service {
    let mut new = old.clone();
    let status = &mut *new.image_update;
    let running = digest(&old.spec);
    let found = match outcome {
        CheckOutcome::Resolved(found) => found,
        CheckOutcome::Failed(error) => {
            status.error = one_line(error);
            return new;
        }
    };

    status.error.clear();
    if found.digest == running {
        status.digest.clear();
        status.same_as.clear();
        status.hazard.clear();
    } else if found.digest != status.digest {
        status.hazard = found.hazards.get(running).map(|text| one_line(text)).unwrap_or_default();
        let rejected = old.image_update.rejected.iter().map(|rejection| rejection.digest.as_str());
        let mut known = std::iter::once(running).chain(rejected);
        let same = known.find(|known| found.same_as.iter().any(|other| other == known));
        status.digest = found.digest.clone();
        status.same_as = same.unwrap_or("").to_owned();
    }
    image_policy::review_rejections(&mut new, now);
    new
}

fn one_line(text: &str) -> String {
    truncate(text, MAX_ERROR_LEN).replace(char::is_control, " ")
}
