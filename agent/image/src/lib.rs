//! Images: names, the registry client, the content store, layers and containers' snapshots.
//!
//! [`ImageStore`] owns one folder and everything in it:
//!
//! ```text
//! index.json               names and images; replaced atomically, the only truth about what is here
//! blobs/sha256/HEX         manifests, indexes, configurations, compressed layers: by digest
//! layers/N/layer.json      which layer it is (diff id), how large, and which blob holds its archive
//! layers/N/pulled          it came with a pull that may not have ended
//! layers/N/fs/             its files, in overlayfs's form; shared by all images that have it
//! build/steps/KEY          what steps of builds have made, by what went into them
//! build/mounts/ID/N/       folders that commands of builds find again
//! snapshots/ID/upper,work  a container's writable layer
//! snapshots/ID/image,layers  links that say what it stands on
//! empty/                   the lowest layer of an image that has none
//! registry/sha256/HEX       what the cluster's registry has here
//! tmp/N/                   work under way
//! trash/N                  on its way out
//! ```
//!
//! What always holds:
//!
//! - Nothing unverified is visible: blobs and layers are made in `tmp`, checked against their
//!   digests and renamed. What the index names has been written to the disk before it. Other nodes alone
//!   are given blobs while they come, and check them as well.
//! - An unpacked layer and its archive stay and go together: a layer that is known is not pulled again, and
//!   whatever is here can be passed on. That of a layer which was made here is packed for whoever wants it, from files that
//!   nobody changes, until a registry has had it compressed.
//! - Layers have short numbers instead of digests for names, because mount(2) takes one page of
//!   options and an image may have 127 layers.
//! - Interrupted work leaves nothing but whole layers, which wait an hour for the next pull: `tmp` is emptied by whoever
//!   stops, else at the next opening.
//! - Deleting is a rename into `trash`; a thread of its own does the rest.
//!
//! One process at a time may open a folder; whoever opens it sees to that.

mod archive;
pub mod build;
mod error;
#[cfg(test)]
mod fuzz;
mod layer;
mod manage;
mod oci;
mod peers;
mod progress;
mod registry;
mod signature;
mod store;
mod task;
mod transfer;

pub use archive::commit::CommitOptions;
pub use archive::import::ImportOptions;
pub use archive::load::Loaded;
pub use error::load::LoadError;
pub use error::{ImageError, IndexError};
pub use layer::{Compression, ExtractError, LayerError, PackError, TarError, decompress};
pub use manage::registry_blobs::{Incoming, Shelf};
pub use manage::{Details, LayerDetails, PruneOptions, Pruned};
pub use oci::digest::{Algorithm, Digest, DigestError};
pub use oci::image::{HealthCheck, Image, ImageSummary};
pub use oci::manifest::{ManifestError, read_health_check};
pub use oci::manifest_refs::Outline;
pub use oci::reference::{Reference, ReferenceError};
pub use oci::signature_policy::{KeyError, PublicKey, Scope, Signers};
pub use peers::upload::Given;
pub use progress::{LayerProgress, LayerState, PullEvent};
pub use registry::{
    ClientCertificate, Credentials, HostConfig, Logins, Mirror, MirrorError, RegistryConfig,
    RegistryError,
};
pub use shoal_proto::spec::platform::{Platform, PlatformError};
pub use store::blob_reader::OpenBlob;
pub use store::inventory::Inventory;
pub use store::peer_client::{KnownAs, Part, Peer, PeerError, Peers, Removal, Wanted};
pub use store::verify::Damage;
pub use store::{CachedFolder, CachedStep, ImageStore, Parents, PruneSteps, Removed, Snapshot};
pub use transfer::resolve::Pinned;
