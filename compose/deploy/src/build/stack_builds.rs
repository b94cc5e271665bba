//! Gives a stack its own last build of a tag that another stack has built since.

use std::collections::{BTreeMap, BTreeSet};

use shoal_compose::Stack;
use shoal_proto::spec::image_name;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::{
    BuildSpec, ImageOrigin, ListNodesRequest, ListStackBuildsRequest, ListStacksRequest, NodeState,
    ServiceSpec, StackBuilds, TagImageRequest,
};
use shoal_rpc::client::Client;
use tonic::{Code, Status};

use super::pin_task;
use crate::{DeployError, DeployState, Event, EventSink};

/// The first protocol version in which a build can name its stack.
const STACK_BUILDS_PROTOCOL: u32 = 12;

/// Marks `builds` as those of `stack`, unless a node that may run them would refuse that.
///
/// # Errors
/// Fails if the nodes cannot be listed.
pub async fn assign_to_stack(
    client: &Client,
    stack: &str,
    builds: Vec<&mut BuildSpec>,
) -> Result<(), Status> {
    if builds.is_empty() {
        return Ok(());
    }

    let nodes = client.list(ListNodesRequest::default()).await?;
    let has_older_node = nodes.iter().any(|node| {
        let is_ready =
            node.status.as_ref().is_some_and(|status| status.state() == NodeState::Ready);
        is_ready && node.description().protocol < STACK_BUILDS_PROTOCOL
    });
    if !has_older_node {
        builds.into_iter().for_each(|build| stack.clone_into(&mut build.stack));
    }
    Ok(())
}

/// Returns whether [`assign_to_stack`] has found that no node refuses the newer fields of `build`.
pub(super) fn has_current_builder(build: &BuildSpec) -> bool {
    !build.stack.is_empty()
}

/// The tags that stacks have built on the connected node.
#[derive(Debug, Default)]
pub struct BuiltTags(BTreeMap<String, StackBuilds>);

impl BuiltTags {
    /// Reads the tags. An agent of an earlier release has none.
    ///
    /// # Errors
    /// Fails if the call to the agent fails.
    pub async fn fetch(client: &Client) -> Result<Self, Status> {
        let tags = match client.builds.clone().list_stack_builds(ListStackBuildsRequest {}).await {
            Ok(response) => response.into_inner().tags,
            Err(status) if status.code() == Code::Unimplemented => Vec::new(),
            Err(status) => return Err(status),
        };
        Ok(Self(tags.into_iter().map(|builds| (builds.tag.clone(), builds)).collect()))
    }

    /// Returns the stacks' builds of `image`, unless it has a digest or no stack has built it.
    #[must_use]
    pub fn get(&self, image: &str) -> Option<&StackBuilds> {
        self.0.get(&image_name::fully_qualified(image)).filter(|_| !image.contains('@'))
    }
}

/// Makes the image `digest` the last build of `tag` for `stack`, and gives it that tag.
///
/// # Errors
/// Fails if the node lacks the image, or the user may not assign the tag.
pub async fn tag_for_stack(
    client: &Client,
    stack: &str,
    tag: &str,
    digest: &str,
) -> Result<(), Status> {
    let request = TagImageRequest {
        image: digest.to_owned(),
        name: tag.to_owned(),
        stack: stack.to_owned(),
        reader: None,
    };
    client.images.clone().tag_image(request).await.map(drop)
}

/// The facts about a service whose image is a tag that stacks have built.
struct Usage<'a> {
    stack: &'a str,
    builds: &'a StackBuilds,
    /// The digest that the service runs under this tag.
    deployed: Option<&'a str>,
    /// Whether the stack's latest revision has built that digest.
    has_built_deployed: bool,
    /// Whether the compose file has a build section for the tag.
    has_build_section: bool,
    /// Whether the stack whose build has the tag exists. If not, the user has probably built this
    /// project without naming its stack.
    holder_exists: bool,
}

/// The image that a service gets.
#[derive(Debug, PartialEq, Eq)]
enum Choice<'a> {
    /// The stack's last build.
    Own(&'a str),
    /// The image that the service runs. The stack has built it on another node, or before an upgrade.
    Deployed,
    /// The image that has the tag, on the node or in its registry.
    Tag,
    /// None, because the only image is that of another stack from the same file.
    Missing,
}

impl<'a> Usage<'a> {
    fn choose(&self) -> Choice<'a> {
        let StackBuilds { holder, digests, is_pushed, .. } = self.builds;
        if let Some(own) = digests.get(self.stack) {
            let follows_registry = *is_pushed && holder == self.stack;
            return if follows_registry { Choice::Tag } else { Choice::Own(own) };
        }

        let is_rival = self.has_build_section && self.holder_exists;
        match self.deployed {
            Some(_) if self.has_built_deployed || is_rival => Choice::Deployed,
            None if is_rival => Choice::Missing,
            _ => Choice::Tag,
        }
    }
}

/// Pins the services of one stack to its own builds.
struct Pinner<'a> {
    client: &'a Client,
    stack: &'a str,
    tags: &'a BuiltTags,
    state: &'a DeployState,
    /// The tags of the compose file's build sections.
    built_here: BTreeSet<String>,
    events: EventSink<'a>,
}

impl Pinner<'_> {
    async fn pin(&self, spec: &mut ServiceSpec) -> Result<(), DeployError> {
        let image = image_name::with_default_tag(&spec.task().container().image);
        let Some(builds) = self.tags.get(&image) else { return Ok(()) };
        let current = deployed_under(self.state, &spec.name, &image);
        let deployed = current.map(|(_, digest)| digest);

        let is_foreign = !builds.holder.is_empty() && builds.holder != self.stack;
        let mut recorded = self.state.stack.source.iter().flat_map(|source| &source.builds);
        let usage = Usage {
            stack: self.stack,
            builds,
            deployed,
            has_built_deployed: recorded.any(|build| Some(build.digest.as_str()) == deployed),
            has_build_section: self.built_here.contains(&image),
            holder_exists: is_foreign && self.exists(&builds.holder).await?,
        };

        let stack = self.stack.to_owned();
        let builder = builds.holder.clone();
        let task = spec.task.get_or_insert_default();
        match (usage.choose(), current) {
            (Choice::Own(digest), _) | (Choice::Deployed, Some((ImageOrigin::Local, digest))) => {
                pin_task(task, &image, digest);
            }
            (Choice::Deployed, Some((_, digest))) => {
                task.container.get_or_insert_default().image = format!("{image}@{digest}");
            }
            (Choice::Missing | Choice::Deployed, _) => {
                return Err(DeployError::OtherStacksBuild { image, stack, builder });
            }
            (Choice::Tag, _) => {
                let is_new = builds.digests.get(&builder).map(String::as_str) != deployed;
                if is_foreign && is_new {
                    (self.events)(Event::OtherStacksBuild { image, builder });
                }
                return Ok(());
            }
        }

        if is_foreign && !usage.holder_exists {
            (self.events)(Event::NewerBuildUnused { image, stack, builder });
        }
        Ok(())
    }

    async fn exists(&self, stack: &str) -> Result<bool, Status> {
        let stacks = self.client.list(ListStacksRequest::default()).await?;
        let mut specs = stacks.iter().filter_map(|summary| summary.stack.as_ref()?.spec.as_ref());
        Ok(specs.any(|spec| spec.name == stack))
    }
}

/// Returns the origin and the digest of the image that `service` runs, if it has the tag `image`.
fn deployed_under<'a>(
    state: &'a DeployState,
    service: &str,
    image: &str,
) -> Option<(ImageOrigin, &'a str)> {
    let task = state.services.get(service)?.task();
    let (tag, digest) = task.container().image.split_once('@')?;
    (tag == image).then_some((task.image_origin(), digest))
}

/// Pins the services of `stack` whose images it has built earlier. With `keep_deployed`, a service
/// whose image name is unchanged is left alone.
///
/// # Errors
/// Fails if the stack builds an image, but only another stack's build of it exists.
pub(crate) async fn pin_stack(
    client: &Client,
    stack: &mut Stack,
    state: &DeployState,
    keep_deployed: bool,
    events: EventSink<'_>,
) -> Result<(), DeployError> {
    let tags = BuiltTags::fetch(client).await?;
    let built = stack.builds.iter().flat_map(|build| &build.spec.tags);
    let built_here = built.map(|tag| image_name::with_default_tag(tag)).collect();
    let pinner = Pinner { client, stack: &stack.spec.name, tags: &tags, state, built_here, events };

    for spec in stack.spec.services.iter_mut().flat_map(|service| &mut service.spec) {
        let image = image_name::with_default_tag(&spec.task().container().image);
        if !keep_deployed || deployed_under(state, &spec.name, &image).is_none() {
            pinner.pin(spec).await?;
        }
    }
    Ok(())
}

/// Pins a service that is created or updated by itself, if its stack has built its image.
///
/// # Errors
/// Fails if a call to the agent fails.
pub(crate) async fn pin_service(
    client: &Client,
    spec: &mut ServiceSpec,
    events: EventSink<'_>,
) -> Result<(), DeployError> {
    let Some(stack) = spec.labels.get(STACK_LABEL).cloned() else { return Ok(()) };
    let tags = BuiltTags::fetch(client).await?;
    if tags.get(&spec.task().container().image).is_none() {
        return Ok(());
    }

    let state = DeployState::fetch(client.clone(), stack.clone()).await?;
    let built_here = BTreeSet::new();
    Pinner { client, stack: &stack, tags: &tags, state: &state, built_here, events }.pin(spec).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stack_gets_another_stacks_build_only_if_it_has_none() {
        for (facts, expected) in [
            ("own section exists", Choice::Own("prod")),
            ("own deployed", Choice::Own("prod")),
            ("own pushed exists", Choice::Own("prod")),
            ("own holds", Choice::Own("prod")),
            ("own holds pushed", Choice::Tag),
            ("deployed built", Choice::Deployed),
            ("deployed section exists", Choice::Deployed),
            ("section exists", Choice::Missing),
            // The project was built under its default name.
            ("deployed section", Choice::Tag),
            // A service without a build section uses the other stack's image on purpose.
            ("deployed exists", Choice::Tag),
        ] {
            let has = |fact: &str| facts.split(' ').any(|word| word == fact);
            let stacks = ["staging"].into_iter().chain(has("own").then_some("prod"));
            let builds = StackBuilds {
                tag: String::new(),
                holder: if has("holds") { "prod" } else { "staging" }.to_owned(),
                digests: stacks.map(|stack| (stack.to_owned(), stack.to_owned())).collect(),
                is_pushed: has("pushed"),
            };
            let usage = Usage {
                stack: "prod",
                builds: &builds,
                deployed: has("deployed").then_some("old"),
                has_built_deployed: has("built"),
                has_build_section: has("section"),
                holder_exists: has("exists"),
            };
            assert_eq!(usage.choose(), expected, "{facts}");
        }
    }
}
