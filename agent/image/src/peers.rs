//! Other nodes as a source of images: they are asked before mirrors and registries.
//!
//! Nothing that they say or send is believed. What comes from them is checked as what a registry sends, and one that
//! stalls or lies costs a bounded time, after which others are asked.

mod blob_search;
pub(crate) mod upload;

pub(crate) use blob_search::Search;

/// Bytes that a node asks another for at once, and the most that one gives.
pub(crate) const PART: u64 = 1 << 20;
