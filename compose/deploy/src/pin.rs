//! Services' images by the digests that their registries know them by, or that they have on this node, so that all
//! tasks of a spec run the same bytes, whatever becomes of the tag.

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

/// A service that is to be made or changed.
pub struct Pinned<'a> {
    /// The spec whose image is pinned.
    pub spec: &'a mut ServiceSpec,
    /// The image that it has so far. What its name was found to mean stays when nobody can say more.
    pub current: Option<String>,
}

impl Pinned<'_> {
    fn image(&self) -> Option<String> {
        let container = self.spec.task.as_ref()?.container.as_ref()?;
        // Who names a digest has said it all.
        Some(image_name::tagged(&container.image)).filter(|name| !name.contains('@'))
    }

    /// What it has so far, where that goes by the same name.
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
            // Another node may have been told of a newer one since.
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

/// Puts digests behind the names of the services' images, as far as somebody knows them.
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

/// All at once. Names that nobody can tell about are left out, and said why.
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

    /// What becomes of `web:1`, which the registry knows by the digest `found`.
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
    fn the_digest_is_asked_for_or_kept_as_was_said() {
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
