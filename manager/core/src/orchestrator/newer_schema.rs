//! Finds the migration that makes a rollback after a traffic verdict unsafe.
//!
//! A release that fails its requests has usually completed its migration, and a rollback does not
//! undo that. The earlier code is known to work with the new schema only if it has served requests
//! beside the new tasks, which start after the migration.

use shoal_proto::v1::{TaskState, TrafficVerdict};

use super::one_shots;
use crate::rules::revision;
use crate::store::{Service, Store};

/// Number of requests that the old version must serve after a migration.
const MIN_SERVED_REQUESTS: u64 = 5;

/// Describes what a rollback of `service` risks, starting with a verb. Returns `None` unless a
/// verdict has failed the service after a migration that its old version has not been tested with.
pub(crate) fn describe(store: &Store, service: &Service) -> Option<String> {
    if has_old_version_worked(&service.failed_verdict()?) {
        return None;
    }

    let migration = migration_since_old_version(store, service)?;
    Some(format!(
        "returns service {} to code that has not served requests normally since {migration} \
         completed, and may not work with the newer schema",
        service.spec.name
    ))
}

/// Returns the name of a one-shot service or `pre_start` step of the stack that has run to completion
/// since the version that a rollback restores was replaced.
fn migration_since_old_version<'a>(store: &'a Store, service: &Service) -> Option<&'a str> {
    let stack = store.stack(service.stack?)?;
    let old_version = revision::rollback_target(store, service)?.spec_version;
    let newest_first = store.revisions(service.id).rev();
    let successor = newest_first.take_while(|later| later.spec_version != old_version).last()?;

    let has_completed = |one_shot: &Service| {
        store.service_tasks(one_shot.id).any(|task| {
            task.state() == TaskState::Complete
                && task.meta.created_version >= successor.meta.created_version
        })
    };
    one_shots(&stack.spec)
        .find(|name| store.service_by_name(name).is_some_and(|one_shot| has_completed(one_shot)))
}

/// Returns whether the old version has served enough requests beside the new version, at its usual
/// error rate: twice its earlier rate plus a percentage point, and one more failure by chance.
fn has_old_version_worked(verdict: &TrafficVerdict) -> bool {
    let all = verdict.old.unwrap_or_default();
    let recent = verdict.old_beside_new.unwrap_or_default();
    let earlier_requests = all.requests.saturating_sub(recent.requests).max(1);
    let earlier_rate = all.failed.saturating_sub(recent.failed) as f64 / earlier_requests as f64;

    let served = recent.requests.saturating_sub(recent.failed);
    let tolerated = 1.0 + recent.requests as f64 * (2.0 * earlier_rate + 0.01);
    served >= MIN_SERVED_REQUESTS && recent.failed as f64 <= tolerated
}

#[cfg(test)]
mod tests {
    use shoal_proto::v1::AnswerTotals;

    use super::*;

    #[test]
    fn old_version_must_serve_five_requests_at_its_usual_error_rate() {
        // Each pair is (requests, failed): before the first new task, and since.
        for (earlier, recent, has_worked) in [
            ((600, 0), (0, 0), false),
            ((600, 0), (4, 0), false),
            ((600, 0), (5, 0), true),
            ((0, 0), (5, 0), true),
            ((600, 0), (40, 1), true),
            ((600, 0), (40, 8), false),
            ((600, 60), (40, 8), true),
            ((600, 60), (40, 20), false),
            ((600, 600), (40, 40), false),
        ] {
            let totals = |(requests, failed)| Some(AnswerTotals { requests, failed });
            let verdict = TrafficVerdict {
                old: totals((earlier.0 + recent.0, earlier.1 + recent.1)),
                old_beside_new: totals(recent),
                ..TrafficVerdict::default()
            };
            assert_eq!(has_old_version_worked(&verdict), has_worked, "{earlier:?}, {recent:?}");
        }
    }
}
