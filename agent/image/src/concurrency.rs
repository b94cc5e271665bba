//! Concurrency primitives: blocking work, cancellation and deduplication of concurrent calls.
//!
//! Depends on no other module of this crate.

pub(crate) mod blocking;
pub(crate) mod cancel;
pub(crate) mod singleflight;
