//! Interprets and sanitizes the OOM kills that nodes report.

use std::collections::BTreeMap;
use std::time::SystemTime;

use shoal_proto::api::time::timestamp;
use shoal_proto::v1::OomKills;

use crate::store::Task;
use crate::store::text::{MAX_NAME_LEN, truncate};

/// Returns a task's kills. A node of protocol 11 reports only that an exited task had any.
pub(crate) fn of_task(task: &Task) -> Option<OomKills> {
    let status = &task.status;
    if status.oom_kills.is_some() || !status.oom_killed {
        return status.oom_kills;
    }

    let limit = task.spec.container().limits.as_ref().map_or(0, |limits| limits.memory_bytes);
    let limit = u64::try_from(limit).unwrap_or(0);
    Some(OomKills {
        count: 1,
        last_at: status.since.or(Some(task.meta.created_at)),
        memory_limit_bytes: limit,
        reached_limit: limit > 0,
        caused_exit: true,
    })
}

/// Limits the time of a task's kills to `now`, so that a node's clock cannot hide an alert or extend
/// it. A repeated report from a fast clock keeps the stored time.
pub(crate) fn sanitize_task(task: &Task, reported: OomKills, now: SystemTime) -> OomKills {
    let last_at = match task.status.oom_kills {
        Some(known) if known.count == reported.count && reported.last_time() > now => known.last_at,
        _ => Some(timestamp(reported.last_time().min(now))),
    };
    OomKills { last_at, ..reported }
}

/// Bounds a node's report about its standalone containers.
pub(crate) fn sanitize_containers(
    reported: &BTreeMap<String, OomKills>,
) -> BTreeMap<String, OomKills> {
    let sanitize = |(name, kills): (&String, &OomKills)| {
        let last_at = Some(timestamp(kills.last_time()));
        (truncate(name, MAX_NAME_LEN), OomKills { last_at, ..*kills })
    };
    reported.iter().take(OomKills::MAX_REPORTED_CONTAINERS).map(sanitize).collect()
}
