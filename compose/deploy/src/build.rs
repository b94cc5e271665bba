//! Selects the images that a project builds, and makes its services use the results.

mod base_image_order;
mod context_writer;
mod job;
mod peer_bases;
mod permissions;
mod schedule;
pub mod stack_builds;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use shoal_compose::{ServiceBuild, Stack};
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    BuildDone, ImageOrigin, ListNodesRequest, Platform, PullPolicy, ResolveImageRequest,
    ServiceSpec, TaskSpec,
};
use shoal_rpc::client::Client;

use self::stack_builds::{BuiltTags, assign_to_stack};
use crate::stored_source::fingerprint;
use crate::{DeployError, ProjectSource};
pub(crate) use base_image_order::referenced_images;
pub use context_writer::{ContextWriter, is_cached};
pub use job::{BuildContext, Job, MAX_SECRET_BYTES, SshSocket, is_supported_cache, is_url, jobs};
pub use peer_bases::PeerBases;
pub use permissions::check_permissions;
pub use schedule::{BuildError, ProgressSender, run};

/// The policy for building images during a deploy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildPolicy {
    /// Rebuild changed images, subject to their `pull_policy`.
    Changed,
    /// Every image, regardless of `pull_policy`.
    Always,
    /// No image.
    Never,
}

/// Returns the build jobs that a deploy needs, limited to the platforms of the cluster's nodes.
///
/// # Errors
/// Fails if a build's inputs cannot be opened or the nodes cannot be listed.
pub async fn plan<S: ProjectSource>(
    client: &mut Client,
    source: &S,
    stack: &Stack,
    policy: BuildPolicy,
) -> Result<Vec<Job<S::Context>>, DeployError> {
    if policy == BuildPolicy::Never {
        return Ok(Vec::new());
    }

    let mut builds = Vec::new();
    for build in &stack.builds {
        if source.pinned_image(build, &fingerprint(build)).is_some() {
            continue;
        }
        let always_builds = policy == BuildPolicy::Always || !build.only_missing;
        if always_builds || !image_exists(client, source, stack, build).await? {
            builds.push(build);
        }
    }

    let mut jobs = jobs(source, stack, &builds)?;
    let specs = jobs.iter_mut().map(|job| &mut job.spec).collect();
    assign_to_stack(client, &stack.spec.name, specs).await?;
    if jobs.iter().any(|job| job.spec.platforms.len() > 1) {
        let nodes = client.list(ListNodesRequest::default()).await?;
        let used = nodes.into_iter().filter_map(|node| node.description?.platform);
        let used: Vec<Platform> = used.collect();
        jobs.iter_mut().for_each(|job| retain_used_platforms(&mut job.spec.platforms, &used));
    }
    Ok(jobs)
}

/// Returns the builds of `services` and of the services whose images they use. An empty list
/// selects every build. `with_dependencies` also follows `depends_on`.
///
/// # Errors
/// Returns [`DeployError::UnknownService`] if the project does not define one of `services`.
pub fn select_builds<'a>(
    stack: &'a Stack,
    services: &[String],
    with_dependencies: bool,
) -> Result<Vec<&'a ServiceBuild>, DeployError> {
    let known = |name: &str| stack.spec.services.iter().find(|service| service.name == name);
    if let Some(name) = services.iter().find(|name| known(name).is_none()) {
        return Err(DeployError::UnknownService { name: name.clone() });
    }

    let mut selected: BTreeSet<&str> = services.iter().map(String::as_str).collect();
    if services.is_empty() {
        selected.extend(stack.builds.iter().map(|build| build.name.as_str()));
    }

    let mut pending: Vec<&str> = selected.iter().copied().collect();
    while let Some(name) = pending.pop() {
        let build = stack.builds.iter().find(|build| build.name == name);
        let mut others = build.map(ServiceBuild::bases).unwrap_or_default();
        if with_dependencies {
            let spec = known(name).and_then(|service| service.spec.as_ref());
            others.extend(dependencies_of(stack, spec));
        }
        pending.extend(others.into_iter().filter(|other| selected.insert(other)));
    }

    Ok(stack.builds.iter().filter(|build| selected.contains(build.name.as_str())).collect())
}

/// Returns the compose file's names of the services that a service depends on.
fn dependencies_of<'a>(stack: &'a Stack, spec: Option<&ServiceSpec>) -> Vec<&'a str> {
    let depends_on = spec.into_iter().flat_map(|spec| &spec.depends_on);
    let full_names: BTreeSet<&str> = depends_on.map(|other| other.service.as_str()).collect();
    let is_dependency = |other: &ServiceSpec| full_names.contains(other.name.as_str());

    stack
        .spec
        .services
        .iter()
        .filter(|service| service.spec.as_ref().is_some_and(is_dependency))
        .map(|service| service.name.as_str())
        .collect()
}

fn task_of(spec: &mut Option<ServiceSpec>) -> Option<&mut TaskSpec> {
    spec.as_mut()?.task.as_mut()
}

/// Returns the image of a service in the stack.
fn image_of(stack: &Stack, service: &str) -> Option<String> {
    let service = stack.spec.services.iter().find(|candidate| candidate.name == service)?;
    Some(service.spec.as_ref()?.task.as_ref()?.container.as_ref()?.image.clone())
}

/// Returns the maximum number of concurrent builds, from `COMPOSE_PARALLEL_LIMIT`.
///
/// # Errors
/// Fails if the variable is not an integer.
pub fn max_parallel(stack: &Stack) -> Result<NonZeroUsize, DeployError> {
    const NAME: &str = "COMPOSE_PARALLEL_LIMIT";
    let value = stack.variable(NAME).unwrap_or_default().trim();
    let limit = match value {
        "" => 0,
        value => {
            value.parse::<i64>().map_err(|_| DeployError::InvalidParallelLimit(value.to_owned()))?
        }
    };
    // Docker Compose uses -1 for unlimited.
    Ok(usize::try_from(limit).ok().and_then(NonZeroUsize::new).unwrap_or(NonZeroUsize::MAX))
}

/// Returns whether the image exists on this node or in its registry. Another stack's build does
/// not count.
async fn image_exists(
    client: &mut Client,
    source: &impl ProjectSource,
    stack: &Stack,
    build: &ServiceBuild,
) -> Result<bool, DeployError> {
    let Some(name) = build.spec.tags.first() else { return Ok(false) };
    if let Some(builds) = BuiltTags::fetch(client).await?.get(name) {
        return Ok(builds.digests.contains_key(&stack.spec.name));
    }

    let request = ResolveImageRequest {
        reference: name.clone(),
        registry_auth: source.credentials(name),
        ..Default::default()
    };
    Ok(client.images.resolve_image(request).await.is_ok())
}

/// Drops the platforms that no node runs from a multi-platform build, unless none would remain.
fn retain_used_platforms(platforms: &mut Vec<Platform>, used: &[Platform]) {
    let is_used = |selected: &Platform| {
        used.iter().any(|node| node.architecture == selected.architecture && node.can_run(selected))
    };
    if platforms.len() > 1 && platforms.iter().any(is_used) {
        platforms.retain(is_used);
    }
}

/// Pins every service that uses a built image to its digest, including services without a `build`
/// section.
pub fn pin(stack: &mut Stack, tags: &[String], results: &[BuildDone]) {
    for service in &mut stack.spec.services {
        let Some(task) = task_of(&mut service.spec) else { continue };
        let name = image_name::with_default_tag(&task.container().image);
        let built = tags.iter().zip(results).find(|(tag, _)| **tag == name);
        if let Some((_, done)) = built.filter(|(_, done)| !done.digest.is_empty()) {
            pin_task(task, &name, &done.digest);
        }
    }
}

/// Makes `task` run the built image `digest` under the tag `name`.
fn pin_task(task: &mut TaskSpec, name: &str, digest: &str) {
    task.container.get_or_insert_default().image = format!("{name}@{digest}");
    // Nodes fetch the image from their peers, so it need not be in a registry.
    task.set_pull(PullPolicy::Missing);
    task.pull_after = None;
    task.set_image_origin(ImageOrigin::Local);
}

/// Pins the images that `source` names instead of building them.
pub(crate) fn pin_unbuilt(source: &impl ProjectSource, stack: &mut Stack) {
    let pinned = stack.builds.iter().filter_map(|build| {
        let digest = source.pinned_image(build, &fingerprint(build))?.to_owned();
        Some((build.spec.tags.first()?.clone(), BuildDone { digest, ..BuildDone::default() }))
    });
    let (tags, results): (Vec<_>, Vec<_>) = pinned.unzip();
    pin(stack, &tags, &results);
}

#[cfg(test)]
mod tests;
