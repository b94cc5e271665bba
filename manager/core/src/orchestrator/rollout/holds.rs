//! Tells clients and the supervisor whether a rollout is held, and whether it needs an approval.

use std::time::SystemTime;

use shoal_proto::v1::{RemedyKind, RolloutState, RolloutStatus, UpdateHoldKind};

use super::{RolloutOutcome, RolloutTarget};
use crate::orchestrator::canary;
use crate::store::Store;

/// Sets `held` and `approval` in the `status` of a rollout that awaits `targets`.
pub(super) fn add(
    store: &Store,
    targets: &[RolloutTarget],
    now: SystemTime,
    status: &mut RolloutStatus,
) {
    let services = || targets.iter().filter_map(|target| store.service(target.service));
    let may_be_held = services().any(|service| service.hold().is_some() || service.is_in_canary());
    if status.state() != RolloutState::InProgress || !may_be_held {
        return;
    }

    let mut stack = None;
    let mut needs_only_approval = true;
    for target in targets {
        let Some(service) = store.service(target.service) else { continue };
        if super::evaluate(store, target, now).0 == RolloutOutcome::Converged {
            continue;
        }
        let hold = canary::blocking_hold(store, service);
        status.held |= hold.is_some();
        needs_only_approval &= hold.is_some_and(|hold| hold.kind() == UpdateHoldKind::Approval);
        stack = service.stack.and_then(|id| store.stack(id));
    }

    let stack = stack.filter(|_| needs_only_approval);
    status.approval = stack.map(|stack| RemedyKind::ApproveCanary.of(&stack.spec.name));
}
