//! Decides which image names a deployer may use and assign, and confines a deployer's builds.
//!
//! The repositories `STACK`, `STACK-*`, `STACK_*` and `STACK/*` belong to a stack, both without a
//! registry and in the cluster registry. A name does not tell which image it resolves to, so nodes
//! make the final check (see `image_reader`).

use std::collections::BTreeSet;

use shoal_proto::api::git_source;
use shoal_proto::spec::image_name::{self, CLUSTER, STACK_SEPARATORS, local_path};
use shoal_proto::v1::build_context::Source;
use shoal_proto::v1::{BuildSpec, ImageOrigin, MountType, ServiceSpec, TaskSpec};
use shoal_proto::volume::file_image;

use super::{Denied, GrantKind, Policy};
use crate::store::Service;
use crate::volume::mounts;

impl Policy<'_> {
    /// Checks that the user may create, move, remove or push the tag `name`.
    pub(super) fn check_tag(&self, name: &str) -> Result<(), Denied> {
        let repository = image_name::repository(name);
        let path = local_path(&repository).filter(|_| repository != "sha256");

        if let Some(stack) = self.rival_stack(&repository) {
            let subject = format!(
                "the image name {repository}, which belongs to stack {stack} (name your images \
                 STACK-SERVICE),"
            );
            return self.require_grant(GrantKind::Image, &repository, &subject);
        }

        let own_stack = path.as_deref().and_then(|path| self.namespace(path, &STACK_SEPARATORS));
        let Some(own_stack) = own_stack else {
            let subject = format!(
                "the image name {repository}, which is not STACK or STACK-* for a stack of yours,"
            );
            return self.require_grant(GrantKind::Image, &repository, &subject);
        };

        let mut services = self.store.services();
        if let Some(user) = services.find(|service| self.is_affected_by_tag(service, &repository)) {
            let subject = format!("the image name {repository}, {},", self.describe_use(user));
            return self.require_grant(GrantKind::Image, &repository, &subject);
        }

        let granted = self.require_grant(GrantKind::Image, &repository, "");
        granted.or_else(|_| self.require_source_access(own_stack))
    }

    /// Says why `service` keeps the user from moving a tag. Every deployer may list all services.
    fn describe_use(&self, service: &Service) -> String {
        let name = &service.spec.name;
        if self.manages_id(service.stack) {
            return format!("which service {name} uses with more access than you have");
        }
        match self.stack_name(service.stack) {
            Some(stack) => format!("which service {name} of stack {stack} uses by its tag"),
            None => format!("which service {name} uses by its tag"),
        }
    }

    /// Returns whether nodes may apply the tag of the `image` that the user gives to a service. A
    /// grant to use another stack's build leaves that stack's tag alone.
    pub(super) fn may_adopt_tag(&self, image: &str) -> bool {
        self.check_tag(image).is_ok()
            && !self.other_stacks_repositories().contains(&image_name::repository(image))
    }

    /// Returns whether a user has chosen the digest in `image`. A deploy also adds a digest to a
    /// tag, but the next deploy resolves that tag again.
    fn is_digest_chosen(&self, service: &Service, image: &str) -> bool {
        let has_only_digest = image.contains('@') && image_name::without_digest(image) == image;
        let latest = service.stack.and_then(|id| self.store.stack_revisions(id).next_back());
        let source = latest.and_then(|revision| revision.source.as_ref());
        has_only_digest
            || source.is_some_and(|source| source.fixed_images.iter().any(|own| own == image))
    }

    /// Returns whether moving a tag of `repository` could change the image of another user's service,
    /// or of a service with access that the user lacks.
    fn is_affected_by_tag(&self, service: &Service, repository: &str) -> bool {
        let is_own = self.manages_id(service.stack);
        // A digest does not protect a service that follows its tag.
        let is_pinned = |image: &str| image.contains('@') && service.spec.image_update.is_none();

        // A clone starts with the digests of its original, and then has its own builds.
        let stack = service.stack.and_then(|id| self.store.stack(id));
        let origin = stack.and_then(|stack| stack.spec.clone_origin.as_ref());
        let is_clone_of_own = origin.is_some_and(|origin| self.manages(&origin.stack));

        // The user can make an update fail, which may restore an earlier revision.
        // That applies only to the user's own services.
        let revisions = self.store.revisions(service.id).take_while(|_| is_own);
        revisions.flat_map(|revision| &revision.spec.task).chain(&service.spec.task).any(|task| {
            let may_choose = |image: &str| {
                let keeps_digest =
                    is_own || is_clone_of_own || self.is_digest_chosen(service, image);
                let is_unaffected = is_pinned(image) && keeps_digest;
                is_unaffected || (is_own && self.check_task(service, task).is_ok())
            };
            images(task)
                .any(|image| image_name::repository(image) == repository && !may_choose(image))
        })
    }

    /// Returns another user's stack that has a better claim to `repository` than a pattern does.
    ///
    /// For the pattern `bank-*`, `bank-db` could only be named after a whole stack, so it is left
    /// to the stack `bank`. `bank-pr7-web` also has a service's name, and is the user's.
    pub(super) fn rival_stack(&self, repository: &str) -> Option<String> {
        // A source's exact stack name was chosen by its creator, so it is no better claim.
        if let Some(creator) = self.creator() {
            return creator.rival_stack(repository);
        }

        let own_stack = self.stack_named_in(repository)?;
        let path = local_path(repository)?;
        if path.strip_suffix('/') != Some(own_stack.as_str())
            || self.access.stacks.contains(&own_stack)
        {
            return None;
        }
        let mut shorter =
            own_stack.rmatch_indices(STACK_SEPARATORS).map(|(end, _)| &own_stack[..end]);
        let stack = shorter.find(|name| self.store.stack_by_name(name).is_some())?;
        (!self.manages(stack)).then(|| stack.to_owned())
    }

    /// Checks that `name` is not the name of an image that was built for another user's stack.
    pub(super) fn check_image_use(&self, name: &str) -> Result<(), Denied> {
        let repository = image_name::repository(name);
        match self.denied_repositories().contains(&repository) {
            true => self.require_shared(GrantKind::Image, &repository),
            false => Ok(()),
        }
    }

    /// Returns whether the image of a spec that is not yet authorized may be looked up for the user.
    /// The lookup uses the registry credentials of the service with the spec's name.
    #[must_use]
    pub fn may_look_up_image(&self, spec: &ServiceSpec) -> bool {
        self.store.service_by_name(&spec.name).is_none_or(|old| self.manages_id(old.stack))
            && self.check_image_use(&spec.task().container().image).is_ok()
    }

    /// Returns the repositories of the images that were built for other users' stacks, unless the
    /// user has a grant for them.
    pub(super) fn denied_repositories(&self) -> BTreeSet<String> {
        let mut repositories = self.other_stacks_repositories();
        repositories.retain(|name| self.require_shared(GrantKind::Image, name).is_err());
        repositories
    }

    /// Returns the repositories of the images that were built for other users' stacks.
    fn other_stacks_repositories(&self) -> BTreeSet<String> {
        let is_built_for_stack = |service: &Service, repository: &str| {
            let is_local = service.spec.task.as_ref()?.image_origin() == ImageOrigin::Local
                || image_name::split_registry(repository).0 == CLUSTER;
            let path = local_path(repository)?;
            let stack = self.stack_name(service.stack)?;
            Some(is_local && path.strip_prefix(&stack)?.starts_with(STACK_SEPARATORS))
        };

        let mut repositories = BTreeSet::new();
        for service in self.store.services().filter(|service| !self.manages_id(service.stack)) {
            let repository = image_name::repository(service.image());
            if is_built_for_stack(service, &repository) == Some(true) {
                repositories.insert(repository);
            }
            if service.spec.task().container().file_images().next().is_some() {
                let stack = self.stack_name(service.stack);
                repositories.extend(stack.map(|stack| file_image::repository(&stack)));
            }
        }
        repositories
    }

    /// Returns whether `service` belongs to a clone and keeps an image that it has got from the original.
    pub(super) fn keeps_cloned_image(&self, service: &Service) -> bool {
        let stack = service.stack.and_then(|id| self.store.stack(id));
        let mut revisions = self.store.revisions(service.id);
        stack.is_some_and(|stack| stack.spec.clone_origin.is_some())
            && service.image().contains('@')
            && revisions.any(|revision| revision.spec.task().container().image == service.image())
    }

    /// Checks a build, and separates its caches from those of users with other stacks.
    pub(super) fn confine_build(&self, spec: &mut BuildSpec) -> Result<(), Denied> {
        if let Some(entitlement) = spec.entitlements.first() {
            self.require_host(&format!("the entitlement {entitlement}"))?;
        }
        // A plan names the owners of its untagged images, but a deployer's are decided below.
        spec.owners.clear();
        self.check_fields(spec)?;
        self.check_ulimits(&spec.ulimits)?;
        if !matches!(spec.network.as_str(), "" | "default" | "none") {
            self.require_host(&format!("the build network {}", spec.network))?;
        }

        // A project's default name need not be that of any stack.
        if !self.manages(&spec.stack) {
            spec.stack.clear();
        }
        spec.tags.iter().try_for_each(|tag| self.check_tag(tag))?;
        self.check_caches(spec)?;

        // A Git source may have grants that the other deployers of its stack lack.
        let source = self.user.strip_prefix(git_source::USER_PREFIX);
        spec.cache_scope = match source {
            Some(stack) => git_source::cache_scope(stack),
            None => format!("[{}]", self.access.stacks.join(",")),
        };
        spec.readable_cache_scopes =
            source.map(|stack| self.readable_cache_scopes(stack)).unwrap_or_default();
        spec.denied_images = self.denied_repositories().into_iter().collect();
        spec.reader = Some(self.image_reader());
        spec.owners = self.image_owners(&spec.tags);

        for context in spec.context.iter_mut().chain(spec.additional_contexts.values_mut()) {
            match &mut context.source {
                Some(Source::Listed(name)) => name.insert_str(0, &spec.cache_scope),
                Some(Source::Url(url)) if !is_http(url) => {
                    self.require_host("a build context that is not fetched over HTTP or HTTPS")?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the cache scopes that the Git source of `stack` may read besides its own. Only a
    /// preview has any. A parent that follows a stack builds nothing, so that stack counts too.
    fn readable_cache_scopes(&self, stack: &str) -> Vec<String> {
        let status = |stack: &str| self.store.git_source(stack).map(|source| &source.status);
        let Some(preview) = status(stack).and_then(|source| source.preview.as_ref()) else {
            return Vec::new();
        };
        let followed = status(&preview.parent).and_then(|parent| parent.follow.as_ref());

        let mut stacks = BTreeSet::from([&preview.parent, &preview.data]);
        stacks.extend(followed.map(|follow| &follow.stack));
        stacks.retain(|name| !name.is_empty());
        stacks.into_iter().map(|name| git_source::cache_scope(name)).collect()
    }

    /// Checks the tags of a build's caches. Importing a cache pulls its tag, and exporting a cache
    /// assigns it.
    fn check_caches(&self, spec: &BuildSpec) -> Result<(), Denied> {
        for entry in spec.cache_from.iter().chain(&spec.cache_to) {
            for option in entry.split(',') {
                match option.split_once('=') {
                    Some(("ref", name)) => self.check_tag(name)?,
                    Some(_) => {}
                    None => self.check_tag(option)?,
                }
            }
        }
        Ok(())
    }
}

/// Returns whether the URL of a build context is fetched over HTTP or HTTPS.
fn is_http(url: &str) -> bool {
    ["http://", "https://", "github.com/"].iter().any(|start| url.starts_with(start))
}

/// Returns the images that a task runs, mounts or takes project files from.
pub(super) fn images(task: &TaskSpec) -> impl Iterator<Item = &str> {
    let mounted = mounts::of_task(task).filter(|mount| mount.r#type() == MountType::Image);
    let run_image = task.container.iter().map(|container| container.image.as_str());
    let mounted = mounted.map(|mount| mount.source.as_str());
    run_image.chain(mounted).chain(task.container().file_images())
}
