//! Judges the new version of a service by what it answers to the HTTP ingress
//! (docs/internals/orchestration.md#traffic-verdicts).
//!
//! [`Reports`] adds up the counts of the nodes to [`Evidence`], and a [`Judge`] derives a hold or a
//! verdict from it. Missing data never fails an update. The module reads no store, so that
//! `tests/src/traffic_model.rs` can measure its error rates.

mod comparison;
mod judge;
mod reports;

pub use judge::{Judge, is_doubtful, with_outcome};
pub use reports::{Evidence, Reports, Subject};

#[cfg(test)]
mod tests;
