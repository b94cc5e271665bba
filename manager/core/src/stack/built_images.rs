//! Tells nodes which of their images deploys have built, and which revisions still need them.
//!
//! The store has no list of built images. A revision's source names the digests that its deploy
//! built, and each node remembers that after the revision has expired.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::spec::image_name;
use shoal_proto::v1::{BuiltImage, BuiltImageUse, MountType, ServiceSpec};

use super::history::previous_revision;
use crate::rules::revision;
use crate::store::{Service, Stack, StackRevision, Store};

/// Returns the use of each of `images`, or nothing while a restore may need images that no revision
/// has yet.
#[must_use]
pub fn uses(store: &Store, images: &[BuiltImage]) -> Vec<BuiltImageUse> {
    let is_restoring =
        store.recovery().is_some() || store.restores().any(|restore| restore.plan.is_some());
    if images.is_empty() || is_restoring {
        return Vec::new();
    }

    let mut references = References::default();
    for stack in store.stacks() {
        references.add_stack(store, stack);
    }
    for service in store.services() {
        references.add_service(store, service);
    }
    images.iter().map(|image| references.use_of(store, image)).collect()
}

/// What the revisions that refer to an image in one way have in common.
#[derive(Default)]
struct Usage<'a> {
    deploy_tags: BTreeSet<&'a str>,
    recent_in: BTreeSet<&'a str>,
    revision_version: u64,
}

/// The images of all kept revisions.
#[derive(Default)]
struct References<'a> {
    /// By digest, or by fully qualified tag if the image is not pinned.
    by_name: BTreeMap<String, Usage<'a>>,
    /// By the hexadecimal digits of an image ID, which may be shortened.
    by_id: BTreeMap<&'a str, Usage<'a>>,
    /// The repositories that deploys build into. They also have the images of expired revisions and
    /// of refused deploys.
    built_repositories: BTreeSet<String>,
}

impl<'a> References<'a> {
    fn add_stack(&mut self, store: &'a Store, stack: &'a Stack) {
        let newest = store.stack_revisions(stack.id).rev().take(2);
        let mut recent: BTreeSet<u64> = newest.map(|revision| revision.id.number).collect();
        recent.extend(previous_revision(store, stack));
        recent.extend(stack.rollout.as_ref().map(|rollout| rollout.previous_revision));

        for revision in store.stack_revisions(stack.id) {
            let recent_in = recent.contains(&revision.id.number).then_some(&*stack.spec.name);
            for spec in revision.snapshot.services.iter().flat_map(|service| &service.spec) {
                self.add_spec(spec, revision.meta.created_version, recent_in);
                self.add_build(revision, spec);
            }
        }
    }

    fn add_service(&mut self, store: &'a Store, service: &'a Service) {
        let stack = service.stack.and_then(|id| store.stack(id));
        let stack = stack.map_or("", |stack| &*stack.spec.name);
        self.add_spec(&service.spec, service.meta.created_version, Some(stack));

        // A service that has not changed for long has a previous revision that its stack lacks.
        let targets =
            [revision::previous(store, service), revision::rollback_target(store, service)];
        for revision in store.revisions(service.id) {
            let is_recent = targets.iter().flatten().any(|target| target.id == revision.id);
            self.add_spec(
                &revision.spec,
                revision.meta.created_version,
                is_recent.then_some(stack),
            );
        }
    }

    /// Adds the images that `spec` runs or mounts.
    fn add_spec(&mut self, spec: &'a ServiceSpec, version: u64, recent_in: Option<&'a str>) {
        let container = spec.task().container();
        let mounted = container.mounts.iter().filter(|mount| mount.r#type() == MountType::Image);

        for name in mounted.map(|mount| &mount.source).chain([&container.image]) {
            let key = match name.split_once('@') {
                Some((_, digest)) => digest.to_owned(),
                None => image_name::fully_qualified(name),
            };
            self.by_name.entry(key).or_default().add(version, recent_in);

            let digits = hex_digits(name);
            if !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                self.by_id.entry(digits).or_default().add(version, recent_in);
            }
        }
    }

    /// Records the image of `spec` as built, if the deploy of `revision` built it.
    fn add_build(&mut self, revision: &StackRevision, spec: &'a ServiceSpec) {
        let Some((tag, digest)) = spec.task().container().image.split_once('@') else { return };
        let mut builds = revision.source.iter().flat_map(|source| &source.builds);
        if builds.any(|build| build.digest == digest) {
            self.by_name.entry(digest.to_owned()).or_default().deploy_tags.insert(tag);
            self.built_repositories.insert(image_name::repository(tag));
        }
    }

    fn use_of(&self, store: &Store, image: &BuiltImage) -> BuiltImageUse {
        let names = image.digests.iter().chain(&image.tags);
        let mut found: Vec<&Usage<'_>> = names.filter_map(|name| self.by_name.get(name)).collect();
        for (prefix, usage) in &self.by_id {
            if image.digests.iter().any(|digest| hex_digits(digest).starts_with(*prefix)) {
                found.push(usage);
            }
        }

        let mut recent_in: BTreeSet<&str> =
            found.iter().flat_map(|usage| usage.recent_in.iter().copied()).collect();
        let former = image.recent_in.iter().map(String::as_str);
        recent_in.extend(former.filter(|stack| is_removed_with_volumes(store, stack)));

        let deploy_tags = found.iter().flat_map(|usage| usage.deploy_tags.iter().copied());
        let deploy_tags: Vec<String> = deploy_tags.map(image_name::fully_qualified).collect();
        let is_in_built_repository =
            image.repositories.iter().any(|name| self.built_repositories.contains(name));

        BuiltImageUse {
            from_deploy: !deploy_tags.is_empty() || is_in_built_repository,
            deploy_tags,
            recent_in: recent_in.into_iter().map(str::to_owned).collect(),
            revision_version: found.iter().map(|usage| usage.revision_version).max().unwrap_or(0),
        }
    }
}

impl<'a> Usage<'a> {
    fn add(&mut self, version: u64, recent_in: Option<&'a str>) {
        // The version 0 stands for an image that no revision has.
        self.revision_version = self.revision_version.max(version).max(1);
        self.recent_in.extend(recent_in);
    }
}

fn hex_digits(id: &str) -> &str {
    id.strip_prefix("sha256:").unwrap_or(id)
}

/// Returns whether only the data of the stack `name` is left. Volumes outlive their stack, so they
/// are matched by name.
fn is_removed_with_volumes(store: &Store, name: &str) -> bool {
    if store.stack_by_name(name).is_some_and(|stack| !stack.removing) {
        return false;
    }

    let prefix = format!("{name}_");
    store.volumes().any(|volume| {
        let mut users = volume.users.iter().map(|user| &user.service);
        volume.name.starts_with(&prefix) || users.any(|service| service.starts_with(&prefix))
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::VolumeId;

    use super::*;
    use crate::deploy::{create_service, update_service};
    use crate::store::Volume;
    use crate::testing::{Cluster, service_spec};

    fn digest(number: usize) -> String {
        format!("sha256:{}", format!("{number:02}").repeat(32))
    }

    fn spec(image: String) -> ServiceSpec {
        let mut spec = service_spec("web", 1);
        spec.task.get_or_insert_default().container.get_or_insert_default().image = image;
        spec
    }

    fn use_of(cluster: &Cluster, number: usize, recent_in: &[&str]) -> BuiltImageUse {
        let recent_in = recent_in.iter().map(|&stack| stack.to_owned()).collect();
        let image = BuiltImage { digests: vec![digest(number)], recent_in, ..Default::default() };
        uses(&cluster.store, &[image]).remove(0)
    }

    #[test]
    fn images_are_recent_then_old_then_unused() {
        let mut cluster = Cluster::default();
        let first = spec(format!("app:1@{}", digest(0)));
        cluster
            .commit(|store, context, changes| create_service(store, first, context, changes))
            .unwrap();
        for number in 1..=revision::MAX_REVISIONS {
            let next = spec(format!("app:1@{}", digest(number)));
            let updated = cluster.commit(|store, context, changes| {
                let service = store.service_by_name("web").unwrap();
                update_service(store, service, 0, next, context, changes)
            });
            updated.unwrap();
        }

        for (number, is_kept, is_recent) in [
            (0, false, false),
            (1, true, false),
            (8, true, false),
            (9, true, true),
            (10, true, true),
        ] {
            let usage = use_of(&cluster, number, &[]);
            assert_eq!(usage.revision_version > 0, is_kept, "image {number}");
            assert_eq!(!usage.recent_in.is_empty(), is_recent, "image {number}");
            assert!(!usage.from_deploy, "no deploy has built image {number}");
        }
    }

    #[test]
    fn removed_stack_keeps_its_last_images_while_it_has_volumes() {
        let mut cluster = Cluster::default();
        assert!(use_of(&cluster, 1, &["shop"]).recent_in.is_empty());

        cluster.put(Volume::with_id(VolumeId::from_bits(1), "shop_data"));
        assert_eq!(use_of(&cluster, 1, &["shop", "blog"]).recent_in, ["shop"]);
        assert!(use_of(&cluster, 2, &[]).recent_in.is_empty());
    }
}
