//! Reviews the images of a deploy. A database whose `VOLUME` has moved starts healthy and empty.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::v1::{Access, Mount, ServiceSpec};
use shoal_proto::volume::dropped_paths;

use super::anonymous::holders;
use super::data::{is_persistent, may_be_written, mount_at, mount_containing};
use super::{Kind, Review};
use crate::access::Policy;
use crate::store::{Service, Store};
use crate::volume::{anonymous, mounts};

/// The paths that images declare with `VOLUME`, by image. An image that cannot be read is missing.
pub type ImageVolumes = BTreeMap<String, Vec<String>>;

/// Returns the current and the `requested` specs whose images the review needs: those of the
/// services with data whose image or mounts change. `stack` names the stack that is deployed, if any.
/// The caller must check that the user may look up each image.
#[must_use]
pub fn images_to_inspect<'a>(
    store: &'a Store,
    stack: Option<&str>,
    requested: &[&'a ServiceSpec],
) -> Vec<&'a ServiceSpec> {
    let omitted = omitted_services_with_data(store, stack, requested);
    let mut found: Vec<&ServiceSpec> = Vec::new();
    let mut has_new_service = false;

    for new in requested.iter().copied() {
        let old = store.service_by_name(&new.name);
        match old {
            Some(old) if !changes_storage(&old.spec, new) => {}
            Some(old) if has_data(store, old) => found.extend([&*old.spec, new]),
            // Any new service may turn out to be an omitted service under a new name.
            None if !omitted.is_empty() => found.push(new),
            None if store.service_volumes(&new.name).any(|kept| kept.is_anonymous()) => {
                found.push(new);
            }
            _ => {}
        }
        has_new_service |= old.is_none();
    }

    if has_new_service {
        found.extend(omitted);
    }
    found
}

/// Returns the specs of the services of `stack` that have data and are not `requested`.
fn omitted_services_with_data<'a>(
    store: &'a Store,
    stack: Option<&str>,
    requested: &[&ServiceSpec],
) -> Vec<&'a ServiceSpec> {
    let Some(stack) = stack.and_then(|name| store.stack_by_name(name)) else { return Vec::new() };
    let names: BTreeSet<&String> = requested.iter().map(|spec| &spec.name).collect();
    store
        .stack_services(stack.id)
        .filter(|service| !names.contains(&service.spec.name) && has_data(store, service))
        .map(|service| &*service.spec)
        .collect()
}

pub(super) fn detect(review: &mut Review<'_>) {
    let updated: Vec<(&Service, &Service)> =
        review.services().into_iter().filter_map(|(old, new)| Some((old, new?))).collect();
    if review.wants(Kind::DeployerImage) {
        for (old, new) in &updated {
            review.image_of_deployer(old, new);
        }
    }

    let Some(images) = review.request.images else { return };
    for (old, new) in updated {
        if changes_storage(&old.spec, &new.spec) {
            review.check_image_volumes(old, new, images);
        }
    }
}

/// Returns whether the image or the mounts differ, which together determine a task's volumes.
fn changes_storage(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let [old, new] = [old, new].map(|spec| spec.task().container());
    old.image != new.image || old.mounts != new.mounts
}

fn is_data_mount(mount: &Mount) -> bool {
    !mount.read_only && is_persistent(mount)
}

fn has_data(store: &Store, service: &Service) -> bool {
    holders(store, service).next().is_some()
        || anonymous::written(store, service).next().is_some()
        || mounts::of_service(service).any(is_data_mount)
}

impl Review<'_> {
    /// Checks that `new` keeps the data at the paths that the image of `old` declares.
    fn check_image_volumes(&mut self, old: &Service, new: &Service, images: &ImageVolumes) {
        if !has_data(self.before, old) || self.is_migrating(old) {
            return;
        }
        let Some((was, now)) = images.get(old.image()).zip(images.get(new.image())) else {
            self.check_unreadable_image(old, new, images);
            return;
        };

        let name = &old.spec.name;
        for path in was.iter().filter(|path| mount_at(old, path).is_none()) {
            let is_left = match mount_at(new, path) {
                Some(mount) => !mount.is_anonymous() && self.leaves_anonymous_data(old, path, new),
                None => !now.contains(path) && self.has_anonymous_data(old, path),
            };
            if is_left {
                self.add_left_behind(old, path);
            }
        }

        // A mount that the update adds at the new path is reviewed as such.
        let is_unprovided =
            |path: &&String| mount_at(new, path).is_none() || mount_at(old, path).is_some();
        let Some(added) = dropped_paths(now, was).find(is_unprovided) else { return };
        for path in dropped_paths(was, now) {
            let outer = || mount_containing(old, path).filter(|mount| mount.keeps_nested_data());
            let holder = mount_at(old, path).or_else(outer).filter(|mount| is_persistent(mount));
            if holder.is_some_and(|mount| may_be_written(self.before, old, mount)) {
                let description = format!(
                    "starts service {name} on empty data, because its new image has a volume at \
                     {added} instead of {path}"
                );
                self.add(Kind::OtherData, name, &description);
            }
        }
    }

    fn check_unreadable_image(&mut self, old: &Service, new: &Service, images: &ImageVolumes) {
        let listed =
            mounts::of_service(old).filter(|mount| mount.is_anonymous() && !mount.disposable);
        let listed = listed.count();
        let is_unmounted = |path: &String| mount_at(new, path).is_none();
        let has_volumes = holders(self.before, old)
            .any(|task| task.status.anonymous_volumes.len() > listed)
            || images.get(old.image()).is_some_and(|paths| !paths.is_empty())
            || images.get(new.image()).is_some_and(|paths| paths.iter().any(is_unmounted));

        let has_new_mount =
            mounts::of_service(new).any(|mount| mount_at(old, &mount.target).is_none());
        let has_changed = old.image() != new.image() || has_new_mount;
        if has_volumes && has_changed {
            let name = &old.spec.name;
            let description = format!(
                "may start service {name} on empty data, because its old or new image cannot be read"
            );
            self.add(Kind::UnreadableImage, name, &description);
        }
    }

    /// Checks that the sync does not give more access to a digest that a deployer may have chosen. A
    /// sync keeps the digest of an unchanged name.
    fn image_of_deployer(&mut self, old: &Service, new: &Service) {
        let limit = old.image_limits.iter().find(|limit| limit.image == new.image());
        let Some(reader) = limit.and_then(|limit| limit.reader.as_ref()) else { return };
        let name = &old.spec.name;
        let user = &reader.user;
        if user.starts_with(shoal_proto::api::git_source::USER_PREFIX)
            || old.spec.task == new.spec.task
        {
            return;
        }

        let grants = self.before.token_of(user).map(|token| token.access.grants.clone());
        let access = Access {
            role: shoal_proto::v1::UserRole::Deployer.into(),
            stacks: reader.stacks.clone(),
            grants: grants.unwrap_or_default(),
        };
        if Policy::new(self.after, &access).check_task(new, new.spec.task()).is_err() {
            let description = format!(
                "keeps the image that {user} deployed for service {name}, with access that {user} lacks"
            );
            self.add(Kind::DeployerImage, name, &description);
        }
    }
}
