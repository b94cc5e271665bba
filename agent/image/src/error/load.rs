//! Errors from loading an image archive, and the size limits that they report.

use shoal_proto::spec::platform::Platform;

use crate::layer::{LayerError, TarError};
use crate::oci::digest::Digest;
use crate::oci::manifest::ManifestError;

/// Maximum number of archive entries, enough for over 1,000 images.
pub(crate) const MAX_FILES: usize = 200_000;
/// Maximum total bytes of paths and link targets held in memory. A single path can be 1 MiB long.
pub(crate) const MAX_NAME_BYTES: usize = 16 << 20;
/// Maximum total bytes of manifests and configs, counted per reference. All are read before the
/// first image is stored.
pub(crate) const MAX_DOCUMENTS: usize = 64 << 20;
/// Maximum number of images per archive. Storing an image gets slower as the index grows.
pub(crate) const MAX_IMAGES: usize = 2000;

/// An error while loading an image archive.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum LoadError {
    #[error(
        "no images found: the archive has neither index.json nor manifest.json; use \"ctl image \
         import\" for a root filesystem archive"
    )]
    NoImages,
    #[error("referenced file {0} is missing")]
    Missing(String),
    #[error("{what} does not match its digest: expected {want}, got {got}")]
    Digest { what: String, want: Digest, got: Digest },
    #[error("invalid {what}: {source}")]
    Document { what: String, source: ManifestError },
    #[error("cannot unpack layer {layer}: {source}")]
    Layer { layer: String, source: LayerError },
    #[error("it contains no image for {wanted}")]
    Platform { wanted: Platform },
    #[error("it has more than {MAX_FILES} files, or very long names")]
    TooMany,
    #[error("it has more than {MAX_IMAGES} images")]
    TooManyImages,
    #[error("its manifests and configurations are larger than {} MiB in total", MAX_DOCUMENTS >> 20)]
    Documents,
    #[error(transparent)]
    Tar(#[from] TarError),
    #[error(transparent)]
    Decompress(#[from] LayerError),
}
