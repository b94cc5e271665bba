//! The image store's error type.

pub(crate) mod load;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_proto::api::grant::missing_grant_message;
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::Remedy;

use crate::layer::{LayerError, PackError};
use crate::oci::digest::Digest;
use crate::oci::manifest::ManifestError;
use crate::oci::reference::{Reference, ReferenceError};
use crate::registry::RegistryError;
use load::LoadError;
use shoal_files::truncate_text::excerpt;

/// An image index file that cannot be loaded.
#[derive(Debug, Clone, thiserror::Error)]
pub enum IndexError {
    /// The file is not valid JSON or does not match the schema.
    #[error("the file is damaged: {0}")]
    Malformed(#[source] Arc<serde_json::Error>),
    /// The file has an unsupported format version.
    #[error(
        "the file was written by another version of Shoal (format {found}, expected {expected}); \
         run that version instead"
    )]
    Version {
        /// The version in the file.
        found: u32,
        /// The supported version.
        expected: u32,
    },
    /// A name refers to an image that is not in the index.
    #[error("the file is damaged: a name refers to missing image {0}")]
    MissingImage(Digest),
}

/// An error from an image operation. It is cheap to clone so that all tasks waiting for the same
/// pull can receive it.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum ImageError {
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("not available from any reachable node or from the registry: {0}")]
    Unavailable(RegistryError),
    #[error(
        "image {0} was built or loaded in this cluster, and no reachable node has it; start a node \
         that has it, or build and deploy it again"
    )]
    NoReplica(String),
    #[error("a multi-platform image needs two or more distinct platforms; got: {}", list(.0))]
    IndexPlatforms(Vec<Platform>),
    #[error("invalid {what} of image {image}: {source}")]
    Manifest { image: String, what: &'static str, source: ManifestError },
    #[error(
        "image {image} ({digest}) is not signed by any key that this node trusts for its \
         repository; sign it with \"cosign sign --key\", or change the [signatures] settings"
    )]
    Unsigned { image: String, digest: Digest },
    #[error(
        "image {image} needs a signature that is not available from any reachable node or from \
         the registry: {source}"
    )]
    NoSignature { image: String, source: Box<RegistryError> },
    #[error(
        "image {image} has no variant for {wanted}; available platforms: {}",
        list(.available)
    )]
    NoPlatform { image: String, wanted: Platform, available: Vec<Platform> },
    #[error("local image {image} is for {own}, not {wanted}, and pulling it failed: {source}")]
    OtherPlatform { image: String, own: String, wanted: String, source: Box<Self> },
    #[error("cannot unpack layer {digest} of image {image}: {source}")]
    Layer { image: String, digest: Digest, source: LayerError },
    #[error("cannot import the archive as {image}: {source}")]
    Import { image: String, source: LayerError },
    #[error("cannot read the archive to import as {image}: {source}")]
    ImportRead { image: String, source: Arc<io::Error> },
    #[error("invalid name {0} for a new image: it needs a tag, not a digest")]
    TagRequired(Reference),
    #[error(transparent)]
    Instruction(#[from] shoal_dockerfile::ChangeError),
    #[error("cannot pack the container's files into a layer: {0}")]
    Pack(#[from] PackError),
    #[error("cannot store the new layer: {source}")]
    Commit { source: LayerError },
    #[error("cannot load the archive: {0}")]
    Load(#[from] LoadError),
    #[error("cannot read the archive to load: {0}")]
    LoadRead(Arc<io::Error>),
    #[error("cannot write the archive: {0}")]
    Save(Arc<io::Error>),
    #[error("invalid exposed port {0:?}: expected PORT[/tcp|udp|sctp], such as 8080/tcp")]
    Port(String),
    #[error("invalid environment entry {0:?}: expected NAME=VALUE")]
    Environment(String),
    #[error(
        "no space left for images on the disk of {path} (5%, up to 512 MiB, is reserved for \
         other data); partial data was removed; free some space and try again"
    )]
    DiskFull { path: PathBuf },
    #[error("cannot {action} {path}: {source}")]
    Io { action: &'static str, path: PathBuf, source: Arc<io::Error> },
    #[error("cannot load the image index {path}: {reason}; move it away to start with no images")]
    Index {
        path: PathBuf,
        #[source]
        reason: IndexError,
    },
    #[error(
        "layer {path} is damaged and is needed by an image or container; move it away to discard \
         only that layer, then pull its image again"
    )]
    Damaged { path: PathBuf },
    #[error(
        "no images were removed: cannot reach a manager to check which images services need; use \
         \"ctl rmi\" to remove individual images"
    )]
    NoManager,
    #[error("image {0} not found on this node; pull or import it first")]
    NotFound(String),
    #[error("{}", missing_grant_message(
        &format!("image {image}, which is outside your stacks,"),
        &format!("image={grant}"),
        .user,
    ))]
    OtherStack { image: String, grant: String, user: String },
    #[error("image ID {prefix} is ambiguous: {}; use a longer prefix", list(.candidates))]
    Ambiguous { prefix: String, candidates: Vec<String> },
    #[error("image {image} is used by {}; remove those containers first, or force its removal", list(.users))]
    InUse { image: String, users: Vec<String> },
    #[error("image {image} has several names: {}; remove them one by one, or force its removal", list(.names))]
    SeveralNames { image: String, names: Vec<String> },
    #[error("the content of {content} is no longer on this node; pull its image again")]
    ContentMissing { content: Digest },
    #[error(
        "invalid snapshot name {0:?}: expected 1 to 128 letters, digits, dots, dashes and \
         underscores, starting with a letter or digit"
    )]
    SnapshotName(String),
    #[error("cannot push {0} by digest; use a tag, such as NAME:1.0")]
    PushDigest(Reference),
    #[error("snapshot {0} not found")]
    NoSnapshot(String),
    #[error("snapshot {id} already exists with different parent layers; remove it first")]
    SnapshotConflict { id: String },
    #[error("image operation on {0} was interrupted unexpectedly; try again")]
    Interrupted(String),
}

/// Maximum number of items to list in a message. The rest are only counted.
const MAX_LISTED: usize = 20;

fn list<T: ToString>(items: &[T]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    let mut shown: Vec<_> =
        items.iter().take(MAX_LISTED).map(|item| excerpt(&item.to_string())).collect();
    if items.len() > MAX_LISTED {
        shown.push(format!("and {} more", items.len() - MAX_LISTED));
    }
    shown.join(", ")
}

/// Returns whether the error is caused by a full disk or an exceeded quota.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl ImageError {
    /// Returns the action that the message recommends, if any.
    #[must_use]
    pub fn remedy(&self) -> Option<Remedy> {
        match self {
            Self::Registry(error) | Self::Unavailable(error) => error.remedy(),
            _ => None,
        }
    }

    /// Returns whether a pull of `image` failed because the nodes that supply it were unavailable.
    #[must_use]
    pub fn is_cluster_outage(&self, image: &crate::oci::reference::Reference) -> bool {
        match self {
            Self::NoReplica(_) => true,
            Self::Registry(error) | Self::Unavailable(error) => {
                image.registry() == shoal_proto::spec::image_name::CLUSTER && error.is_unavailable()
            }
            _ => false,
        }
    }

    /// Wraps an I/O error on the store's files. Out-of-space errors become [`Self::DiskFull`].
    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        if is_full(&source) {
            return Self::DiskFull { path };
        }
        Self::Io { action, path, source: Arc::new(source) }
    }
}
