//! Layers: from a stream of compressed bytes to a verified directory.
//!
//! [`unpack`] hashes, keeps, decompresses and unpacks while the bytes come in. It touches only the
//! directory and the file that it is given; whoever calls it makes the result visible, and only
//! when it returned without an error.

mod attributes;
mod decompress;
mod decompression_limit;
mod dir_handles;
mod extract;
#[cfg(test)]
mod fuzz;
mod pack;
mod pack_limit;
mod path;
mod stream_bridge;
mod unpack;
mod xz;

use std::io;
use std::sync::Arc;

pub use decompress::{Compression, decompress};
pub use extract::ExtractError;
pub use pack::PackError;
pub use shoal_files::archive::TarError;

pub(crate) use decompress::{Foreign, PEEK};
pub(crate) use dir_handles::{OPAQUE, is_whiteout};
pub(crate) use extract::{extract as extract_layer, extract_files};
pub(crate) use pack::{attribute, pack_as, pack_own, pack_timeless};
pub(crate) use pack_limit::Bound;
pub(crate) use path::clean;
pub(crate) use shoal_files::archive::{Archive, Kind};
pub(crate) use shoal_files::free_space::{Room, has_room, missing, with_relief};
pub(crate) use stream_bridge::Feed;
pub(crate) use unpack::{Expected, Unpacked, unpack};

use crate::oci::digest::Digest;

/// Why a layer was not taken.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum LayerError {
    #[error(
        "its content does not match its digest: want {want}, got {got}; the registry or something on the way to it serves damaged data"
    )]
    Digest { want: Digest, got: Digest },
    #[error("its content is longer than the {want} bytes that the manifest says")]
    TooLong { want: u64 },
    #[error("its content ends after {got} of {want} bytes")]
    TooShort { want: u64, got: u64 },
    #[error(
        "its unpacked content does not match the image's configuration: want {want}, got {got}"
    )]
    DiffId { want: Digest, got: Digest },
    #[error("it is compressed with {0}, which is not supported; use gzip or zstd")]
    Compression(&'static str),
    #[error("it can't be unpacked: {0}")]
    Packed(#[source] Arc<io::Error>),
    #[error("its {compression} data is damaged: {source}")]
    Decode { compression: Compression, source: Arc<io::Error> },
    #[error(
        "{packed} bytes of it unpack to more than {total}: that is made to fill a disk, not to hold files"
    )]
    Growth { packed: u64, total: u64 },
    #[error(transparent)]
    Extract(#[from] ExtractError),
    #[error("its content can't be kept: {0}")]
    Keep(#[source] Arc<io::Error>),
    #[error("the transfer was stopped")]
    Stopped,
}

impl LayerError {
    /// The system call that failed on this host, if that's what it was.
    pub(crate) fn local(&self) -> Option<&io::Error> {
        match self {
            Self::Extract(ExtractError::Io { source, .. }) | Self::Keep(source) => Some(source),
            _ => None,
        }
    }
}
