//! Errors from loading an image archive, and the size limits that they report.

use shoal_proto::spec::platform::Platform;

use crate::layer::{LayerError, TarError};
use crate::oci::digest::Digest;
use crate::oci::manifest::ManifestError;

/// Files of an archive: more than a thousand images have.
pub(crate) const MAX_FILES: usize = 200_000;
/// Bytes of their paths and links, which are kept in memory: each may have a megabyte.
pub(crate) const MAX_NAMES: usize = 16 << 20;
/// Bytes of their manifests and configurations, as often as they are named: all are read before the first image is kept.
pub(crate) const MAX_DOCUMENTS: usize = 64 << 20;
/// Its images: keeping one takes the longer the more there are.
pub(crate) const MAX_IMAGES: usize = 2000;

/// Why an archive of images is not taken.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum LoadError {
    #[error(
        "it holds neither index.json nor manifest.json, so no images; \"ctl image import\" makes one of a root file system"
    )]
    NoImages,
    #[error("it has no {0}, which it names")]
    Missing(String),
    #[error("{what} is not what its digest says: want {want}, got {got}")]
    Digest { what: String, want: Digest, got: Digest },
    #[error("its {what} can't be used: {source}")]
    Document { what: String, source: ManifestError },
    #[error("its layer {layer} is not taken: {source}")]
    Layer { layer: String, source: LayerError },
    #[error("it has no image for {wanted}")]
    Platform { wanted: Platform },
    #[error("it has more than {MAX_FILES} files, or very long names")]
    TooMany,
    #[error("it has more than {MAX_IMAGES} images")]
    TooManyImages,
    #[error("the manifests and configurations of its images have more than {} MiB together", MAX_DOCUMENTS >> 20)]
    Documents,
    #[error(transparent)]
    Tar(#[from] TarError),
    #[error(transparent)]
    Packed(#[from] LayerError),
}
