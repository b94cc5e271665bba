//! Reports this node's image inventory to the session's manager.

use std::collections::BTreeSet;

use shoal_core::image::locations::ContentKey;
use shoal_image::{Digest, ImageStore, Inventory};
use shoal_proto::v1::ImageReport;

/// The image inventory and the part of it that has been reported.
pub(crate) struct ImageReporter {
    inventory: Inventory,
    reported: BTreeSet<ContentKey>,
}

impl ImageReporter {
    /// Creates a reporter for a new session, to which nothing has been reported.
    pub(crate) fn new(images: &ImageStore) -> Self {
        Self { inventory: images.inventory(), reported: BTreeSet::new() }
    }

    /// Waits for the next inventory change. Cancel safe.
    pub(crate) async fn next(&mut self) -> ImageReport {
        loop {
            let images = self.inventory.next().await;
            if let Some(report) = self.diff(&images) {
                return report;
            }
        }
    }

    fn diff(&mut self, images: &BTreeSet<Digest>) -> Option<ImageReport> {
        let now =
            images.iter().filter_map(|digest| ContentKey::from_digest(digest.as_str())).collect();
        let previous = std::mem::replace(&mut self.reported, now);
        let report = ImageReport {
            added: ContentKey::pack(self.reported.difference(&previous).copied()),
            removed: ContentKey::pack(previous.difference(&self.reported).copied()),
        };
        (report != ImageReport::default()).then_some(report)
    }
}
