//! Continuous backups of PostgreSQL (docs/internals/continuous-backups.md).
//!
//! The leader decides whose log is saved and when a base is taken. The nodes report what they have
//! saved, and [`verdict`] derives from that what every client and alert shows.

mod assignment;
mod control_loop;
mod report;
#[cfg(test)]
mod tests;
mod verdict;

pub(crate) use assignment::assignments;
pub(super) use assignment::base_mark;
pub(super) use control_loop::reconcile;
pub use report::record_report;
pub(crate) use verdict::verdict;
pub use verdict::{status_notes, windows};

use shoal_proto::v1::BackupPolicy;

use crate::backup_policy::{self, PolicyError};
use crate::store::{Stack, Store, Volume};

/// Why no node saves the log of a volume that asks for a continuous backup.
#[derive(Debug, thiserror::Error)]
enum Inactive {
    #[error(transparent)]
    Policy(#[from] PolicyError),
    #[error("the backups of a restored cluster are paused until \"ctl cluster resume\"")]
    Paused,
    #[error("the volume is on shared storage, or no service writes to it")]
    SharedStorage,
}

/// Returns the stack that asks for a continuous backup of the volume, if any.
fn declaring_stack<'a>(store: &'a Store, volume: &Volume) -> Option<&'a Stack> {
    let (stack, policy) = backup_policy::declared_for(store, volume)?;
    policy.is_continuous().then_some(stack)
}

/// Returns the policy with which the log of a volume that has a [`declaring_stack`] is saved.
fn active_policy(store: &Store, volume: &Volume) -> Result<BackupPolicy, Inactive> {
    let policy = backup_policy::effective(store, volume, None)?;
    if store.is_paused() {
        return Err(Inactive::Paused);
    }
    if volume.storage.shared || volume.storage.backup_only {
        return Err(Inactive::SharedStorage);
    }
    Ok(policy)
}

/// Returns the location of a policy's repository, which stays the same when the key is replaced.
fn stable_location(policy: &BackupPolicy) -> String {
    let location = policy.repository.as_ref().map_or("", |repository| &repository.location);
    shoal_proto::volume::recovery_key::without_key_directory(location)
}
