//! What the store answers when it can't do what it was asked for.

pub(crate) mod load;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_proto::spec::platform::Platform;

use crate::layer::{LayerError, PackError};
use crate::oci::digest::Digest;
use crate::oci::manifest::ManifestError;
use crate::oci::reference::{Reference, ReferenceError};
use crate::registry::RegistryError;
use load::LoadError;
use shoal_files::truncate::excerpt;

/// An image index file that cannot be loaded.
#[derive(Debug, Clone, thiserror::Error)]
pub enum IndexError {
    /// The file is not valid JSON or does not match the schema.
    #[error("it is damaged: {0}")]
    Malformed(#[source] Arc<serde_json::Error>),
    /// The file has an unsupported format version.
    #[error(
        "it was written by another version of the agent (format {found}, expected {expected}); \
         run that version instead"
    )]
    Version {
        /// The version in the file.
        found: u32,
        /// The supported version.
        expected: u32,
    },
    /// A name refers to an image that is not in the index.
    #[error("it is damaged: a name refers to missing image {0}")]
    MissingImage(Digest),
}

/// Why something about images did not work. Cheap to clone: tasks that wait for the same pull get
/// the same error.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum ImageError {
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("no other node in reach has it, and {0}")]
    Nowhere(RegistryError),
    #[error("the {what} of image {image} can't be used: {source}")]
    Manifest { image: String, what: &'static str, source: ManifestError },
    #[error(
        "image {image} ({digest}) is not taken: none of the keys has signed it that this node's settings name for its repository; \
         sign it with \"cosign sign --key\", or change [signatures]"
    )]
    Unsigned { image: String, digest: Digest },
    #[error("image {image} needs a signature, which no other node in reach has, and {source}")]
    NoSignature { image: String, source: Box<RegistryError> },
    #[error(
        "image {image} has no variant for {wanted}; there are: {}",
        list(.available)
    )]
    NoPlatform { image: String, wanted: Platform, available: Vec<Platform> },
    #[error("image {image} is here for {own} and not for {wanted}, and can't be pulled: {source}")]
    OtherPlatform { image: String, own: String, wanted: String, source: Box<Self> },
    #[error("layer {digest} of image {image} is not taken: {source}")]
    Layer { image: String, digest: Digest, source: LayerError },
    #[error("the archive can't be imported as {image}: {source}")]
    Import { image: String, source: LayerError },
    #[error("reading the archive to import as {image} failed: {source}")]
    ImportRead { image: String, source: Arc<io::Error> },
    #[error("a new image needs a tag and not a digest: {0}")]
    NewName(Reference),
    #[error(transparent)]
    Instruction(#[from] shoal_dockerfile::ChangeError),
    #[error("the container's files can't be an image: {0}")]
    Pack(#[from] PackError),
    #[error("the new layer is not taken: {source}")]
    Commit { source: LayerError },
    #[error("the archive can't be loaded: {0}")]
    Load(#[from] LoadError),
    #[error("reading the archive to load failed: {0}")]
    LoadRead(Arc<io::Error>),
    #[error("the archive can't be written: {0}")]
    Save(Arc<io::Error>),
    #[error("the port {0:?} to expose is not PORT[/tcp|udp|sctp], such as 8080/tcp")]
    Port(String),
    #[error("the environment entry {0:?} is not NAME=VALUE")]
    Environment(String),
    #[error(
        "no space left for images on the disk of {path}, whose last 5 %, 512 MiB at most, stay free for everything else; what was written for this is removed again: free some space and try again"
    )]
    DiskFull { path: PathBuf },
    #[error("can't {action} {path}: {source}")]
    Io { action: &'static str, path: PathBuf, source: Arc<io::Error> },
    #[error("the image index {path} can't be used: {reason}; move it away to start with no images")]
    Index {
        path: PathBuf,
        #[source]
        reason: IndexError,
    },
    #[error(
        "{path} is damaged, and an image or a container needs it; move it away to lose that layer alone, and pull its image again"
    )]
    Damaged { path: PathBuf },
    #[error(
        "no manager is in reach to say which images services need, so none was removed; \"ctl rmi\" removes single ones"
    )]
    NoManager,
    #[error("there is no image {0} on this node; pull or import it first")]
    NotHere(String),
    #[error("the image id {prefix} is ambiguous: {}; give more digits", list(.candidates))]
    Ambiguous { prefix: String, candidates: Vec<String> },
    #[error("image {image} is used by {}; remove what uses it first, or force its removal", list(.users))]
    InUse { image: String, users: Vec<String> },
    #[error("image {image} has several names: {}; remove them one by one, or force its removal", list(.names))]
    SeveralNames { image: String, names: Vec<String> },
    #[error("the content of {content} is no longer on this node; pull its image again")]
    ContentGone { content: Digest },
    #[error(
        "{0:?} can't name a snapshot: want 1 to 128 letters, digits, dots, dashes and underscores, a letter or digit first"
    )]
    SnapshotName(String),
    #[error("{0} names an image by its digest; a registry is given a tag, such as NAME:1.0")]
    PushDigest(Reference),
    #[error("there is no snapshot {0}")]
    NoSnapshot(String),
    #[error("snapshot {id} exists and stands on other layers; remove it first")]
    SnapshotTaken { id: String },
    #[error("the work on image {0} ended unexpectedly; try again")]
    Interrupted(String),
}

/// Things that are named in a message; further ones are counted.
const LISTED: usize = 20;

fn list<T: ToString>(items: &[T]) -> String {
    if items.is_empty() {
        return "none".to_owned();
    }
    let mut shown: Vec<_> =
        items.iter().take(LISTED).map(|item| excerpt(&item.to_string())).collect();
    if items.len() > LISTED {
        shown.push(format!("and {} more", items.len() - LISTED));
    }
    shown.join(", ")
}

/// Is a full disk, or a full quota, to blame?
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl ImageError {
    /// Wraps what a system call on the store's own files said.
    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        if is_full(&source) {
            return Self::DiskFull { path };
        }
        Self::Io { action, path, source: Arc::new(source) }
    }
}
