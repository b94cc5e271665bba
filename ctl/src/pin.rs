//! Services' images by the digests that their registries know them by, or that they have on this node, so that all
//! tasks of a spec run the same bytes, whatever becomes of the tag.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use shoal_proto::spec::image_name;
use shoal_proto::v1::{PullPolicy, ResolveImageRequest, ResolveImageResponse, ServiceSpec};
use tokio::task::JoinSet;

use crate::client::Client;
use crate::host::credentials;
use crate::ui::output;

/// When it is looked up what an image's name means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Resolve {
    /// At each deploy: a new image behind the same tag is a new version of the service.
    Always,
    /// When the name has changed.
    Changed,
    /// Not at all: each node takes what it has or finds.
    Never,
}

/// A service that is to be made or changed.
pub(crate) struct Pinned<'a> {
    pub(crate) spec: &'a mut ServiceSpec,
    /// The image that it has so far. What its name was found to mean stays when nobody can say more.
    pub(crate) current: Option<String>,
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

    fn settle(self, found: &BTreeMap<String, ResolveImageResponse>) {
        let Some(name) = self.image() else { return };
        let image = match found.get(&name) {
            // Another node may have been told of a newer one since.
            Some(found) if found.remembered && self.kept().is_some() => {
                if self.kept().is_some_and(|kept| !kept.ends_with(&found.digest)) {
                    let service = &self.spec.name;
                    output::note(format!(
                        "warning: no registry says what {name} is; {service} keeps the one that it has"
                    ));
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
pub(crate) async fn pin(client: &Client, services: Vec<Pinned<'_>>, resolve: Resolve) {
    let names = services.iter().filter_map(|service| service.asks(resolve)).collect();
    let found = ask(client, names).await;
    services.into_iter().for_each(|service| service.settle(&found));
}

/// All at once. Names that nobody can tell about are left out, and said why.
async fn ask(client: &Client, names: BTreeSet<String>) -> BTreeMap<String, ResolveImageResponse> {
    let mut asked = JoinSet::new();
    for name in names {
        let mut images = client.images.clone();
        let login = credentials::for_image(&name);
        asked.spawn(async move {
            let request = ResolveImageRequest { reference: name.clone(), login };
            (name, images.resolve_image(request).await)
        });
    }
    let mut found = BTreeMap::new();
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok((name, Ok(answer))) => drop(found.insert(name, answer.into_inner())),
            Ok((name, Err(status))) => output::note(format!(
                "warning: {}; each node looks for {name} itself, and they may find different versions",
                status.message()
            )),
            Err(error) => output::note(format!("warning: a registry could not be asked: {error}")),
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
        service.settle(&answers.into_iter().collect());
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
