//! Decides whether a payload or an image carries the files of a project path.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use prost::Message;
use shoal_compose::Stack;
use shoal_proto::v1::VolumeFiles;
use shoal_proto::volume::file_image::PAYLOAD_DATA;

use super::images::FileImages;
use super::volume_files::{self, Listing, Purpose};
use super::{Cluster, MAX_TOTAL_BYTES};
use crate::ProjectSource;

/// The files of a path, as the stack's spec refers to them.
pub(super) struct Packed {
    /// The payload's name.
    pub(super) digest: String,
    /// The payload's data.
    pub(super) data: Vec<u8>,
    /// The files. They lack their contents if `has_image` is set.
    pub(super) files: VolumeFiles,
    pub(super) has_image: bool,
}

impl Packed {
    pub(super) fn in_payload(files: VolumeFiles) -> Self {
        let digest = volume_files::payload_digest(&files);
        Self { digest, data: files.encode_to_vec(), files, has_image: false }
    }
}

/// The project files of one deploy.
pub(super) struct Contents {
    pub(super) images: FileImages,
    /// The size of each payload so far, by its name.
    payload_bytes: BTreeMap<String, usize>,
    /// The paths that have been read. Several services may mount one path.
    listings: BTreeMap<(String, Purpose), Rc<Listing>>,
}

impl Contents {
    pub(super) fn new(cluster: &Cluster<'_>) -> Self {
        Self {
            images: FileImages::new(cluster.deployed),
            payload_bytes: BTreeMap::new(),
            listings: BTreeMap::new(),
        }
    }

    /// Returns the entries at `path`.
    pub(super) fn list(
        &mut self,
        source: &impl ProjectSource,
        stack: &Stack,
        path: &str,
        purpose: Purpose,
    ) -> io::Result<Rc<Listing>> {
        let key = (path.to_owned(), purpose);
        if let Some(listing) = self.listings.get(&key) {
            return Ok(Rc::clone(listing));
        }
        let listing = Rc::new(Listing::read(source, stack, path, purpose)?);
        self.listings.insert(key, Rc::clone(&listing));
        Ok(listing)
    }

    /// Counts a payload toward the size of the request. Returns `false` if it must become an image.
    pub(super) fn reserve_payload(&mut self, digest: &str, bytes: usize) -> bool {
        let total: usize = self.payload_bytes.values().sum();
        let fits = self.payload_bytes.contains_key(digest) || total + bytes <= MAX_TOTAL_BYTES;
        if fits {
            self.payload_bytes.insert(digest.to_owned(), bytes);
        }
        fits
    }

    /// Reads a path whose files tasks merge into a volume.
    pub(super) fn pack_for_volume(
        &mut self,
        source: &impl ProjectSource,
        stack: &Stack,
        path: &str,
    ) -> io::Result<Packed> {
        let listing = self.list(source, stack, path, Purpose::Merge)?;
        if listing.fits_payload() {
            let packed = Packed::in_payload(listing.for_payload());
            if self.reserve_payload(&packed.digest, packed.data.len()) {
                return Ok(packed);
            }
        }
        self.pack_in_image(source, stack, path, Purpose::Merge)
    }

    /// Reads a path, and plans an image for it.
    pub(super) fn pack_in_image(
        &mut self,
        source: &impl ProjectSource,
        stack: &Stack,
        path: &str,
        purpose: Purpose,
    ) -> io::Result<Packed> {
        let files = self.list(source, stack, path, purpose)?.for_image();
        let digest = self.images.add(source, stack, path, &files);
        Ok(Packed { digest, data: PAYLOAD_DATA.to_vec(), files, has_image: true })
    }
}
