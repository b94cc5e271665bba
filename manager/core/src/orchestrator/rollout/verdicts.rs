//! Reports the holds and traffic verdicts of updates, and names the command that undoes a release.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{
    Remedy, RemedyKind, ServiceVerdict, StackRollout, StackRolloutState, TrafficVerdict,
    UpdateState,
};
use shoal_proto::{Advice, advice};

use super::RolloutTarget;
use crate::rules::deployed_revisions;
use crate::store::{RevisionKind, Service, Store};

/// How long a release is a likely cause of failing requests.
const RECENT_RELEASE_PERIOD: Duration = Duration::from_secs(1800);

/// Returns the verdict on the awaited version, unless its update had ended before the change.
pub(super) fn of_target(store: &Store, awaited: &RolloutTarget) -> Option<TrafficVerdict> {
    let update = &store.service(awaited.service)?.update;
    let is_current = update.ended_at.is_none_or(|at| system_time(&at) >= awaited.since);
    update.traffic.filter(|verdict| is_current && verdict.spec_version == awaited.spec_version)
}

/// Returns the verdicts that fail the rollout of `targets`, followed by those that are warnings.
pub(crate) fn of_targets(
    store: &Store,
    targets: impl Iterator<Item = RolloutTarget>,
) -> Vec<ServiceVerdict> {
    let judged = targets.filter_map(|target| Some((of_target(store, &target)?, target.name)));
    let mut judged: Vec<_> =
        judged.filter(|(verdict, _)| verdict.is_failure() || verdict.is_warning()).collect();
    judged.sort_by_key(|(verdict, _)| !verdict.is_failure());

    let named = |(verdict, service)| ServiceVerdict::new(service, verdict);
    judged.into_iter().map(named).collect()
}

/// Tells the user how to end an update that a verdict has paused. Returns `None` if the leader is
/// about to roll the stack back.
pub(super) fn next_step(store: &Store, service: &Service) -> Option<String> {
    let is_undone = deploy_of(store, service).is_some_and(|(_, rollout)| {
        rollout.is_active() && rollout.options.is_some_and(|options| options.rollback_on_failure)
    });
    (!is_undone).then(|| {
        format!(
            "run \"{}\" to roll back, or \"ctl service update {}\" to try again",
            rollback(store, service),
            service.spec.name
        )
    })
}

/// Returns the action that undoes the service's latest update: the rollback of its stack if a deploy
/// has made the update, and otherwise that of the service.
pub(crate) fn rollback(store: &Store, service: &Service) -> Remedy {
    let deployed = deploy_of(store, service).map(|(stack, _)| stack);
    match deployed.or_else(|| earlier_deploy_of(store, service)) {
        Some(stack) => RemedyKind::RollBackStack.of(stack),
        None => RemedyKind::RollBackService.of(&service.spec.name),
    }
}

/// Names the revision that the service has been given recently, and the command that undoes it.
pub(crate) fn recent_release(store: &Store, service: &Service, now: SystemTime) -> Option<Advice> {
    if !is_recent_release(service, now) {
        return None;
    }

    let revision = match deploy_of(store, service) {
        Some((stack, rollout)) => format!("Revision {} of stack {stack}", rollout.revision),
        None => {
            let latest = store.revisions(service.id).next_back()?;
            format!("Revision {} of the service", latest.id.number)
        }
    };
    Some(advice!(
        "{revision} is new. If it is the cause, run `{rollback}`.",
        rollback = rollback(store, service)
    ))
}

/// Describes the held updates, and the recent updates that have continued without a verdict.
#[must_use]
pub fn status_notes(store: &Store, now: SystemTime) -> Vec<Advice> {
    let mut notes = Vec::new();
    for service in store.services().filter(|service| !service.removing && !service.is_stopped()) {
        let name = &service.spec.name;
        let warning = service.update.traffic.filter(TrafficVerdict::is_warning);
        if let Some(hold) = service.update.describe_hold() {
            notes.push(format!("service {name}: {hold}").into());
        } else if let Some(warning) = warning.filter(|_| is_recent_release(service, now)) {
            notes.push(advice!(
                "service {name}: {warning}; to undo the update, run \"{rollback}\"",
                rollback = rollback(store, service)
            ));
        }
    }
    notes
}

/// Returns whether the service is being updated, or was updated recently. A rollback does not count.
fn is_recent_release(service: &Service, now: SystemTime) -> bool {
    let update = &service.update;
    match update.state() {
        UpdateState::Updating => true,
        // A new service that misses its deadline is paused without an update.
        UpdateState::Paused | UpdateState::Completed if update.started_at.is_some() => update
            .ended_at
            .is_some_and(|at| abs_diff(now, system_time(&at)) < RECENT_RELEASE_PERIOD),
        _ => false,
    }
}

/// Returns the name of the service's stack and its latest rollout, if that is a deploy which has
/// started the service's update and can still be undone.
fn deploy_of<'a>(store: &'a Store, service: &Service) -> Option<(&'a str, &'a StackRollout)> {
    use StackRolloutState::{RolledBack, RollingBack};
    let stack = store.stack(service.stack?)?;
    let rollout = stack.rollout.as_ref()?;

    let can_be_undone = rollout.previous_revision != 0
        && rollout.restored_revision == 0
        && !matches!(rollout.state(), RollingBack | RolledBack);
    let has_deployed_spec = rollout.services.iter().any(|awaited| {
        awaited.name == service.spec.name && awaited.spec_version == service.spec_version
    });
    let has_started_update =
        system_time(&service.update.started_at?) >= system_time(&rollout.started_at?);
    (can_be_undone && has_deployed_spec && has_started_update)
        .then_some((stack.spec.name.as_str(), rollout))
}

/// Returns the name of the service's stack if a rollback of the stack would undo the service's latest
/// revision. That remains so after a deploy that only repeats an incomplete deploy.
fn earlier_deploy_of<'a>(store: &'a Store, service: &Service) -> Option<&'a str> {
    use RevisionKind::{Deployed, EditedIncomplete, Incomplete};
    let stack = store.stack(service.stack?)?;
    let revision = store.revisions(service.id).next_back()?;
    let deployed_in = deployed_revisions::stack_revision(store, service, revision)?;

    let mut newest_first = store.stack_revisions(stack.id).rev();
    let latest = newest_first.next()?;
    let target = newest_first.find(|old| !matches!(old.kind, Incomplete | EditedIncomplete))?;
    (latest.kind == Deployed && target.id.number < deployed_in).then_some(stack.spec.name.as_str())
}
