//! The current problems of the agent's host, which the node reports to the managers.
//!
//! Like the log, the list belongs to the process, so that any module can report a problem where it
//! notices it. Each finding is logged once, when it appears. [`program`] finds the host's programs.
//! Depends only on `shoal-proto`.

pub mod program;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

pub use shoal_proto::v1::{Finding, FindingSeverity, HostCheck};
use shoal_spawn::sync::Modify as _;
use tokio::sync::watch;

/// How long the finding about a single event is kept.
const EVENT_LIFETIME: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct Findings {
    standing: BTreeMap<String, Vec<Finding>>,
    /// The first event of each source, with the time of its latest event.
    events: BTreeMap<&'static str, (Finding, Instant)>,
}

static BY_SOURCE: LazyLock<watch::Sender<Findings>> = LazyLock::new(watch::Sender::default);

/// Replaces the findings of `source`, a name that is unique to the caller. `None` clears them.
///
/// Each change is written to the Raft log, so the text must not contain counters or times.
pub fn set(source: &str, findings: impl IntoIterator<Item = Finding>) {
    replace(source, findings.into_iter().collect());
}

fn replace(source: &str, findings: Vec<Finding>) {
    let mut before = Vec::new();
    BY_SOURCE.modify_if(|all| {
        before = all.standing.remove(source).unwrap_or_default();
        if !findings.is_empty() {
            all.standing.insert(source.to_owned(), findings.clone());
        }
        before != findings
    });
    // Logging can record an event, so it must not happen under the lock.
    findings.iter().filter(|finding| !before.contains(finding)).for_each(log);
    if findings.is_empty() && !before.is_empty() {
        tracing::info!(source, "a problem of the host is resolved");
    }
}

/// Keeps a finding about an event that the caller has logged, until `source` has been quiet for an
/// hour.
pub fn record_event(source: &'static str, finding: Finding) {
    BY_SOURCE.modify_if(|all| {
        let is_new = !all.events.contains_key(source);
        let now = Instant::now();
        all.events.entry(source).or_insert((finding, now)).1 = now;
        is_new
    });
}

/// Removes the findings about events that are more than an hour old.
pub fn expire_events(now: Instant) {
    BY_SOURCE.modify_if(|all| {
        let before = all.events.len();
        all.events.retain(|_, (_, time)| now.duration_since(*time) < EVENT_LIFETIME);
        all.events.len() != before
    });
}

fn log(finding: &Finding) {
    let Finding { problem, fix, .. } = finding;
    match finding.severity() {
        FindingSeverity::Error | FindingSeverity::Warning => tracing::warn!("{problem}; {fix}"),
        FindingSeverity::Note | FindingSeverity::Unspecified => tracing::info!("{problem}; {fix}"),
    }
}

/// Returns the findings of all sources, the most severe first.
pub fn current() -> Vec<Finding> {
    let known = BY_SOURCE.borrow();
    let events = known.events.values().map(|(finding, _)| finding);
    let mut all: Vec<Finding> = known.standing.values().flatten().chain(events).cloned().collect();
    sort(&mut all);
    all
}

/// Puts the most severe findings first, and removes duplicates.
pub fn sort(findings: &mut Vec<Finding>) {
    findings.sort_by_cached_key(|finding| {
        (Reverse(finding.severity), finding.check, finding.problem.clone())
    });
    findings.dedup();
}

/// Calls `report` with the current findings, and again after each change. Never returns.
pub async fn follow(report: impl Fn(Vec<Finding>)) {
    let mut changes = BY_SOURCE.subscribe();
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        report(current());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn findings_last_until_their_source_clears_them_or_they_expire() {
        let note = HostCheck::Kernel.note("old", "upgrade");
        let error = HostCheck::Disk.error("full", "free space");
        set("a", [note.clone()]);
        set("b", [error.clone(), note.clone()]);
        assert_eq!(current(), [error, note.clone()]);

        let changes = BY_SOURCE.subscribe();
        set("a", [note.clone()]);
        set("c", None);
        assert!(!changes.has_changed().unwrap());

        set("b", None);
        record_event("d", HostCheck::Agent.note("first", ""));
        record_event("d", HostCheck::Agent.note("second", ""));
        expire_events(Instant::now());
        assert_eq!(current(), [note.clone(), HostCheck::Agent.note("first", "")]);
        expire_events(Instant::now() + EVENT_LIFETIME);
        assert_eq!(current(), [note]);
    }
}
