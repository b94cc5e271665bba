//! Pins service images to a registry or local digest, so that all tasks run the same image even if
//! the tag moves.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::spec::image_name;
use shoal_proto::v1::{PullPolicy, ResolveImageRequest, ResolveImageResponse, ServiceSpec};
use shoal_rpc::client::Client;
use tokio::task::JoinSet;

use crate::{CredentialLookup, Event, EventSink};

/// When to resolve an image's tag to a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResolvePolicy {
    /// On every deploy.
    Always,
    /// Only if the service's image name changed.
    Changed,
    /// Never. Each node resolves the tag itself.
    Never,
}

/// A service whose image is to be pinned.
pub struct PinTarget<'a> {
    /// The spec whose image is pinned.
    pub spec: &'a mut ServiceSpec,
    /// The currently deployed image. Its digest is kept if the tag cannot be resolved.
    pub current: Option<String>,
}

impl PinTarget<'_> {
    fn image(&self) -> Option<String> {
        let container = self.spec.task.as_ref()?.container.as_ref()?;
        // An explicit digest needs no resolution.
        Some(image_name::with_default_tag(&container.image)).filter(|name| !name.contains('@'))
    }

    /// Returns the deployed image if it has the same name and tag as the requested one.
    fn current_pin(&self) -> Option<&String> {
        let name = self.image()?;
        self.current.as_ref().filter(|current| image_name::without_digest(current) == name)
    }

    fn name_to_resolve(&self, resolve: ResolvePolicy) -> Option<String> {
        let is_local = self.spec.task.as_ref()?.pull() == PullPolicy::Never;
        let queries = match resolve {
            ResolvePolicy::Always => true,
            ResolvePolicy::Changed => self.current_pin().is_none(),
            ResolvePolicy::Never => false,
        };
        self.image().filter(|_| queries && !is_local)
    }

    fn apply(self, found: &BTreeMap<String, ResolveImageResponse>, events: EventSink<'_>) {
        let Some(name) = self.image() else { return };
        let image = match found.get(&name) {
            // The cached digest may be older than the one that another node deployed.
            Some(found) if found.cached && self.current_pin().is_some() => {
                if self.current_pin().is_some_and(|kept| !kept.ends_with(&found.digest)) {
                    events(Event::DigestKept { service: self.spec.name.clone(), image: name });
                }
                self.current_pin().cloned()
            }
            Some(found) => Some(format!("{name}@{}", found.digest)),
            None => self.current_pin().cloned(),
        };
        let container = self.spec.task.as_mut().and_then(|task| task.container.as_mut());
        if let (Some(container), Some(image)) = (container, image) {
            container.image = image;
        }
    }
}

/// Appends a digest to each service's image name where one can be resolved.
pub async fn pin(
    client: &Client,
    services: Vec<PinTarget<'_>>,
    resolve: ResolvePolicy,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) {
    let names = services.iter().filter_map(|service| service.name_to_resolve(resolve)).collect();
    let found = resolve_all(client, names, credentials, events).await;
    services.into_iter().for_each(|service| service.apply(&found, events));
}

/// Resolves image names concurrently. Names that fail are omitted with a warning.
async fn resolve_all(
    client: &Client,
    names: BTreeSet<String>,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) -> BTreeMap<String, ResolveImageResponse> {
    let mut lookups = JoinSet::new();
    for name in names {
        let mut images = client.images.clone();
        let registry_auth = credentials(&name);
        lookups.spawn(async move {
            let request = ResolveImageRequest { reference: name.clone(), registry_auth };
            (name, images.resolve_image(request).await)
        });
    }
    let mut found = BTreeMap::new();
    for (image, response) in lookups.join_all().await {
        match response {
            Ok(response) => drop(found.insert(image, response.into_inner())),
            Err(status) => {
                events(Event::ImageUnresolved { image, reason: status.message().to_owned() })
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::{ContainerSpec, TaskSpec};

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
        let service = PinTarget { spec: &mut spec, current: current.map(str::to_owned) };
        let queries = service.name_to_resolve(resolve).is_some();
        let responses = found.filter(|_| queries).map(|digest| {
            let response =
                ResolveImageResponse { digest: digest.to_owned(), cached: digest == "remembered" };
            ("web:1".to_owned(), response)
        });
        service.apply(&responses.into_iter().collect(), &drop);
        (queries, spec.task.unwrap().container.unwrap().image)
    }

    #[test]
    fn digest_is_resolved_or_kept_per_policy() {
        use ResolvePolicy::{Always, Changed, Never};
        for (current, resolve, found, queries, image) in [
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
            assert_eq!(pin_result(current, resolve, found), (queries, image.to_owned()), "{case}");
        }
    }
}
