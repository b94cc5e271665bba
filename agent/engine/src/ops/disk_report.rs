//! Tells the managers what fills the disk, while it is full or nearly full.
//!
//! Each new report costs a Raft write, so a report is replaced only if it has become misleading.

mod measure;

use std::time::{Duration, Instant};

use shoal_proto::v1::{DiskReport, DiskUser};
use shoal_spawn::sync::Modify as _;

use crate::node::Node;
use crate::standalone::StandaloneContainers;

/// Shortest pause between two measurements, even if the pressure changes.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const FULL_INTERVAL: Duration = Duration::from_secs(5);
const NEARLY_FULL_INTERVAL: Duration = Duration::from_secs(60);
/// Length of the pause after a slow measurement, relative to its duration.
const PAUSE_FACTOR: u32 = 10;
/// A size is reported again once it has changed by itself divided by this number.
const CHANGE_DIVISOR: u64 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pressure {
    None,
    NearlyFull,
    Full,
}

fn pressure(node: &Node) -> Pressure {
    let is_full = node.unschedulable_reason.borrow().is_some();
    if is_full {
        return Pressure::Full;
    }
    if node.warnings.borrow().disk.is_empty() { Pressure::None } else { Pressure::NearlyFull }
}

/// Keeps the report in the node's warnings up to date. Never returns.
pub(super) async fn watch(standalone: &StandaloneContainers) {
    let node = standalone.node();
    loop {
        let current = pressure(node);
        if current == Pressure::None {
            publish(node, None);
            until_changed(node, current).await;
            continue;
        }

        let started = Instant::now();
        if let Some(report) = measure::report(standalone).await {
            publish(node, Some(report));
        }
        let interval = if current == Pressure::Full { FULL_INTERVAL } else { NEARLY_FULL_INTERVAL };
        let pause = interval.max(started.elapsed() * PAUSE_FACTOR);
        tokio::time::sleep(MIN_INTERVAL).await;
        let _ = tokio::time::timeout(pause, until_changed(node, current)).await;
    }
}

async fn until_changed(node: &Node, from: Pressure) {
    let mut warnings = node.warnings.subscribe();
    let mut reason = node.unschedulable_reason.subscribe();
    while pressure(node) == from {
        tokio::select! {
            _ = warnings.changed() => {}
            _ = reason.changed() => {}
        }
    }
}

fn publish(node: &Node, new: Option<DiskReport>) {
    node.warnings.modify_if(|warnings| {
        let is_outdated = match (&warnings.disk_report, &new) {
            (Some(old), Some(new)) => is_outdated(old, new),
            (old, new) => old.is_some() != new.is_some(),
        };
        if is_outdated {
            warnings.disk_report = new;
        }
        is_outdated
    });
}

/// Returns whether the reports differ in their users, or by much in a size.
fn is_outdated(old: &DiskReport, new: &DiskReport) -> bool {
    let is_close = |old: u64, new: u64| old.abs_diff(new) <= old.max(new) / CHANGE_DIVISOR;
    let is_reported = |user: &DiskUser| {
        old.users.iter().any(|known| {
            (known.kind, &known.name, &known.holders) == (user.kind, &user.name, &user.holders)
                && is_close(old.size_of(known), new.size_of(user))
                && is_close(known.reclaimable_bytes, user.reclaimable_bytes)
        })
    };
    old.lacks_inodes != new.lacks_inodes
        || old.users.len() != new.users.len()
        || !new.users.iter().all(is_reported)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_users_and_large_changes_are_reported() {
        let report = |users: &[(&str, u64)]| {
            let users = users.iter().map(|&(name, bytes)| DiskUser {
                name: name.to_owned(),
                bytes,
                ..DiskUser::default()
            });
            DiskReport { users: users.collect(), lacks_inodes: false }
        };
        let old = report(&[("a", 100), ("b", 95)]);
        let cases: [(&[(&str, u64)], bool); 5] = [
            (&[("a", 110), ("b", 90)], false),
            (&[("b", 101), ("a", 100)], false),
            (&[("a", 150), ("b", 95)], true),
            (&[("a", 100), ("c", 95)], true),
            (&[("a", 100)], true),
        ];
        for (users, expected) in cases {
            assert_eq!(is_outdated(&old, &report(users)), expected, "{users:?}");
        }
    }
}
