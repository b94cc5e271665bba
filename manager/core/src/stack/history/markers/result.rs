//! Determines how the rollout of a revision has ended.
//!
//! A stack records only its latest rollout. Before the next takes its place, the result moves to the
//! revision's marker.

use shoal_proto::v1::{RevisionResult, StackMarker, StackRollout, StackRolloutState};

use crate::store::{Changes, Stack};

/// Returns the result of the stack's revision `number`.
pub(super) fn of(stack: &Stack, number: u64) -> RevisionResult {
    let latest = latest(stack).into_iter().find(|(revision, _)| *revision == number);
    let kept = super::deploy(stack, number).map(StackMarker::result);
    latest.map(|(_, result)| result).or(kept).unwrap_or_default()
}

/// Copies the results of the latest rollout to the markers of the stack in `changes`. Call it before
/// adding the marker of a new revision.
pub(crate) fn keep_results(changes: &mut Changes) {
    let Some(stack) = changes.stack_mut() else { return };
    for (number, result) in latest(stack) {
        let mut deploys = stack.markers.iter_mut().filter(|marker| !marker.manual);
        let Some(marker) = deploys.rfind(|marker| marker.revision == number) else { continue };
        // If the rollout continues, its record takes precedence over the marker.
        marker.set_result(match result {
            RevisionResult::InProgress => RevisionResult::Replaced,
            RevisionResult::RollingBack => RevisionResult::Failed,
            ended => ended,
        });
    }
}

/// Returns the revisions of the latest rollout with their results: the requested revision, and that
/// of its automatic rollback.
fn latest(stack: &Stack) -> Vec<(u64, RevisionResult)> {
    let Some(rollout) = &stack.rollout else { return Vec::new() };
    let next =
        stack.markers.iter().find(|marker| !marker.manual && marker.revision > rollout.revision);
    let rollback = next.map(|marker| marker.revision).zip(of_rollback(rollout));
    [(rollout.revision, of_request(rollout))].into_iter().chain(rollback).collect()
}

fn of_request(rollout: &StackRollout) -> RevisionResult {
    match rollout.state() {
        StackRolloutState::Unspecified => RevisionResult::Unspecified,
        StackRolloutState::InProgress => RevisionResult::InProgress,
        StackRolloutState::Succeeded => RevisionResult::Succeeded,
        StackRolloutState::Failed if !rollout.cancellation.is_empty() => RevisionResult::Canceled,
        StackRolloutState::Failed | StackRolloutState::RollbackFailed => RevisionResult::Failed,
        StackRolloutState::RollingBack => RevisionResult::RollingBack,
        StackRolloutState::RolledBack => RevisionResult::RolledBack,
    }
}

fn of_rollback(rollout: &StackRollout) -> Option<RevisionResult> {
    match rollout.state() {
        StackRolloutState::RollingBack => Some(RevisionResult::InProgress),
        StackRolloutState::RolledBack => Some(RevisionResult::Succeeded),
        StackRolloutState::RollbackFailed => Some(RevisionResult::Failed),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, stack};

    #[test]
    fn result_follows_the_rollout_and_outlasts_it() {
        use RevisionResult::{
            Failed, InProgress, Replaced, RolledBack, RollingBack, Succeeded, Unspecified,
        };
        use StackRolloutState as State;
        // The results of revisions 1 and 2 during the rollout of revision 1, and after it.
        for (state, during, after) in [
            (State::InProgress, [InProgress, Unspecified], [Replaced, Unspecified]),
            (State::Succeeded, [Succeeded, Unspecified], [Succeeded, Unspecified]),
            (State::Failed, [Failed, Unspecified], [Failed, Unspecified]),
            (State::RollingBack, [RollingBack, InProgress], [Failed, Replaced]),
            (State::RolledBack, [RolledBack, Succeeded], [RolledBack, Succeeded]),
            (State::RollbackFailed, [Failed, Failed], [Failed, Failed]),
        ] {
            let rollout = StackRollout { revision: 1, state: state.into(), ..Default::default() };
            let markers = [1, 2].map(|revision| StackMarker { revision, ..Default::default() });
            let shop =
                Stack { rollout: Some(rollout), markers: markers.into(), ..stack(1, "shop") };
            assert_eq!([1, 2].map(|number| of(&shop, number)), during, "{state:?}");

            let mut changes = Changes::default();
            Cluster::default().with(|_, context| changes.create(context, shop));
            keep_results(&mut changes);
            let shop = changes.stack_mut().unwrap();
            shop.rollout = None;
            assert_eq!([1, 2].map(|number| of(shop, number)), after, "{state:?}");
        }
    }
}
