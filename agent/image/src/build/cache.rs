//! Reuse of step results across builds: registry caches and deduplication of in-flight steps.
//!
//! The local build cache itself is part of the store.

pub(super) mod preview;
pub(super) mod remote;
pub(super) mod step_dedup;
