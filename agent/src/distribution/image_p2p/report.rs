//! Reports this node's image inventory to the session's manager.

use std::collections::BTreeSet;

use shoal_core::image::locations::ContentKey;
use shoal_image::{Digest, ImageStore, Inventory};
use shoal_proto::v1::ImageReport;

/// The image inventory and the part of it that has been reported.
pub(crate) struct ImageReporter {
    inventory: Inventory,
    /// `None` before the first report. That report is sent even if it is empty, so that the leader
    /// knows which images are missing.
    reported: Option<BTreeSet<ContentKey>>,
}

impl ImageReporter {
    /// Creates a reporter for a new session, to which nothing has been reported.
    pub(crate) fn new(images: &ImageStore) -> Self {
        Self { inventory: images.inventory(), reported: None }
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
        let now: BTreeSet<ContentKey> =
            images.iter().filter_map(|digest| ContentKey::from_digest(digest.as_str())).collect();
        let is_first = self.reported.is_none();
        let previous = self.reported.take().unwrap_or_default();
        let report = ImageReport {
            added: ContentKey::pack(now.difference(&previous).copied()),
            removed: ContentKey::pack(previous.difference(&now).copied()),
        };
        self.reported = Some(now);
        (is_first || report != ImageReport::default()).then_some(report)
    }
}
