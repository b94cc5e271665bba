//! Describes a deployer to the node that resolves an image name
//! (docs/internals/images.md#image-owners).
//!
//! A request carries the [`ImageReader`]. A task starts later, so its service stores a reader for
//! each image name that a deployer has introduced. Other names were chosen by an admin, or before
//! the cluster recorded limits, and the service may keep them.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::{DecodeError, Message};
use shoal_proto::api::git_source::USER_PREFIX;
use shoal_proto::spec::image_name::{self, CLUSTER, STACK_SEPARATORS, local_path};
use shoal_proto::v1::{self, Access, ImageLimit, ImageOwner, ImageReader, TaskState, UserRole};

use super::image::images;
use super::{Grant, GrantKind, Policy};
use crate::store::{Service, Store, Task};

impl Policy<'_> {
    /// Returns the part of the user's reader that a service stores. It outlasts a Git source, so it
    /// includes the repositories that only the source's creator excludes.
    fn stored_reader(&self) -> ImageReader {
        let grants = self.access.grants.iter().filter_map(|text| text.parse::<Grant>().ok());
        let grants = grants.filter(|grant| grant.kind == GrantKind::Image);
        ImageReader {
            stacks: self.access.stacks.clone(),
            grants: grants.map(|grant| grant.pattern).collect(),
            other_repositories: self.contested_repositories(&self.access.stacks),
            user: self.user.to_owned(),
            ..ImageReader::default()
        }
    }

    /// Returns the user's complete reader: the stored part, and what follows from the current
    /// stacks.
    pub(super) fn image_reader(&self) -> ImageReader {
        let mut reader = self.stored_reader();

        let stacks = self.store.stacks().map(|stack| stack.spec.name.clone());
        let (own_stacks, other_stacks): (Vec<_>, _) = stacks.partition(|name| self.manages(name));
        reader.other_stacks = other_stacks;
        // Until a source's stack exists, its creator's pattern does not reach `STACK-*` either.
        for name in &self.access.stacks {
            if self.store.stack_by_name(name).is_none() && self.rival_stack(name).is_some() {
                reader.other_stacks.push(name.clone());
            }
        }

        let mut denied = Vec::from_iter(self.denied_repositories());
        denied.retain(|repository| self.stack_named_in(repository).is_some());
        add_missing(&mut reader.other_repositories, &denied);
        add_missing(&mut reader.other_repositories, &self.contested_repositories(&own_stacks));
        add_missing(&mut reader.stacks, &own_stacks);
        reader
    }

    /// Returns the repositories that have the name of one of `stacks`, but belong to another stack.
    /// Creating the stack `bank-db` must not take over that image of the stack `bank`.
    fn contested_repositories(&self, stacks: &[String]) -> Vec<String> {
        stacks
            .iter()
            .flat_map(|name| [name.clone(), format!("{CLUSTER}/{name}")])
            .filter(|repository| self.rival_stack(repository).is_some())
            .collect()
    }

    /// Returns the user's stack that `repository` is named after.
    pub(super) fn stack_named_in(&self, repository: &str) -> Option<String> {
        self.namespace(&local_path(repository)?, &STACK_SEPARATORS).map(str::to_owned)
    }

    /// Returns the owners of an image that the user builds with `tags`. If no tag names a stack, the
    /// image belongs to all of the user's stacks.
    pub(super) fn image_owners(&self, tags: &[String]) -> Vec<ImageOwner> {
        let mut repositories: BTreeSet<_> =
            tags.iter().map(|tag| image_name::repository(tag)).collect();
        // An untagged image gets owners under the empty repository name.
        repositories.extend(tags.is_empty().then(String::new));
        let mut owners = Vec::new();
        for repository in repositories {
            let stacks = self.stack_named_in(&repository).map(|stack| vec![stack]);
            let owner = |stack| ImageOwner { repository: repository.clone(), stack, shared: false };
            owners.extend(
                stacks.unwrap_or_else(|| self.access.stacks.clone()).into_iter().map(owner),
            );
        }
        owners
    }

    /// Replaces the reader in a request of `method`, if it has one.
    pub(super) fn set_reader(
        &self,
        method: &str,
        message: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        match method {
            "ResolveImage" => {
                self.set(message, |request: &mut v1::ResolveImageRequest| &mut request.reader)
            }
            "PullImage" => {
                self.set(message, |request: &mut v1::PullImageRequest| &mut request.reader)
            }
            "PushImage" => {
                self.set(message, |request: &mut v1::PushImageRequest| &mut request.reader)
            }
            "TagImage" => {
                self.set(message, |request: &mut v1::TagImageRequest| &mut request.reader)
            }
            "ReplicateImage" => {
                self.set(message, |request: &mut v1::ReplicateImageRequest| &mut request.reader)
            }
            "CreateImageIndex" => {
                self.set(message, |request: &mut v1::CreateImageIndexRequest| &mut request.reader)
            }
            _ => Ok(()),
        }
    }

    /// Overwrites the reader `field` of the encoded request with the user's reader.
    fn set<M: Message + Default>(
        &self,
        message: &mut Vec<u8>,
        field: fn(&mut M) -> &mut Option<ImageReader>,
    ) -> Result<(), DecodeError> {
        let mut request = M::decode(&message[..])?;
        *field(&mut request) = Some(self.image_reader());
        *message = request.encode_to_vec();
        Ok(())
    }

    /// Records the user's reader for the images that a new task spec introduces, and adds it to the
    /// existing limits of its other images.
    pub(super) fn limit_images(&self, service: &mut Arc<Service>) {
        let old = self.store.service(service.id);
        if old.is_some_and(|old| old.spec.task == service.spec.task) {
            return;
        }
        let revisions = self.store.revisions(service.id).flat_map(|revision| &revision.spec.task);
        let tasks = self.store.service_tasks(service.id).map(|task| &*task.spec);
        let specs = revisions.chain(tasks).chain(old.into_iter().flat_map(|old| &old.spec.task));
        let known: BTreeSet<&str> = specs.flat_map(images).collect();
        let mut limits = old.map(|old| old.image_limits.clone()).unwrap_or_default();
        limits.retain(|limit| known.contains(limit.image.as_str()));

        let user_reader = self.stored_reader();
        for image in service.spec.task.iter().flat_map(images) {
            if let Some(limit) = limits.iter_mut().find(|limit| limit.image == image) {
                let reader = limit.reader.get_or_insert_default();
                add_missing(&mut reader.stacks, &user_reader.stacks);
                add_missing(&mut reader.grants, &user_reader.grants);
                add_missing(&mut reader.other_repositories, &user_reader.other_repositories);
                reader.other_repositories.retain(|name| self.rival_stack(name).is_some());
                reader.user.clone_from(&user_reader.user);
            } else if !known.contains(image) && !self.is_promoted(image) {
                limits.push(ImageLimit {
                    image: image.to_owned(),
                    reader: Some(user_reader.clone()),
                });
            }
        }
        Arc::make_mut(service).image_limits = limits;
    }

    /// Returns whether the user is a Git source that takes `image` from the stack that it follows. An
    /// admin has chosen that stack, so its images need no limit.
    fn is_promoted(&self, image: &str) -> bool {
        let stack = self.user.strip_prefix(USER_PREFIX);
        stack.and_then(|stack| self.store.git_source(stack)).is_some_and(|own| own.promotes(image))
    }
}

fn add_missing(all: &mut Vec<String>, more: &[String]) {
    all.extend_from_slice(more);
    all.sort();
    all.dedup();
}

/// Returns the limits that the node of `task` must enforce.
pub(crate) fn task_image_limits(store: &Store, task: &Task) -> Vec<ImageLimit> {
    let Some(service) = store.service(task.service) else { return Vec::new() };
    let is_used = |limit: &&ImageLimit| images(&task.spec).any(|image| image == limit.image);
    let mut limits: Vec<_> = service.image_limits.iter().filter(is_used).cloned().collect();
    // The lists are long in a large cluster, and a running task has resolved its images.
    if task.state() < TaskState::Running {
        complete_readers(store, &mut limits);
    }
    limits
}

/// Returns the limits for a node that pulls the images of `service` in advance.
pub(crate) fn service_image_limits(store: &Store, service: &Service) -> Vec<ImageLimit> {
    let mut limits = service.image_limits.clone();
    complete_readers(store, &mut limits);
    limits
}

/// Gives the containers that load dumps the same limits as a starting task.
pub(crate) fn limit_loader_images(store: &Store, steps: &mut v1::VolumeSteps) {
    for encoded in steps.steps.iter_mut().flat_map(|step| step.loaders.values_mut()) {
        let mut loader = v1::DumpLoader::decode(&encoded[..]).unwrap_or_default();
        complete_readers(store, &mut loader.task.get_or_insert_default().image_limits);
        *encoded = loader.encode_to_vec();
    }
}

/// Adds the parts of the readers that depend on the cluster state.
fn complete_readers(store: &Store, limits: &mut [ImageLimit]) {
    for reader in limits.iter_mut().filter_map(|limit| limit.reader.as_mut()) {
        let role = UserRole::Deployer.into();
        let stacks = reader.stacks.clone();
        let access = Access { role, stacks, ..Access::default() };
        let grants = std::mem::take(&mut reader.grants);
        let mut current = Policy::new(store, &access).for_user(&reader.user).image_reader();
        add_missing(&mut current.other_repositories, &reader.other_repositories);
        *reader = ImageReader { grants, ..current };
    }
}
