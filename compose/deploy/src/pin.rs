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
pub enum Resolve {
    /// On every deploy.
    Always,
    /// Only if the service's image name changed.
    Changed,
    /// Never. Each node resolves the tag itself.
    Never,
}

/// A service whose image is to be pinned.
pub struct Pinned<'a> {
    /// The spec whose image is pinned.
    pub spec: &'a mut ServiceSpec,
    /// The currently deployed image. Its digest is kept if the tag cannot be resolved.
    pub current: Option<String>,
}

impl Pinned<'_> {
    fn image(&self) -> Option<String> {
        let container = self.spec.task.as_ref()?.container.as_ref()?;
        // An explicit digest needs no resolution.
        Some(image_name::tagged(&container.image)).filter(|name| !name.contains('@'))
    }

    /// Returns the deployed image if it has the same name and tag as the requested one.
    fn kept(&self) -> Option<&String> {
        let name = self.image()?;
        self.current.as_ref().filter(|current| image_name::without_digest(current) == name)
    }

    fn asks(&self, resolve: Resolve) -> Option<String> {
        let is_local = self.spec.task.as_ref()?.pull() == PullPolicy::Never;
        let asks = match resolve {
            Resolve::Always => true,
            Resolve::Changed => self.kept().is_none(),
            Resolve::Never => false,
        };
        self.image().filter(|_| asks && !is_local)
    }

    fn settle(self, found: &BTreeMap<String, ResolveImageResponse>, events: EventSink<'_>) {
        let Some(name) = self.image() else { return };
        let image = match found.get(&name) {
            // The cached digest may be older than the one that another node deployed.
            Some(found) if found.remembered && self.kept().is_some() => {
                if self.kept().is_some_and(|kept| !kept.ends_with(&found.digest)) {
                    events(Event::DigestKept { service: self.spec.name.clone(), image: name });
                }
                self.kept().cloned()
            }
            Some(found) => Some(format!("{name}@{}", found.digest)),
            None => self.kept().cloned(),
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
    services: Vec<Pinned<'_>>,
    resolve: Resolve,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) {
    let names = services.iter().filter_map(|service| service.asks(resolve)).collect();
    let found = ask(client, names, credentials, events).await;
    services.into_iter().for_each(|service| service.settle(&found, events));
}

/// Resolves image names concurrently. Names that fail are omitted with a warning.
async fn ask(
    client: &Client,
    names: BTreeSet<String>,
    credentials: CredentialLookup<'_>,
    events: EventSink<'_>,
) -> BTreeMap<String, ResolveImageResponse> {
    let mut asked = JoinSet::new();
    for name in names {
        let mut images = client.images.clone();
        let login = credentials(&name);
        asked.spawn(async move {
            let request = ResolveImageRequest { reference: name.clone(), login };
            (name, images.resolve_image(request).await)
        });
    }
    let mut found = BTreeMap::new();
    for (image, answer) in asked.join_all().await {
        match answer {
            Ok(answer) => drop(found.insert(image, answer.into_inner())),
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
    fn settled(current: Option<&str>, resolve: Resolve, found: Option<&str>) -> (bool, String) {
        let container = ContainerSpec { image: "web:1".to_owned(), ..ContainerSpec::default() };
        let task = TaskSpec { container: Some(container), ..TaskSpec::default() };
        let mut spec = ServiceSpec { task: Some(task), ..ServiceSpec::default() };
        let service = Pinned { spec: &mut spec, current: current.map(str::to_owned) };
        let asks = service.asks(resolve).is_some();
        let answers = found.filter(|_| asks).map(|digest| {
            let answer = ResolveImageResponse {
                digest: digest.to_owned(),
                remembered: digest == "remembered",
            };
            ("web:1".to_owned(), answer)
        });
        service.settle(&answers.into_iter().collect(), &drop);
        (asks, spec.task.unwrap().container.unwrap().image)
    }

    #[test]
    fn digest_is_resolved_or_kept_per_policy() {
        use Resolve::{Always, Changed, Never};
        for (current, resolve, found, asks, image) in [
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
            assert_eq!(settled(current, resolve, found), (asks, image.to_owned()), "{case}");
        }
    }
}
