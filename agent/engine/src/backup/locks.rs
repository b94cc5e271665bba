//! Removes the repository locks of dead processes.
//!
//! `restic unlock` looks for a lock's process only if the lock has restic's own host name, and
//! otherwise waits 30 minutes. In a container, restic can see neither the host's processes nor an
//! earlier container's, so the agent makes that check.

use std::path::Path;

use serde::Deserialize;

use super::BackupError;
use super::restic::Restic;
use crate::helper;
use crate::host;

/// The command that prints the IDs of all locks.
pub(super) const LIST: &[&str] = &["list", "locks", "--no-lock", "--quiet"];
/// Maximum number of locks to inspect. Each costs one run of restic.
const MAX_INSPECTED: usize = 16;

#[derive(Deserialize)]
struct Lock {
    hostname: String,
    pid: u32,
}

/// Removes all locks if their processes are dead, and otherwise those that have expired. `listed`
/// is the output of [`LIST`].
pub(super) async fn remove_stale(restic: &Restic<'_>, listed: &str) -> Result<(), BackupError> {
    if listed.trim().is_empty() {
        return Ok(());
    }
    // Another client may have taken a lock during the inspection.
    let remove_all = are_dead(restic, listed).await? && restic.run(LIST).await? == listed;
    let args: &[&str] = if remove_all { &["unlock", "--remove-all"] } else { &["unlock"] };
    restic.run(args).await.map(drop)
}

async fn are_dead(restic: &Restic<'_>, listed: &str) -> Result<bool, BackupError> {
    if listed.lines().count() > MAX_INSPECTED {
        return Ok(false);
    }
    let is_dead = |lock: Lock| match lock.hostname == host::name() {
        true => !Path::new("/proc").join(lock.pid.to_string()).exists(),
        // A volume has one operation at a time, so this lock is from an earlier operation.
        false => lock.hostname == helper::hostname(restic.node),
    };
    for id in listed.lines() {
        let args = ["cat", "--no-lock", "--quiet", "--", "lock", id];
        let shown = restic.output(&args, None, None).await?;
        if !serde_json::from_str(&shown.stdout).is_ok_and(is_dead) {
            return Ok(false);
        }
    }
    Ok(true)
}
