//! Peer-to-peer image distribution. Other nodes are tried before mirrors and registries.
//!
//! Peers are untrusted. Their data is verified like a registry's, and a peer that stalls or sends
//! bad data causes only a bounded delay before the next source is tried.

mod blob_search;
pub(crate) mod upload;

pub(crate) use blob_search::PeerFetch;

/// Maximum number of bytes in one peer request or response.
pub(crate) const MAX_PART_BYTES: u64 = 1 << 20;
