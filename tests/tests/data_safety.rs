//! A task never starts on empty, stale or another slot's data unless the operator asked for it.

pub(crate) mod backups;
pub(crate) mod moves;
