//! Decides which services of a stack take the new image of a tag that has moved. `ctl`, uploads and
//! Git syncs all pass through [`pin_stack`].
//!
//! A new image of a database may convert its data, which no rollback undoes. By default, an image with
//! data in its `VOLUME` therefore stays, in all services that run it: a migration job must not get
//! ahead of its server. It also stays through a removal of the stack, for as long as the data does.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shoal_compose::Stack;
use shoal_proto::spec::image_name;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::service_mode::Mode;
use shoal_proto::v1::{
    EarlierImage, ImageOrigin, Mount, MountType, PullPolicy, ResolveImageRequest,
    ResolveImageResponse, ServiceSpec, TaskSpec,
};
use shoal_rpc::client::Client;
use tokio::task::JoinSet;

use super::{DeployedImage, Found, PinTarget, ResolvePolicy, former_images, look_up, other_nodes};
use crate::{DeployOptions, DeployState, Event, EventSink, KeepReason, ProjectSource};

/// Directories that images declare as volumes for scratch files, which are not data.
const SCRATCH_DIRS: [&str; 6] = ["/run", "/tmp", "/var/cache", "/var/log", "/var/run", "/var/tmp"];

/// Pins the images of `stack`, and pulls nothing. Returns the tasks whose images only the user can pull.
pub(crate) async fn pin_stack(
    client: &Client,
    source: &impl ProjectSource,
    stack: &mut Stack,
    state: &DeployState,
    options: &DeployOptions,
    events: EventSink<'_>,
) -> Vec<TaskSpec> {
    let records = former_images::records(client, stack, state).await;
    let pulled_once = stack.services_with_pull_policy("missing").into_iter();
    let mut rules = Rules {
        policy: options.resolve,
        has_own_images: !source.is_upload() && source.git_sync().is_none(),
        pulled_once: pulled_once.map(|name| format!("{}_{name}", stack.spec.name)).collect(),
        deployed: &state.services,
        former: former_images::of_stack(stack, &records),
        comparisons: BTreeMap::new(),
        platforms: BTreeSet::new(),
    };
    let specs = stack.spec.services.iter_mut().filter_map(|service| service.spec.as_mut());
    let targets: Vec<PinTarget<'_>> = specs.map(|spec| rules.target(spec)).collect();

    let credentials = |image: &str| source.credentials(image);
    let lookups = targets.iter().map(|target| (target, rules.lookup_policy(target))).collect();
    let mut found = look_up(client, lookups, options.send_credentials, &credentials, events).await;
    // For a follower, a tag stands for the image that was tested. The rules for data still apply.
    for name in targets.iter().filter_map(PinTarget::requested_image) {
        if let Some(digest) = source.tested_digest(&name).map(str::to_owned) {
            let origin = ImageOrigin::Registry.into();
            found.insert(name, ResolveImageResponse { digest, origin, ..Default::default() });
        }
    }

    let moved = targets.iter().filter_map(|target| rules.moved_image(target, &found));
    rules.comparisons = compare(client, source, moved.cloned().collect()).await;
    if rules.comparisons.values().any(|earlier| earlier.are_indexes) {
        rules.platforms = other_nodes::platforms(client).await;
    }
    rules.pin(targets, &found, events)
}

/// Returns the current digests of the images with `pull_policy: always`. Without `resolves_new_names`,
/// the names that the stack does not run yet are left out.
pub(crate) async fn always_pulled_digests(
    client: &Client,
    stack: &Stack,
    state: &DeployState,
    resolves_new_names: bool,
) -> Vec<String> {
    let policy = if resolves_new_names { ResolvePolicy::Always } else { ResolvePolicy::Deployed };
    let specs = stack.spec.services.iter().filter_map(|service| service.spec.as_ref());
    let mut specs: Vec<ServiceSpec> = specs.filter(|spec| always_pulls(spec)).cloned().collect();

    let mut targets = Vec::new();
    for spec in &mut specs {
        let current = state.services.get(&spec.name).and_then(DeployedImage::of);
        targets.push(PinTarget { spec, current });
    }
    let lookups = targets.iter().map(|target| (target, policy)).collect();
    let found = look_up(client, lookups, false, &|_: &str| None, &drop).await;
    found.into_values().map(|response| response.digest).collect()
}

/// Compares each of the `pinned` images with the image that its tag has now. Omits those that cannot be
/// read. Only a moved tag costs this request, which the agents of the previous release refuse.
async fn compare(
    client: &Client,
    source: &impl ProjectSource,
    pinned: BTreeSet<String>,
) -> BTreeMap<String, EarlierImage> {
    let mut requests = JoinSet::new();
    for image in pinned {
        let Some((name, digest)) = image.split_once('@') else { continue };
        let request = ResolveImageRequest {
            reference: name.to_owned(),
            registry_auth: source.credentials(name),
            earlier_digest: digest.to_owned(),
            ..ResolveImageRequest::default()
        };
        let mut images = client.images.clone();
        requests.spawn(async move {
            Some((image, images.resolve_image(request).await.ok()?.into_inner().earlier?))
        });
    }
    requests.join_all().await.into_iter().flatten().collect()
}

/// The inputs that decide about the moved tags of one deploy.
struct Rules<'a> {
    policy: ResolvePolicy,
    /// Whether the user's logins and local images apply. An upload or a sync has neither: the images
    /// of whichever manager serves it may be older than those that the stack runs.
    has_own_images: bool,
    /// The full names of the services that say `pull_policy: missing`.
    pulled_once: BTreeSet<String>,
    /// The stack's current services, by full name.
    deployed: &'a BTreeMap<String, ServiceSpec>,
    /// The images that the services ran before they were removed and left their data, by full name.
    former: BTreeMap<String, DeployedImage>,
    /// The comparisons of deployed images with the current images of their tags.
    comparisons: BTreeMap<String, EarlierImage>,
    /// The nodes' platforms. Empty if they are unknown.
    platforms: BTreeSet<Platform>,
}

impl Rules<'_> {
    fn is_automatic(&self) -> bool {
        matches!(self.policy, ResolvePolicy::Auto | ResolvePolicy::Deployed)
    }

    /// Pairs `spec` with its deployed image.
    fn target<'s>(&self, spec: &'s mut ServiceSpec) -> PinTarget<'s> {
        let current = match self.deployed.get(&spec.name) {
            Some(own) => DeployedImage::of(own),
            None => self.inherited_image(spec),
        };
        PinTarget { current, spec }
    }

    /// Returns the image that a new, renamed or recreated service starts from: the image that has used
    /// its data, or else the image that the stack has under the same name.
    fn inherited_image(&self, spec: &ServiceSpec) -> Option<DeployedImage> {
        let uses_node_tag =
            spec.task().pull() == PullPolicy::Never || self.policy == ResolvePolicy::Never;
        if uses_node_tag || self.policy == ResolvePolicy::Always {
            return None;
        }

        let name = image_name::with_default_tag(&spec.task().container().image);
        let deployed = self.deployed.values().filter(|_| self.is_automatic());
        let mut peers = deployed.filter_map(DeployedImage::of).chain(self.former.values().cloned());
        let own = self.former.get(&spec.name).cloned();
        own.or_else(|| peers.find(|peer| image_name::without_digest(&peer.name) == name))
    }

    /// Returns whether `target` has a private image that no deployed service runs. The nodes may have
    /// deleted it since.
    fn revives_private_image(&self, target: &PinTarget<'_>) -> bool {
        let task = target.spec.task();
        let mut deployed = self.deployed.values();
        task.image_origin() == ImageOrigin::Private
            && deployed.all(|other| other.task().container().image != task.container().image)
    }

    /// Returns when to look up the image of `target`.
    fn lookup_policy(&self, target: &PinTarget<'_>) -> ResolvePolicy {
        let is_users_image = target.current_pin().is_some()
            && target.current.as_ref().is_some_and(|current| {
                matches!(current.origin, ImageOrigin::Local | ImageOrigin::Private)
            });
        let is_out_of_reach = is_users_image && !self.has_own_images;
        match self.policy {
            ResolvePolicy::Changed if always_pulls(target.spec) => ResolvePolicy::Always,
            _ if self.is_automatic() && is_out_of_reach && !always_pulls(target.spec) => {
                ResolvePolicy::Never
            }
            policy => policy,
        }
    }

    /// Returns the deployed image of `target`, if a registry now has another image under its tag.
    fn moved_image<'t>(&self, target: &'t PinTarget<'_>, found: &Found) -> Option<&'t String> {
        let pinned = target.current_pin().filter(|_| self.is_automatic())?;
        let (name, digest) = pinned.split_once('@')?;
        let now = found.get(&target.name_to_resolve(self.lookup_policy(target))?)?;

        let is_from_registry = !now.cached && now.origin() != ImageOrigin::Local;
        let has_moved = target.requested_image()? == name && now.digest != digest;
        (is_from_registry && has_moved).then_some(pinned)
    }

    /// Pins each target to its deployed image or to the image in `found`. Returns the tasks whose
    /// images only the user can pull.
    fn pin(
        &self,
        targets: Vec<PinTarget<'_>>,
        found: &Found,
        events: EventSink<'_>,
    ) -> Vec<TaskSpec> {
        let with_data = self.images_with_data(&targets);
        let mut kept: BTreeMap<(String, KeepReason), Vec<String>> = BTreeMap::new();
        let mut private = Vec::new();
        for mut target in targets {
            let moved = self.moved_image(&target, found).cloned();
            let is_equivalent =
                moved.as_ref().is_some_and(|image| self.is_equivalent(&target, image));
            let reason = moved
                .filter(|_| !is_equivalent)
                .and_then(|image| self.reason_to_keep(&target, with_data.contains(&image)));
            if let Some((image, reason)) = target.requested_image().zip(reason) {
                kept.entry((image, reason)).or_default().push(target.spec.name.clone());
            }

            if is_equivalent || reason.is_some() || self.ignores_lookup(&target, found) {
                target.apply(&Found::new(), events);
                if self.has_own_images && self.revives_private_image(&target) {
                    private.extend(target.spec.task.clone());
                }
            } else {
                private.extend(target.pin_to(found, events));
            }
        }

        for ((image, reason), services) in kept {
            events(Event::ImageKept { image, services, reason });
        }
        private
    }

    /// Returns whether the result for the name of `target` was meant for another service, or is a local
    /// image of a manager.
    fn ignores_lookup(&self, target: &PinTarget<'_>, found: &Found) -> bool {
        if target.current_pin().is_none() {
            return false;
        }
        let Some(name) = target.name_to_resolve(self.lookup_policy(target)) else { return true };
        let is_local = found.get(&name).is_some_and(|now| now.origin() == ImageOrigin::Local);
        is_local && self.is_automatic() && !self.has_own_images && !always_pulls(target.spec)
    }

    fn reason_to_keep(&self, target: &PinTarget<'_>, has_data: bool) -> Option<KeepReason> {
        if target.spec.image_update.is_some() {
            Some(KeepReason::UpdatePolicy)
        } else if always_pulls(target.spec) {
            None
        } else if self.pulled_once.contains(&target.spec.name) {
            Some(KeepReason::PullPolicy)
        } else {
            has_data.then_some(KeepReason::Data)
        }
    }

    /// Returns the deployed images of which a service keeps data in a `VOLUME`.
    fn images_with_data(&self, targets: &[PinTarget<'_>]) -> BTreeSet<String> {
        let mut images = BTreeSet::new();
        for target in targets {
            let Some(image) = target.current_pin() else { continue };
            if !always_pulls(target.spec) && self.has_data(target.spec, image) {
                images.insert(image.clone());
            }
        }
        images
    }

    fn has_data(&self, spec: &ServiceSpec, image: &str) -> bool {
        match self.comparisons.get(image) {
            Some(earlier) => earlier.volumes.iter().any(|path| keeps_data_at(spec, path)),
            // An image that cannot be read may have any volume.
            None => true,
        }
    }

    /// Returns whether the tasks of `target` would run the same manifests with the tag's new image.
    fn is_equivalent(&self, target: &PinTarget<'_>, image: &str) -> bool {
        let Some(earlier) = self.comparisons.get(image) else { return false };
        let used = target.spec.task().image_platforms(&self.platforms);
        let mut changed = earlier.changed_platforms.iter().map(Platform::from);
        let is_affected = changed.any(|offered| used.iter().any(|node| node.runs(&offered)));
        earlier.are_indexes && !used.is_empty() && !is_affected
    }
}

fn always_pulls(spec: &ServiceSpec) -> bool {
    spec.task().pull() == PullPolicy::Always
}

/// Returns whether what a task of `spec` writes to the image's `VOLUME` at `path` reaches later tasks.
fn keeps_data_at(spec: &ServiceSpec, path: &str) -> bool {
    let path = Path::new(path);
    let mounts = &spec.task().container().mounts;
    let is_kept = |mount: &Mount| {
        matches!(mount.r#type(), MountType::Volume | MountType::Bind)
            && !mount.read_only
            && !mount.disposable
    };
    if let Some(mount) = mounts.iter().find(|mount| Path::new(&mount.target) == path) {
        return is_kept(mount) && !is_scratch(path);
    }

    // Each run of a job has new anonymous volumes.
    let mode = spec.mode.as_ref().and_then(|mode| mode.mode.as_ref());
    let is_job = matches!(mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)));
    let overlaps = |mount: &&Mount| {
        path.starts_with(&mount.target) || Path::new(&mount.target).starts_with(path)
    };
    let has_mounted_data = mounts.iter().filter(overlaps).any(is_kept);
    !is_scratch(path) && (!is_job || has_mounted_data)
}

fn is_scratch(path: &Path) -> bool {
    SCRATCH_DIRS.iter().any(|dir| path.starts_with(dir))
}
