//! Applies the limits on the age and size of retained logs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use nix::sys::statvfs::statvfs;
use shoal_spawn::sync::Modify as _;

use super::{READERS_TIMEOUT, State, TaskLog, TaskLogs, budget, files};

/// Retained logs may use the size of the disk divided by this number.
const DISK_SHARE_DIVISOR: u64 = 10;
/// Minimum time between two evictions.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time between two evictions while logs are retained, in case the clock is adjusted.
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct Plan {
    /// Task IDs with the number of bytes to keep of their logs.
    trims: Vec<(String, u64)>,
    /// Time until the next log expires.
    next_expiry: Option<Duration>,
}

impl TaskLogs {
    /// Evicts logs whenever a log is added or expires. Never returns.
    pub(crate) async fn enforce_limits(&self) {
        let mut next_expiry: Option<Duration> = None;
        loop {
            let changed = self.changed.notified();
            match next_expiry {
                Some(delay) => _ = tokio::time::timeout(delay.min(MAX_INTERVAL), changed).await,
                None => changed.await,
            }
            let logs = self.clone();
            let evicted = shoal_spawn::blocking(move || {
                let disk =
                    statvfs(&logs.root).ok().map(|disk| disk.blocks() * disk.fragment_size());
                let disk = disk.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
                logs.evict(disk / DISK_SHARE_DIVISOR, SystemTime::now())
            });
            next_expiry = evicted.await.unwrap_or(Some(MAX_INTERVAL));
            tokio::time::sleep(MIN_INTERVAL).await;
        }
    }

    /// Deletes what exceeds a service's limits or its share of `total` bytes. Returns the time until
    /// the next log expires.
    pub(super) fn evict(&self, total: u64, now: SystemTime) -> Option<Duration> {
        let plan = plan(&self.state.lock(), total, now);
        for (task, bytes) in plan.trims {
            let dir = self.root.join(&task);
            if let Err(error) = files::trim(&dir, bytes) {
                tracing::warn!(task.id = task, %error, "cannot evict the log");
            }
            let remaining_bytes = files::size(&dir);
            let mut state = self.state.lock();
            match state.logs.get_mut(&task) {
                Some(log) if bytes > 0 => log.bytes = remaining_bytes,
                _ => _ = state.logs.remove(&task),
            }
        }

        let state = &mut *self.state.lock();
        let remaining: BTreeSet<_> = state.logs.values().map(|log| &log.service_id).collect();
        state.exits.retain(|(service, _), _| remaining.contains(service));
        self.services.modify_if(|services| {
            let before = services.len();
            services.retain(|service| remaining.contains(service));
            services.len() < before
        });
        plan.next_expiry
    }
}

/// Decides which logs to delete because they have expired, and which to trim to fit in `total`
/// bytes.
fn plan(state: &State, total: u64, now: SystemTime) -> Plan {
    let mut by_service: BTreeMap<&str, Vec<(&String, &TaskLog)>> = BTreeMap::new();
    for (task, log) in &state.logs {
        by_service.entry(&log.service_id).or_default().push((task, log));
    }

    let mut plan = Plan::default();
    let mut services = Vec::new();
    for mut logs in by_service.into_values() {
        logs.sort_by_key(|(_, log)| log.started_at);
        // The newest task has the service's current limits.
        let Some(&(_, newest)) = logs.last() else { continue };
        logs.retain(|(task, log)| {
            let Some(removed_at) = log.removed_at else { return false };
            let left = time_left(newest, removed_at, state.holds.contains_key(*task), now);
            match left.is_zero() {
                true => plan.trims.push(((*task).clone(), 0)),
                false => plan.next_expiry = Some(plan.next_expiry.unwrap_or(left).min(left)),
            }
            !left.is_zero()
        });
        let used: u64 = logs.iter().map(|(_, log)| budget::cost(log.bytes)).sum();
        services.push((used.min(newest.retention_size), logs));
    }

    let share = budget::fair_share(services.iter().map(|(demand, _)| *demand).collect(), total);
    for (demand, logs) in services {
        let records: Vec<_> = logs.iter().map(|(_, log)| *log).collect();
        for ((task, log), bytes) in logs.into_iter().zip(budget::allot(&records, demand.min(share)))
        {
            if bytes < log.bytes {
                plan.trims.push((task.clone(), bytes));
            }
        }
    }
    plan
}

/// Returns how much longer the log of a task that was removed at `removed_at` is kept. `newest` is
/// the log of the service's newest task.
fn time_left(newest: &TaskLog, removed_at: SystemTime, is_held: bool, now: SystemTime) -> Duration {
    let age = now.duration_since(removed_at).unwrap_or_default();
    let discarded_after = |at: SystemTime| at.duration_since(removed_at).unwrap_or_default();
    let kept_for = newest.discarded_at.map_or(newest.retention_time, discarded_after);
    if is_held {
        kept_for.saturating_add(READERS_TIMEOUT).saturating_sub(age)
    } else if newest.discarded_at.is_some() {
        Duration::ZERO
    } else {
        kept_for.saturating_sub(age)
    }
}
