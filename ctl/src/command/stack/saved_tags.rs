//! Undoes the effect of a deploy's builds on image tags if the deploy is not made.
//!
//! A build precedes the leader's review, because the request needs its digest. The images of a
//! refused deploy must not reach a service through their tags.

use std::collections::BTreeMap;

use shoal_deploy::build::stack_builds::{BuiltTags, tag_for_stack};
use shoal_proto::spec::image_name::repository;
use shoal_proto::v1::{ImageSummary, InspectImageRequest, TagImageRequest};
use tokio::task::JoinSet;
use tonic::Status;

use crate::client::Client;
use crate::ui::output;

/// Image tags on the building node, each with the image that it had for a stack when it was read.
#[derive(Debug, Default)]
pub(super) struct SavedTags {
    stack: String,
    images: BTreeMap<String, SavedImage>,
}

#[derive(Debug)]
enum SavedImage {
    /// The digest of the stack's last build.
    OwnBuild(String),
    /// An image that no stack has built, and that all stacks get.
    Shared(Box<ImageSummary>),
}

impl SavedTags {
    /// Reads the images that `tags` have for `stack`. A tag that does not exist, cannot be read or has
    /// only another stack's build is omitted.
    pub(super) async fn read(client: &Client, stack: &str, tags: Vec<String>) -> Self {
        let built = BuiltTags::fetch(client).await.unwrap_or_default();
        let mut saved = BTreeMap::new();
        let mut lookups = JoinSet::new();
        for tag in tags {
            if let Some(builds) = built.get(&tag) {
                let own = builds.digests.get(stack).cloned();
                saved.extend(own.map(|digest| (tag, SavedImage::OwnBuild(digest))));
                continue;
            }

            let mut images = client.images.clone();
            lookups.spawn(async move {
                let request = InspectImageRequest { image: tag.clone() };
                let found = images.inspect_image(request).await.ok()?.into_inner();
                Some((tag, SavedImage::Shared(Box::new(found.image?))))
            });
        }

        saved.extend(lookups.join_all().await.into_iter().flatten());
        Self { stack: stack.to_owned(), images: saved }
    }

    /// Gives the tags their saved images again. Returns the images that they had until now, so that
    /// restoring the result undoes this call.
    pub(super) async fn restore(&self, client: &Client) -> Self {
        let current = Self::read(client, &self.stack, self.images.keys().cloned().collect()).await;
        for (tag, saved) in &self.images {
            let restored = match (saved, current.images.get(tag)) {
                (SavedImage::OwnBuild(old), Some(SavedImage::OwnBuild(new))) if old == new => {
                    continue;
                }
                (SavedImage::Shared(old), Some(SavedImage::Shared(new))) if old.id == new.id => {
                    continue;
                }
                (SavedImage::OwnBuild(digest), _) => {
                    tag_for_stack(client, &self.stack, tag, digest).await
                }
                (SavedImage::Shared(image), _) => assign(client, tag, image).await,
            };
            if let Err(status) = restored {
                output::warnings(&[format!("cannot move tag {tag}: {}", status.message())]);
            }
        }
        current
    }
}

async fn assign(client: &Client, tag: &str, image: &ImageSummary) -> Result<(), Status> {
    let mut images = client.images.clone();
    let request = |source: &str| TagImageRequest {
        image: source.to_owned(),
        name: tag.to_owned(),
        ..TagImageRequest::default()
    };

    // Unlike the ID, a digest also selects the image's other platforms.
    let digest = image.digests.iter().find(|digest| repository(digest) == repository(tag));
    if let Some(digest) = digest
        && images.tag_image(request(digest.as_str())).await.is_ok()
    {
        return Ok(());
    }
    images.tag_image(request(image.id.as_str())).await.map(drop)
}
