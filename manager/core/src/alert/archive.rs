//! Lists and expires resolved alerts and the runs of jobs.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::Timestamp;
use shoal_proto::api::time::system_time;
use shoal_proto::v1::{self, ArchiveFilter, ListAlertsResponse, ListJobRunsResponse};

use super::MAX_CHANGES;
use crate::clock_random::Context;
use crate::store::{Alert, Changes, Meta, Object, PastAlert, Store};

/// How long an alert is kept after its end. The charts of usage mark alerts, and reach as far back.
const ALERT_RETENTION: Duration = Duration::from_secs(30 * 86_400);
/// How long a run is kept after its end.
const RUN_RETENTION: Duration = Duration::from_secs(7 * 86_400);
/// Maximum number of resolved alerts.
const MAX_ALERTS: usize = 5000;
/// Maximum number of finished runs. A job that runs every minute has 10,080 in a week.
pub(super) const MAX_RUNS: usize = 20_000;
/// Maximum number of entries in a response.
const MAX_LISTED: u32 = 1000;

/// The properties that alerts and runs share.
struct Entry<'a> {
    stack: &'a str,
    name: &'a str,
    subject_id: &'a str,
    started_at: Option<SystemTime>,
    ended_at: Option<SystemTime>,
    is_failure: bool,
}

fn time(stamp: Option<Timestamp>) -> Option<SystemTime> {
    stamp.as_ref().map(system_time)
}

fn alert_entry(alert: &v1::Alert) -> Entry<'_> {
    let subject = alert.subject.as_ref();
    Entry {
        stack: subject.map_or("", |subject| &subject.stack),
        name: subject.map_or("", |subject| &subject.name),
        subject_id: subject.map_or("", |subject| &subject.id),
        started_at: time(alert.meta.as_ref().and_then(|meta| meta.created_at)),
        ended_at: time(alert.resolved_at),
        is_failure: true,
    }
}

fn run_entry(run: &v1::JobRun) -> Entry<'_> {
    Entry {
        stack: &run.stack,
        name: &run.service_name,
        subject_id: &run.service_id,
        started_at: time(run.started_at),
        ended_at: time(run.ended_at),
        is_failure: !run.error.is_empty(),
    }
}

/// Records that `alert` has been resolved.
pub(super) fn add(alert: &Alert, context: &Context<'_>, changes: &mut Changes) {
    let resolved = v1::Alert { resolved_at: Some(context.stamp()), ..alert.view() };
    changes.create(context, PastAlert { id: alert.id, meta: Meta::default(), alert: resolved });
}

/// Returns the active and resolved alerts that match `filter`, and whose stack is visible.
#[must_use]
pub fn alerts(
    store: &Store,
    filter: &ArchiveFilter,
    is_visible: &dyn Fn(&str) -> bool,
) -> ListAlertsResponse {
    let active: Vec<v1::Alert> = store.alerts().map(|alert| alert.view()).collect();
    let all = active.iter().chain(store.past_alerts().map(|past| &past.alert));
    let all = all.filter(|alert| is_visible(alert_entry(alert).stack));
    let (alerts, omitted) = select(all.collect(), alert_entry, filter);
    ListAlertsResponse { alerts, omitted }
}

/// Returns the runs that match `filter`, and whose stack is visible. With `failed`, returns only
/// those that have an error.
#[must_use]
pub fn job_runs(
    store: &Store,
    filter: &ArchiveFilter,
    failed: bool,
    is_visible: &dyn Fn(&str) -> bool,
) -> ListJobRunsResponse {
    let all =
        store.job_runs().map(|record| &record.run).filter(|run| !failed || !run.error.is_empty());
    let all = all.filter(|run| is_visible(&run.stack));
    let (runs, omitted) = select(all.collect(), run_entry, filter);
    ListJobRunsResponse { runs, omitted }
}

/// Returns the newest matching items, and the number of further matches.
fn select<T: Clone>(
    mut items: Vec<&T>,
    entry: fn(&T) -> Entry<'_>,
    filter: &ArchiveFilter,
) -> (Vec<T>, u64) {
    items.retain(|item| {
        let entry = entry(item);
        let has_stack = filter.stack.is_empty() || filter.stack == entry.stack;
        let has_name =
            filter.name.is_empty() || filter.name == entry.name || filter.name == entry.subject_id;
        let ends_after_since = entry.ended_at.is_none() || entry.ended_at >= time(filter.since);
        let starts_before_until = filter.until.is_none() || entry.started_at <= time(filter.until);
        has_stack && has_name && ends_after_since && starts_before_until
    });

    // Unfinished entries come first, and then the newest.
    items.sort_by_cached_key(|item| {
        let entry = entry(item);
        (entry.ended_at.is_some(), Reverse(entry.started_at))
    });

    let limit = if filter.limit == 0 { MAX_LISTED } else { filter.limit.min(MAX_LISTED) } as usize;
    let omitted = items.len().saturating_sub(limit) as u64;
    (items.into_iter().take(limit).cloned().collect(), omitted)
}

/// Deletes a batch of the entries that are too old or too many. A job keeps its latest run.
pub fn prune(store: &Store, now: SystemTime, changes: &mut Changes) {
    let alerts = store
        .past_alerts()
        .map(|past| (alert_entry(&past.alert), Object::PastAlert(Arc::clone(past))));
    evict(alerts.collect(), MAX_ALERTS, ALERT_RETENTION, now, changes);

    let runs = store.job_runs().filter(|record| {
        store.service(record.id.service).is_none_or(|job| {
            record.run.ended_at.is_some() && job.job.iteration != record.id.number
        })
    });
    let runs = runs.map(|record| (run_entry(&record.run), Object::JobRun(Arc::clone(record))));
    evict(runs.collect(), MAX_RUNS, RUN_RETENTION, now, changes);
}

/// Deletes the expired entries and those beyond `max`. Stacks get equal shares of `max`, and so do
/// the subjects within a stack. A subject loses its successes first, and then its oldest entries.
fn evict(
    entries: Vec<(Entry<'_>, Object)>,
    max: usize,
    retention: Duration,
    now: SystemTime,
    changes: &mut Changes,
) {
    let is_current = |entry: &Entry<'_>| {
        entry.ended_at.or(entry.started_at).is_some_and(|at| now < at + retention)
    };
    let (mut kept, mut deleted): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|(entry, _)| is_current(entry));
    if kept.len() > max {
        kept.sort_by_key(|(entry, _)| Reverse((entry.is_failure, entry.ended_at)));
        let kept = round_robin(kept, |(entry, _)| (entry.stack, entry.name));
        deleted.extend(round_robin(kept, |(entry, _)| entry.stack).split_off(max));
    }
    deleted.iter().take(MAX_CHANGES).for_each(|(_, object)| changes.delete(object));
}

/// Returns the first item of each group, then the second of each, and so on.
fn round_robin<T, K: Ord>(items: Vec<T>, group: impl Fn(&T) -> K) -> Vec<T> {
    let mut counts = BTreeMap::new();
    let mut rank =
        |item: &T| *counts.entry(group(item)).and_modify(|count| *count += 1).or_insert(0_usize);
    let mut ranked: Vec<_> = items.into_iter().map(|item| (rank(&item), item)).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, item)| item).collect()
}
