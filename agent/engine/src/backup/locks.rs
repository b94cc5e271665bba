//! Coordinates this node's uses of a repository, and removes the restic locks of dead processes.
//!
//! `restic unlock` looks for a lock's process only if the lock has restic's own host name, and
//! otherwise waits 30 minutes. In a container, restic can see neither the host's processes nor an
//! earlier container's, so the agent makes that check.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};

use serde::Deserialize;
use shoal_spawn::sync::Mutex;
use tokio::sync::RwLock;

use super::BackupError;
use super::restic::{Files, Output, Restic};
use crate::helper;
use crate::host;

/// The command that prints the IDs of all locks.
const LIST: &[&str] = &["list", "locks", "--no-lock", "--quiet"];
/// Maximum number of locks to inspect. Each costs one run of restic.
const MAX_INSPECTED: usize = 16;

#[derive(Deserialize)]
struct Lock {
    hostname: String,
    pid: u32,
}

/// The locks that this node's users of one repository share.
#[derive(Default)]
pub(super) struct LocalLocks {
    /// Keeps deletions away from restores and checks, which take no restic lock.
    pub(super) data: RwLock<()>,
    /// Held by the command that writes to the repository. Taken after `data`.
    pub(super) writer: Mutex<()>,
}

impl LocalLocks {
    pub(super) fn of(location: &str) -> Arc<Self> {
        static ALL: shoal_lock::Mutex<BTreeMap<String, Weak<LocalLocks>>> =
            shoal_lock::Mutex::new(BTreeMap::new());
        let mut all = ALL.lock();
        all.retain(|_, locks| locks.strong_count() > 0);
        let locks = all.get(location).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(location.to_owned(), Arc::downgrade(&locks));
        locks
    }
}

/// Runs a command that takes a restic lock. If another lock is in its way, removes the stale locks
/// and tries again.
pub(super) async fn run_locking(
    restic: &Restic<'_>,
    args: &[&str],
    files: Files<'_>,
) -> Result<Output, BackupError> {
    let _writer = restic.local.writer.lock().await;
    match restic.output(args, files).await {
        Err(BackupError::Locked(_)) => remove_stale(restic).await?,
        done => return done,
    }
    restic.output(args, files).await
}

/// Removes all locks if their processes are dead, and otherwise those that have expired.
async fn remove_stale(restic: &Restic<'_>) -> Result<(), BackupError> {
    let listed = restic.run(LIST).await?;
    if listed.trim().is_empty() {
        return Ok(());
    }
    // Another client may have taken a lock during the inspection.
    let remove_all = are_dead(restic, &listed).await? && restic.run(LIST).await? == listed;
    let args: &[&str] = if remove_all { &["unlock", "--remove-all"] } else { &["unlock"] };
    restic.run(args).await.map(drop)
}

async fn are_dead(restic: &Restic<'_>, listed: &str) -> Result<bool, BackupError> {
    if listed.lines().count() > MAX_INSPECTED {
        return Ok(false);
    }
    let is_dead = |lock: Lock| match lock.hostname == host::name() {
        true => !Path::new("/proc").join(lock.pid.to_string()).exists(),
        // The caller is this node's only writer, so the lock is from an earlier command.
        false => lock.hostname == helper::hostname(restic.node),
    };
    for id in listed.lines() {
        let args = ["cat", "--no-lock", "--quiet", "--", "lock", id];
        let shown = restic.output(&args, None).await?;
        if !serde_json::from_str(&shown.stdout).is_ok_and(is_dead) {
            return Ok(false);
        }
    }
    Ok(true)
}
