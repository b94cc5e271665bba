//! What a session's manager is told of this node's images.

use std::collections::BTreeSet;

use shoal_core::image::locations::ContentKey;
use shoal_image::{Digest, ImageStore, Inventory};
use shoal_proto::v1::ImageReport;

/// What there is, and what has been told of it.
pub(crate) struct Report {
    inventory: Inventory,
    told: BTreeSet<ContentKey>,
}

impl Report {
    /// For a manager that has been told nothing.
    pub(crate) fn new(images: &ImageStore) -> Self {
        Self { inventory: images.inventory(), told: BTreeSet::new() }
    }

    /// Waits until there is something to tell. Given up, it has told nothing.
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
