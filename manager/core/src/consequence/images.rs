//! Reviews the images of a deploy. A database whose `VOLUME` has moved starts healthy and empty.

use std::collections::BTreeMap;

use shoal_proto::v1::{Access, DeployStackRequest, MountType, TaskSpec};

use super::data::{is_anonymous, mount_at};
use super::{Kind, Review};
use crate::access::Policy;
use crate::store::{Service, Store};
use crate::volume::mounts;

/// Maximum number of images to inspect for a request, which is not yet validated.
const MAX_IMAGES: usize = 256;

/// The paths that images declare with `VOLUME`, by image. An image that cannot be read is missing.
pub type ImageVolumes = BTreeMap<String, Vec<String>>;

/// Returns the old and new tasks of the services with data whose image or mounts a sync may change.
#[must_use]
pub fn images_to_inspect<'a>(
    store: &'a Store,
    request: &'a DeployStackRequest,
) -> Vec<(&'a Service, &'a TaskSpec)> {
    let mut found = Vec::new();
    let Some(spec) = &request.spec else { return found };
    let Some((stack, source)) = store.stack_by_name(&spec.name).zip(store.git_source(&spec.name))
    else {
        return found;
    };

    let access = source.access();
    let declared = || spec.services.iter().flat_map(|service| &service.spec);
    for old in store.stack_services(stack.id).filter(|old| has_data(store, old)) {
        let is_kept = declared().any(|new| new.name == old.spec.name);
        // Any new service may turn out to be the renamed one.
        let successors = declared().filter(|new| {
            let may_be_renamed = || !is_kept && store.service_by_name(&new.name).is_none();
            new.name == old.spec.name || may_be_renamed()
        });

        for new in successors.take(MAX_IMAGES) {
            let [was, now] = [old.spec.task(), new.task()].map(TaskSpec::container);
            if (&was.image, &was.mounts) != (&now.image, &now.mounts)
                && Policy::new(store, &access).may_look_up_image(new)
            {
                found.extend([(&**old, old.spec.task()), (&**old, new.task())]);
            }
        }
        found.truncate(MAX_IMAGES);
    }
    found
}

pub(super) fn detect(review: &mut Review<'_>) {
    for (old, new) in review.services() {
        let Some(new) = new else { continue };
        if review.wants(Kind::DeployerImage) {
            review.image_of_deployer(old, new);
        }
        if let Some(images) = review.request.images {
            review.image_volumes(old, new, images);
        }
    }
}

fn has_data(store: &Store, service: &Service) -> bool {
    store.service_tasks(service.id).any(|task| task.has_anonymous_volumes())
        || mounts::of_service(service).any(|mount| {
            !mount.read_only && !mount.disposable && mount.r#type() != MountType::Tmpfs
        })
}

impl Review<'_> {
    fn image_volumes(&mut self, old: &Service, new: &Service, images: &ImageVolumes) {
        if !has_data(self.before, old) {
            return;
        }

        let name = &old.spec.name;
        let was = images.get(old.image());
        let now = images.get(new.image());
        let is_unmounted = |path: &String| mount_at(new, path).is_none();
        let Some((was, now)) = was.zip(now) else {
            let listed = mounts::of_service(old).filter(|mount| is_anonymous(mount)).count();
            let has_volumes = self.anonymous_volumes(old) > listed
                || was.is_some_and(|paths| !paths.is_empty())
                || now.is_some_and(|paths| paths.iter().any(is_unmounted));
            let has_new_mount =
                mounts::of_service(new).any(|mount| mount_at(old, &mount.target).is_none());
            let has_changed = old.image() != new.image() || has_new_mount;
            if has_volumes && has_changed {
                let description = format!(
                    "may delete an anonymous volume of service {name} or start it on empty data, \
                     because its old or new image cannot be read"
                );
                self.add(Kind::UnreadableImage, name, &description);
            }
            return;
        };

        let added = now.iter().find(|path| !was.contains(path) && is_unmounted(path));
        for path in was {
            let is_kept = mount_at(new, path).map_or(now.contains(path), is_anonymous);
            if mount_at(old, path).is_none() && !is_kept {
                let description =
                    format!("deletes the anonymous volume at {path} of service {name}");
                self.add(Kind::AnonymousVolume, name, &description);
            } else if let Some(added) = added.filter(|_| !now.contains(path)) {
                let description = format!(
                    "starts service {name} on empty data, because its new image has a volume at \
                     {added} instead of {path}"
                );
                self.add(Kind::OtherData, name, &description);
            }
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
