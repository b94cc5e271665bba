//! The current problems of the agent's host, which the node reports to the managers.
//!
//! Like the log, the list belongs to the process, so that any module can report a problem where it
//! notices it. Each finding is logged once, when it appears. Depends only on `shoal-proto`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::LazyLock;

pub use shoal_proto::v1::{Finding, FindingSeverity, HostCheck};
use tokio::sync::watch;

static BY_SOURCE: LazyLock<watch::Sender<BTreeMap<String, Vec<Finding>>>> =
    LazyLock::new(watch::Sender::default);

/// Replaces the findings of `source`, a name that is unique to the caller. `None` clears them.
///
/// Each change is written to the Raft log, so the text must not contain counters or times.
pub fn set(source: &str, findings: impl IntoIterator<Item = Finding>) {
    replace(source, findings.into_iter().collect());
}

fn replace(source: &str, findings: Vec<Finding>) {
    BY_SOURCE.send_if_modified(|all| {
        let before = all.get(source).map_or(&[][..], Vec::as_slice);
        if before == findings {
            return false;
        }
        findings.iter().filter(|finding| !before.contains(finding)).for_each(log);
        if findings.is_empty() {
            tracing::info!(source, "a problem of the host is resolved");
            all.remove(source);
        } else {
            all.insert(source.to_owned(), findings);
        }
        true
    });
}

fn log(finding: &Finding) {
    let Finding { problem, fix, .. } = finding;
    match finding.severity() {
        FindingSeverity::Error => tracing::error!("{problem}; {fix}"),
        FindingSeverity::Warning => tracing::warn!("{problem}; {fix}"),
        FindingSeverity::Note | FindingSeverity::Unspecified => tracing::info!("{problem}; {fix}"),
    }
}

/// Returns the findings of all sources, the most severe first.
pub fn current() -> Vec<Finding> {
    let mut all: Vec<Finding> = BY_SOURCE.borrow().values().flatten().cloned().collect();
    sort(&mut all);
    all
}

/// Puts the most severe findings first, and removes duplicates.
pub fn sort(findings: &mut Vec<Finding>) {
    findings.sort_by_cached_key(|one| (Reverse(one.severity), one.check, one.problem.clone()));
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
    fn source_replaces_only_its_own_findings() {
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
        assert_eq!(current(), [note]);
    }
}
