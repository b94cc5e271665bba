//! Selects the images of a multi-platform index for saving or pushing.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::archive::save::Bundle;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::{self, Document};
use crate::store::{Index, Inner, assemble};

/// Skips repeated digests.
pub(crate) fn distinct<'a>(
    all: impl Iterator<Item = &'a Digest>,
) -> impl Iterator<Item = &'a Digest> {
    let mut seen = BTreeSet::new();
    all.filter(move |digest| seen.insert(*digest))
}

/// An optional index and the distinct IDs of the images that it lists.
type PlatformSet = (Option<(Digest, Bytes)>, Vec<Digest>);

/// Regenerates the index if any of its manifest digests has changed.
pub(crate) fn updated_index(
    list: (Digest, Bytes),
    bundles: &[Bundle],
    index: &Index,
) -> (Digest, Bytes) {
    let is_same = match manifest::read(None, &list.1) {
        Ok(Document::Index(old)) => {
            distinct(old.digests()).eq(bundles.iter().map(|bundle| &bundle.manifest.0))
        }
        _ => false,
    };
    if is_same {
        return list;
    }
    let listed = bundles.iter().map(|Bundle { manifest: (digest, bytes), config, .. }| {
        (digest.clone(), bytes.clone(), index.images[&config.0].platform.clone())
    });
    assemble::index(&listed.collect::<Vec<_>>())
}

impl Inner {
    /// Returns the index `top` with all of its images if they are all local. Otherwise returns just
    /// the image `id`.
    pub(crate) fn platform_set(
        &self,
        index: &Index,
        id: &Digest,
        top: Option<Digest>,
    ) -> Result<PlatformSet, ImageError> {
        let alone = Ok((None, vec![id.clone()]));
        let Some(top) = top else { return alone };
        let bytes = self.content.read_blob(&top)?;
        let Ok(Document::Index(list)) = manifest::read(None, &bytes) else { return alone };
        let image = |manifest: &Digest| {
            let mut all = index.images.iter();
            all.find(|(_, record)| record.documents.contains(manifest)).map(|(id, _)| id.clone())
        };
        match list.image_digests().map(image).collect::<Option<Vec<Digest>>>() {
            Some(all) if all.len() > 1 => {
                Ok((Some((top, bytes.into())), distinct(all.iter()).cloned().collect()))
            }
            _ => alone,
        }
    }
}
