//! Converts compressed layer streams into verified directories, and directories into archives.
//!
//! [`unpack`] hashes, stores, decompresses and extracts data as it arrives. It writes only to the
//! directory and file it is given. The caller publishes the result, and must do so only on success.

mod attributes;
mod compare;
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

pub(crate) use decompress::{ArchiveCompression, PEEK_LEN};
pub(crate) use dir_handles::{OPAQUE, is_whiteout};
pub(crate) use extract::{extract as extract_layer, extract_files};
pub(crate) use pack::{pack_trusted, pack_untrusted, pack_without_dir_times, xattr_first_byte};
pub(crate) use pack_limit::PackLimit;
pub(crate) use path::clean;
pub(crate) use shoal_files::archive::{Archive, Kind};
pub(crate) use shoal_files::free_space::{
    FreeSpaceGuard, has_free_space, shortfall, with_reclaimer,
};
pub(crate) use stream_bridge::Feed;
pub(crate) use unpack::{Expected, Unpacked, is_unpacked_in, unpack};

use crate::oci::digest::Digest;

/// An error while verifying or unpacking a layer.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs)]
pub enum LayerError {
    #[error(
        "content does not match its digest: expected {want}, got {got}; the registry or a proxy \
         is serving damaged data"
    )]
    Digest { want: Digest, got: Digest },
    #[error("content is longer than the {want} bytes declared in the manifest")]
    TooLong { want: u64 },
    #[error("content ends after {got} of {want} bytes")]
    TooShort { want: u64, got: u64 },
    #[error(
        "unpacked content does not match the image's configuration: expected {want}, got {got}"
    )]
    DiffId { want: Digest, got: Digest },
    #[error("{0} compression is not supported; use gzip or zstd")]
    Compression(&'static str),
    #[error("cannot decompress: {0}")]
    Decompress(#[source] Arc<io::Error>),
    #[error("{compression} data is damaged: {source}")]
    Decode { compression: Compression, source: Arc<io::Error> },
    #[error("possible decompression bomb: {packed} bytes expand to more than {total} bytes")]
    DecompressionBomb { packed: u64, total: u64 },
    #[error(transparent)]
    Extract(#[from] ExtractError),
    #[error("cannot store the layer blob: {0}")]
    Store(#[source] Arc<io::Error>),
    #[error("the transfer was stopped")]
    Stopped,
}

impl LayerError {
    /// Returns the underlying error if local I/O caused the failure.
    pub(crate) fn local_io_error(&self) -> Option<&io::Error> {
        match self {
            Self::Extract(ExtractError::Io { source, .. }) | Self::Store(source) => Some(source),
            _ => None,
        }
    }
}
