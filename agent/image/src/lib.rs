//! Container images: references, the registry client, the content store, layers and container
//! snapshots.
//!
//! [`ImageStore`] owns one directory with this layout:
//!
//! ```text
//! index.json                 names and images; the source of truth, replaced atomically
//! blobs/sha256/HEX           manifests, indexes, configs and compressed layers
//! layers/N/layer.json        the layer's diff ID, size and blob digest
//! layers/N/pulled            marks a layer from a pull that may be incomplete
//! layers/N/fs/               the layer's files in overlayfs format, shared between images
//! build/steps/KEY            build step results by cache key
//! build/mounts/ID/N/         build cache mounts
//! snapshots/ID/upper,work    a container's writable layer
//! snapshots/ID/image,layers  symlinks that record its image and parent layers
//! empty/                     the lower directory for images without layers
//! registry/sha256/HEX        this node's blobs of the cluster registry
//! tmp/N/                     staging directories
//! trash/N                    data awaiting deletion
//! ```
//!
//! Invariants:
//!
//! - Unverified data is never visible. Blobs and layers are staged in `tmp`, verified and then
//!   renamed, and reach the disk before the index refers to them. Only peers see in-flight blobs,
//!   and they verify them too.
//! - A layer and its blob are kept and removed together, so no layer is pulled twice and every
//!   layer can be served. A locally built layer is packed on demand from its immutable files until
//!   a push compresses it.
//! - Layer directories have short numeric names, because mount(2) options are limited to one page
//!   and an image can have 127 layers.
//! - Interrupted work leaves only complete layers, which are kept for an hour for the next pull.
//!   `tmp` is cleaned on cancellation, or else when the store is next opened.
//! - Deletion renames into `trash`, which a background thread empties.
//!
//! The caller must ensure that only one process opens the directory at a time.

mod archive;
pub mod build;
mod concurrency;
mod error;
#[cfg(test)]
mod fuzz;
mod layer;
mod local_images;
mod oci;
mod peers;
mod progress;
mod registry;
mod signature;
mod store;
mod transfer;

pub use archive::commit::CommitOptions;
pub use archive::import::ImportOptions;
pub use archive::load::Loaded;
pub use error::load::LoadError;
pub use error::{ImageError, IndexError};
pub use layer::{Compression, ExtractError, LayerError, PackError, TarError, decompress};
pub use local_images::expire::ImageExpiry;
pub use local_images::registry_blobs::{BlobUpload, RegistryBlobs};
pub use local_images::stack_removal::StackRemains;
pub use local_images::{Details, LayerDetails, PruneOptions, Pruned};
pub use oci::digest::{Algorithm, Digest, DigestError};
pub use oci::image::{HealthCheck, Image, ImageSummary};
pub use oci::manifest::{ManifestError, read_health_check};
pub use oci::manifest_refs::ManifestRefs;
pub use oci::reference::{Reference, ReferenceError};
pub use oci::signature_policy::{KeyError, PublicKey, Scope, Signers};
pub use peers::upload::ServedPart;
pub use progress::{LayerProgress, LayerState, PullEvent};
pub use registry::{
    ClientCertificate, Credentials, GuardedClient, HostConfig, LoginSource, Mirror, MirrorError,
    RegistryConfig, RegistryCredentials, RegistryError, TlsFiles, tls_config,
};
pub use shoal_proto::spec::platform::{Platform, PlatformError};
pub use store::blob_reader::OpenBlob;
pub use store::inventory::Inventory;
pub use store::peer_client::{
    BlobPart, BlobRequest, ImageIdentifiers, Peer, PeerError, Peers, Removal,
};
pub use store::pull_metrics::PullMetrics;
pub use store::verify::Damage;
pub use store::{CachedDir, CachedStep, ImageStore, Parents, PruneSteps, Removed, Snapshot};
pub use transfer::push::PushMode;
pub use transfer::resolve::Pinned;
