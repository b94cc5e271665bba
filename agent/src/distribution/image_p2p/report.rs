//! Reports this node's image inventory to the session's manager.

use std::collections::BTreeSet;

use shoal_core::image::locations::ContentKey;
use shoal_image::{Digest, ImageStore, Inventory};
use shoal_proto::v1::ImageReport;

/// The image inventory and the part of it that has been reported.
pub(crate) struct Report {
    inventory: Inventory,
    told: BTreeSet<ContentKey>,
}

impl Report {
    /// Creates a reporter for a new session, to which nothing has been reported.
    pub(crate) fn new(images: &ImageStore) -> Self {
        Self { inventory: images.inventory(), told: BTreeSet::new() }
    }

    /// Waits for the next inventory change. Cancel safe.
    pub(crate) async fn next(&mut self) -> ImageReport {
        loop {
            let images = self.inventory.next().await;
            if let Some(report) = self.tell(&images) {
                return report;
            }
        }
    }

    fn tell(&mut self, images: &BTreeSet<Digest>) -> Option<ImageReport> {
        let now = images.iter().filter_map(|digest| ContentKey::of(digest.as_str())).collect();
        let told = std::mem::replace(&mut self.told, now);
        let report = ImageReport {
            added: ContentKey::pack(self.told.difference(&told).copied()),
            removed: ContentKey::pack(told.difference(&self.told).copied()),
        };
        (report != ImageReport::default()).then_some(report)
    }
}
