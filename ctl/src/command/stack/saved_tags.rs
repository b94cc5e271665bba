//! Undoes the effect of a deploy's builds on image tags if the deploy is not made.
//!
//! A build precedes the leader's review, because the request needs its digest. The images of a
//! refused deploy must not reach a service through their tags.

use std::collections::BTreeMap;

use shoal_proto::spec::image_name::repository;
use shoal_proto::v1::{ImageSummary, InspectImageRequest, TagImageRequest};
use tokio::task::JoinSet;
use tonic::Status;

use crate::client::Client;
use crate::ui::output;

/// Image tags on the building node, each with the image that it had when it was read.
#[derive(Debug, Default)]
pub(super) struct SavedTags(BTreeMap<String, ImageSummary>);

impl SavedTags {
    /// Reads the images of `tags`. A tag that does not exist or cannot be read is omitted.
    pub(super) async fn read(client: &Client, tags: Vec<String>) -> Self {
        let mut lookups = JoinSet::new();
        for tag in tags {
            let mut images = client.images.clone();
            lookups.spawn(async move {
                let request = InspectImageRequest { image: tag.clone() };
                let found = images.inspect_image(request).await.ok()?.into_inner();
                Some((tag, found.image?))
            });
        }
        Self(lookups.join_all().await.into_iter().flatten().collect())
    }

    /// Gives the tags their saved images again. Returns the images that they had until now, so that
    /// restoring the result undoes this call.
    pub(super) async fn restore(&self, client: &Client) -> Self {
        let current = Self::read(client, self.0.keys().cloned().collect()).await;
        for (tag, saved) in &self.0 {
            let has_moved = current.0.get(tag).is_some_and(|image| image.id != saved.id);
            if has_moved && let Err(status) = assign(client, tag, saved).await {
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
        reader: None,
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
