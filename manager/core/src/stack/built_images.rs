//! Tells nodes which of their images deploys have built, and which revisions still need them.
//!
//! The store has no list of built images. A revision's source names the digests that its deploy
//! built, and each node remembers that after the revision has expired.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::spec::image_name;
use shoal_proto::v1::{BuiltImage, BuiltImageUse, MountType, ServiceSpec};
use shoal_proto::volume::file_image;

use super::history::previous_revision;
use crate::rules::revision;
use crate::store::{GitSource, Restore, Service, Stack, StackRevision, Store};

/// Minimum number of digits of an image ID. A shorter name would keep the images of other stacks.
const SHORT_ID_LEN: usize = 12;

/// The images that revisions and restores refer to, at one version of the store.
#[derive(Debug, Default)]
pub struct References {
    version: u64,
    /// Whether the cluster is being restored, which may need images that no revision has yet.
    is_recovering: bool,
    /// By digest, or by fully qualified tag if the image is not pinned.
    by_name: BTreeMap<String, Usage>,
    /// By the hexadecimal digits of an image ID, which may be shortened.
    by_id: BTreeMap<String, Usage>,
    /// The repositories that deploys build into. They also have the images of expired revisions and
    /// of refused deploys.
    built_repositories: BTreeSet<String>,
    /// See [`removed_with_volumes`].
    removed_stacks: BTreeSet<String>,
}

/// The common properties of the revisions that refer to an image in one way.
#[derive(Debug, Default)]
struct Usage {
    deploy_tags: BTreeSet<String>,
    recent_in: BTreeSet<String>,
    revision_version: u64,
}

impl References {
    /// Reads all revisions of `store`, unless it has not changed since the last call.
    pub fn refresh(&mut self, store: &Store) {
        if self.version == store.version() {
            return;
        }

        *self = Self {
            version: store.version(),
            is_recovering: store.recovery().is_some(),
            removed_stacks: removed_with_volumes(store),
            ..Self::default()
        };
        for stack in store.stacks() {
            self.add_stack(store, stack);
        }
        for service in store.services() {
            self.add_service(store, service);
        }
        for restore in store.restores() {
            self.add_restore(restore);
        }
        for source in store.git_sources() {
            self.add_promotion(source);
        }
    }

    /// Returns the use of each of `images`, or nothing while the cluster is being restored.
    #[must_use]
    pub fn uses(&self, images: &[BuiltImage]) -> Vec<BuiltImageUse> {
        if self.is_recovering {
            return Vec::new();
        }
        images.iter().map(|image| self.use_of(image)).collect()
    }

    fn add_stack(&mut self, store: &Store, stack: &Stack) {
        let newest = store.stack_revisions(stack.id).rev().take(2);
        let mut recent: BTreeSet<u64> = newest.map(|revision| revision.id.number).collect();
        recent.extend(previous_revision(store, stack));
        recent.extend(stack.rollout.as_ref().map(|rollout| rollout.previous_revision));

        for revision in store.stack_revisions(stack.id) {
            let recent_in = recent.contains(&revision.id.number).then_some(&*stack.spec.name);
            for spec in revision.snapshot.services.iter().flat_map(|service| &service.spec) {
                self.add_spec(spec, revision.meta.created_version, recent_in);
                if spec.task().container().file_images().next().is_some() {
                    let repository = file_image::repository(&stack.spec.name);
                    self.built_repositories.insert(image_name::repository(&repository));
                }
            }

            for (tag, digest) in built_by(revision) {
                let usage = self.by_name.entry(digest.to_owned()).or_default();
                usage.deploy_tags.insert(image_name::fully_qualified(tag));
                self.built_repositories.insert(image_name::repository(tag));
            }
        }
    }

    fn add_service(&mut self, store: &Store, service: &Service) {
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

    /// Adds the revision that an unfinished restore is going to deploy.
    fn add_restore(&mut self, restore: &Restore) {
        let Some(stack) = restore.plan.as_ref().and_then(|plan| plan.spec.as_ref()) else { return };
        for spec in stack.services.iter().flat_map(|service| &service.spec) {
            self.add_spec(spec, restore.meta.created_version, Some(restore.status.stack.as_str()));
        }
    }

    /// Adds the images that a follower is going to deploy. They may outlast their own stack's revision.
    fn add_promotion(&mut self, source: &GitSource) {
        for build in source.environment.promoted.iter().flat_map(|release| &release.builds) {
            let usage = self.by_name.entry(build.digest.clone()).or_default();
            usage.add(source.meta.created_version, Some(&source.status.stack));
        }
    }

    /// Adds the images that `spec` runs, mounts or takes project files from.
    fn add_spec(&mut self, spec: &ServiceSpec, version: u64, recent_in: Option<&str>) {
        let container = spec.task().container();
        let mounted = container.mounts.iter().filter(|mount| mount.r#type() == MountType::Image);

        let mounted = mounted.map(|mount| mount.source.as_str());
        for name in mounted.chain([container.image.as_str()]).chain(container.file_images()) {
            let key = match name.split_once('@') {
                Some((_, digest)) => digest.to_owned(),
                None => image_name::fully_qualified(name),
            };
            self.by_name.entry(key).or_default().add(version, recent_in);

            let digits = hex_digits(name);
            if digits.len() >= SHORT_ID_LEN && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                self.by_id.entry(digits.to_owned()).or_default().add(version, recent_in);
            }
        }
    }

    fn use_of(&self, image: &BuiltImage) -> BuiltImageUse {
        let names = image.digests.iter().chain(&image.tags);
        let mut found: Vec<&Usage> = names.filter_map(|name| self.by_name.get(name)).collect();
        for (prefix, usage) in &self.by_id {
            if image.digests.iter().any(|digest| hex_digits(digest).starts_with(prefix.as_str())) {
                found.push(usage);
            }
        }

        let mut recent_in: BTreeSet<&String> =
            found.iter().flat_map(|usage| &usage.recent_in).collect();
        recent_in.extend(image.recent_in.iter().filter_map(|name| self.removed_stacks.get(name)));

        let deploy_tags: Vec<String> =
            found.iter().flat_map(|usage| &usage.deploy_tags).cloned().collect();
        let is_in_built_repository =
            image.repositories.iter().any(|name| self.built_repositories.contains(name));

        BuiltImageUse {
            from_deploy: !deploy_tags.is_empty() || is_in_built_repository,
            deploy_tags,
            recent_in: recent_in.into_iter().cloned().collect(),
            revision_version: found.iter().map(|usage| usage.revision_version).max().unwrap_or(0),
        }
    }
}

impl Usage {
    fn add(&mut self, version: u64, recent_in: Option<&str>) {
        // The version 0 stands for an image that no revision has.
        self.revision_version = self.revision_version.max(version).max(1);
        self.recent_in.extend(recent_in.map(str::to_owned));
    }
}

/// Returns the tag and the digest of each image that the deploy of `revision` has built.
pub(crate) fn built_by(revision: &StackRevision) -> impl Iterator<Item = (&str, &str)> {
    let builds = revision.source.iter().flat_map(|source| &source.builds);
    let built: BTreeSet<&str> = builds.map(|build| build.digest.as_str()).collect();

    let specs = revision.snapshot.services.iter().flat_map(|service| &service.spec);
    let pinned = specs.filter_map(|spec| spec.task().container().image.split_once('@'));
    pinned.filter(move |&(_, digest)| !digest.is_empty() && built.contains(digest))
}

fn hex_digits(id: &str) -> &str {
    id.strip_prefix("sha256:").unwrap_or(id)
}

/// Returns the names that a stack may have had of which only the data is left. Volumes outlive their
/// stack, so they are matched by name.
fn removed_with_volumes(store: &Store) -> BTreeSet<String> {
    let mut stacks = BTreeSet::new();
    for volume in store.volumes() {
        let services = volume.users.iter().map(|user| &user.service);
        for name in services.chain([&volume.name]) {
            stacks.extend(name.match_indices('_').map(|(end, _)| name[..end].to_owned()));
        }
    }

    stacks.retain(|name: &String| store.stack_by_name(name).is_none_or(|stack| stack.removing));
    stacks
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{StackRestore, StackRestorePlan};
    use shoal_proto::{StackId, VolumeId};

    use super::*;
    use crate::deploy::{create_service, update_service};
    use crate::store::{Meta, Volume};
    use crate::testing::{Cluster, declared, service_spec, stack_spec};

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
        let mut references = References::default();
        references.refresh(&cluster.store);
        references.uses(&[image]).remove(0)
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
    fn only_an_id_of_at_least_twelve_digits_keeps_an_image() {
        for (name, is_kept) in [
            ("1", false),
            ("sha256:1", false),
            ("11111111111", false),
            ("111111111111", true),
            ("sha256:111111111111", true),
        ] {
            let mut references = References::default();
            references.add_spec(&spec(name.to_owned()), 1, Some("pin"));

            let image = BuiltImage { digests: vec![digest(11)], ..Default::default() };
            assert_eq!(references.use_of(&image).revision_version > 0, is_kept, "{name}");
        }
    }

    #[test]
    fn unfinished_restore_keeps_only_the_images_of_its_revision() {
        let mut stack = stack_spec("shop", &["web"]);
        declared(&mut stack, "web").task = spec(format!("app:1@{}", digest(1))).task;
        let mut cluster = Cluster::default();
        cluster.put(Restore {
            id: StackId::from_bits(7),
            meta: Meta::default(),
            status: StackRestore { stack: "shop".to_owned(), ..Default::default() },
            plan: Some(StackRestorePlan { spec: Some(stack), ..Default::default() }),
        });

        assert_eq!(use_of(&cluster, 1, &[]).recent_in, ["shop"]);
        assert_eq!(use_of(&cluster, 2, &[]).revision_version, 0);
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
