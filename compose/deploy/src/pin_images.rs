//! Pins service images to a registry or local digest, so that all tasks run the same image even if
//! the tag moves.

mod former_images;
mod moved_tags;
mod other_nodes;
mod unavailable;

use std::collections::BTreeMap;

use shoal_compose::Stack;
use shoal_compose::catalog::RESOLVE_IMAGE_VARIABLE;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{
    ImageOrigin, PullPolicy, ResolveImageRequest, ResolveImageResponse, ServiceSpec, TaskSpec,
};
use shoal_rpc::client::Client;
use tokio::task::JoinSet;
use tonic::Status;

use crate::{CredentialLookup, Event, EventSink};
pub(crate) use moved_tags::{always_pulled_digests, pin_stack};
pub(crate) use other_nodes::{Holder, find_holders, pull_private};
pub(crate) use unavailable::require_new_images;

/// When to resolve an image's tag to a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResolvePolicy {
    /// On every deploy, but a service keeps its image if a new one could convert its data.
    Auto,
    /// Like [`Self::Auto`], but only for the names that the stack runs. A new name can contain secret
    /// variables, which must not reach a registry before a commit is approved.
    Deployed,
    /// On every deploy.
    Always,
    /// Only if the service's image name changed.
    Changed,
    /// Never. Each node resolves the tag itself.
    Never,
}

impl ResolvePolicy {
    /// Returns the policy of a deploy that has no option for it.
    ///
    /// # Errors
    /// Fails if the project's `SHOAL_RESOLVE_IMAGE` is invalid.
    pub fn of(stack: &Stack) -> Result<Self, Status> {
        let text = stack.variable(RESOLVE_IMAGE_VARIABLE).unwrap_or_default();
        match text.to_ascii_lowercase().as_str() {
            "" | "auto" => Ok(Self::Auto),
            "always" => Ok(Self::Always),
            "changed" => Ok(Self::Changed),
            "never" => Ok(Self::Never),
            _ => Err(Status::invalid_argument(format!(
                "invalid {RESOLVE_IMAGE_VARIABLE} value {text:?}: expected auto, always, changed or \
                 never"
            ))),
        }
    }
}

/// The image that a service currently uses.
#[derive(Clone)]
pub struct DeployedImage {
    name: String,
    origin: ImageOrigin,
}

impl DeployedImage {
    /// Returns the image of a deployed service.
    #[must_use]
    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        let task = spec.task.as_ref()?;
        Some(Self { name: task.container.as_ref()?.image.clone(), origin: task.image_origin() })
    }
}

/// A service whose image is to be pinned.
pub struct PinTarget<'a> {
    /// The spec whose image is pinned.
    pub spec: &'a mut ServiceSpec,
    /// The currently deployed image. Its digest is kept if the tag cannot be resolved.
    pub current: Option<DeployedImage>,
}

impl PinTarget<'_> {
    /// Returns the requested image name, with the default tag if it has none.
    fn requested_image(&self) -> Option<String> {
        let container = self.spec.task.as_ref()?.container.as_ref()?;
        Some(image_name::with_default_tag(&container.image))
    }

    /// Returns the deployed image if it has the same name and tag as the requested one.
    fn current_pin(&self) -> Option<&String> {
        let name = self.requested_image()?;
        let current = &self.current.as_ref()?.name;
        (*current == name || image_name::without_digest(current) == name).then_some(current)
    }

    /// Returns the requested image name, unless the service already has that image.
    pub(crate) fn new_image(&self) -> Option<String> {
        self.requested_image().filter(|_| self.current_pin().is_none())
    }

    /// Returns the deployed digest of the requested tag, if that image was created in the cluster.
    fn deployed_local_digest(&self) -> Option<&str> {
        let is_local = self.current.as_ref()?.origin == ImageOrigin::Local;
        let must_pull = self.spec.task.as_ref()?.pull() == PullPolicy::Always;
        let (tag, digest) = self.current_pin()?.split_once('@')?;
        (is_local && !must_pull && self.requested_image()? == tag).then_some(digest)
    }

    /// Returns the image name to look up, or `None` if the policy or a local image rules out a
    /// lookup.
    fn name_to_resolve(&self, resolve: ResolvePolicy) -> Option<String> {
        let task = self.spec.task.as_ref()?;
        let is_local =
            task.pull() == PullPolicy::Never || task.image_origin() == ImageOrigin::Local;
        let needs_lookup = match resolve {
            ResolvePolicy::Auto | ResolvePolicy::Always => true,
            ResolvePolicy::Deployed => self.current_pin().is_some(),
            ResolvePolicy::Changed => self.current_pin().is_none(),
            ResolvePolicy::Never => false,
        };
        self.requested_image().filter(|_| needs_lookup && !is_local)
    }

    /// Pins the spec like [`Self::apply`]. Returns its task if the connected node must pull the image.
    fn pin_to(&mut self, found: &Found, events: EventSink<'_>) -> Option<TaskSpec> {
        let origin = self.requested_image().and_then(|name| Some(found.get(&name)?.origin()));
        self.apply(found, events);
        self.spec.task.clone().filter(|_| origin == Some(ImageOrigin::Private))
    }

    /// Pins the spec to the digest in `found`, or else to the deployed digest of the same tag.
    fn apply(&mut self, found: &Found, events: EventSink<'_>) {
        let Some(name) = self.requested_image() else { return };
        let found = found.get(&name);
        let image = match found {
            // A name with an explicit digest is resolved only to learn its origin.
            _ if name.contains('@') => Some(name),
            // The cached digest may be older than the one that another node deployed.
            Some(found) if found.cached && self.current_pin().is_some() => {
                if self.current_pin().is_some_and(|pinned| !pinned.ends_with(&found.digest)) {
                    events(Event::DigestKept { service: self.spec.name.clone(), image: name });
                }
                self.current_pin().cloned()
            }
            Some(found) => Some(format!("{name}@{}", found.digest)),
            None => self.current_pin().cloned(),
        };

        let (Some(task), Some(image)) = (&mut self.spec.task, image) else { return };
        // An unchanged image keeps its origin, because any change to the spec replaces the tasks.
        let unchanged = self.current.as_ref().filter(|current| current.name == image);
        if let Some(origin) =
            unchanged.map(|current| current.origin).or(found.map(|found| found.origin()))
        {
            task.set_image_origin(origin);
        }
        task.container.get_or_insert_default().image = image;
    }
}

/// Appends a digest to each service's image name where one can be resolved.
///
/// If only the user's credentials give access to an image and the caller does not store them with
/// the service (`sends_credentials`), the connected node pulls the image for the other nodes.
pub async fn pin(
    client: &Client,
    mut services: Vec<PinTarget<'_>>,
    resolve: ResolvePolicy,
    sends_credentials: bool,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) {
    for service in &mut services {
        let pinned = crate::build::stack_builds::pin_service(client, service.spec, events).await;
        if let Err(error) = pinned {
            let image = service.requested_image().unwrap_or_default();
            events(Event::ImageUnresolved { image, reason: error.to_string() });
        }
    }

    let lookups = services.iter().map(|service| (service, resolve)).collect();
    let found = look_up(client, lookups, sends_credentials, credentials, events).await;

    let mut private = Vec::new();
    for mut service in services {
        private.extend(service.pin_to(&found, events));
    }
    pull_private(client, &private, credentials, events).await;
}

/// The results of lookups, by image name.
type Found = BTreeMap<String, ResolveImageResponse>;

/// Resolves the images of `services`, each with its own policy.
async fn look_up(
    client: &Client,
    services: Vec<(&PinTarget<'_>, ResolvePolicy)>,
    sends_credentials: bool,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) -> Found {
    let mut names: BTreeMap<String, Lookup> = BTreeMap::new();
    for (service, resolve) in services {
        let Some(name) = service.name_to_resolve(resolve) else { continue };
        let lookup = names.entry(name).or_default();
        if let Some(digest) = service.deployed_local_digest() {
            digest.clone_into(&mut lookup.deployed_local_digest);
        }
        lookup.is_needed |= !service.current_pin().is_some_and(|image| image.contains('@'));
    }

    let mut found = resolve_all(client, names, credentials, events).await;
    // With stored credentials, every node can pull a private image from its registry.
    for response in found.values_mut() {
        if sends_credentials && response.origin() == ImageOrigin::Private {
            response.set_origin(ImageOrigin::Registry);
        }
    }
    found
}

/// The facts about an image name that its lookup needs.
#[derive(Default)]
struct Lookup {
    /// The digest of the local image that a service runs under the name, or an empty string.
    deployed_local_digest: String,
    /// Whether a service has no digest to fall back on.
    is_needed: bool,
}

/// Resolves image names concurrently. Names that fail are omitted with a warning.
async fn resolve_all(
    client: &Client,
    names: BTreeMap<String, Lookup>,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) -> Found {
    let mut lookups = JoinSet::new();
    for (name, Lookup { deployed_local_digest, is_needed }) in names {
        let request = ResolveImageRequest {
            registry_auth: credentials(&name),
            reference: name,
            deployed_local_digest,
            ..ResolveImageRequest::default()
        };
        lookups.spawn(resolve_image(client.clone(), request, is_needed));
    }

    let mut found = BTreeMap::new();
    for result in lookups.join_all().await {
        match result {
            Ok((image, response)) => {
                if response.cached && response.origin() == ImageOrigin::Local {
                    events(Event::LocalImageKept { image: image.clone() });
                }
                found.insert(image, response);
            }
            Err(warning) => events(warning),
        }
    }
    found
}

/// Returns an image's name with its digest and origin, or a warning if it cannot be resolved.
async fn resolve_image(
    mut client: Client,
    request: ResolveImageRequest,
    is_needed: bool,
) -> Result<(String, ResolveImageResponse), Event> {
    let image = request.reference.clone();
    let reason = match client.images.resolve_image(request).await {
        Ok(response) => return Ok((image, response.into_inner())),
        Err(status) => status.message().to_owned(),
    };

    Err(match other_nodes::find_builder(&client, &image).await {
        Some((node, digest)) => Event::ImageOnOtherNode { image, node, digest },
        None if is_needed => Event::ImageUnresolved { image, reason },
        None => Event::TagUnchecked { image, reason },
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::ContainerSpec;

    use super::*;

    /// Pins `web:1` given the registry digest `found`. Returns whether it was queried and the
    /// resulting image.
    fn pin_result(
        current: Option<&str>,
        resolve: ResolvePolicy,
        found: Option<&str>,
    ) -> (bool, String) {
        let container = ContainerSpec { image: "web:1".to_owned(), ..ContainerSpec::default() };
        let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
        let mut spec = ServiceSpec { task: Some(task), ..ServiceSpec::default() };
        let current =
            current.map(|name| DeployedImage { name: name.to_owned(), origin: ImageOrigin::Local });
        let mut service = PinTarget { spec: &mut spec, current };
        let needs_lookup = service.name_to_resolve(resolve).is_some();
        let responses = found.filter(|_| needs_lookup).map(|digest| {
            let response = ResolveImageResponse {
                digest: digest.to_owned(),
                cached: digest == "remembered",
                ..Default::default()
            };
            ("web:1".to_owned(), response)
        });
        service.apply(&responses.into_iter().collect(), &drop);
        let task = spec.task.unwrap();
        let (origin, image) = (task.image_origin(), task.container.unwrap().image);
        assert_eq!(origin == ImageOrigin::Local, image.ends_with("@old"), "origin of {image}");
        (needs_lookup, image)
    }

    #[test]
    fn digest_is_resolved_or_kept_per_policy() {
        use ResolvePolicy::{Always, Changed, Never};
        for (current, resolve, found, needs_lookup, image) in [
            (None, Always, Some("new"), true, "web:1@new"),
            (Some("web:1@old"), Always, Some("new"), true, "web:1@new"),
            (Some("web:1@old"), Always, Some("remembered"), true, "web:1@old"),
            (None, Always, Some("remembered"), true, "web:1@remembered"),
            (Some("web:1@old"), Always, None, true, "web:1@old"),
            (Some("web:1@old"), Changed, Some("new"), false, "web:1@old"),
            (Some("web:0@old"), Changed, Some("new"), true, "web:1@new"),
            (Some("web:1@old"), Never, Some("new"), false, "web:1@old"),
            (Some("web:0@old"), Never, Some("new"), false, "web:1"),
        ] {
            let case = format!("{current:?}, {resolve:?}, {found:?}");
            assert_eq!(
                pin_result(current, resolve, found),
                (needs_lookup, image.to_owned()),
                "{case}"
            );
        }
    }
}
