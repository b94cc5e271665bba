//! Decides whether the present time counts toward the timeout of a rollout.
//!
//! It does not while Shoal holds a service back and no task uses time of its own. The work of a
//! dependency, such as a migration, is part of the rollout and counts.

use std::time::SystemTime;

use shoal_proto::v1::{UpdateState, VolumeOperationKind};

use super::{RolloutTarget, View};
use crate::orchestrator::held_back::{HeldBack, Wait};
use crate::store::Store;

/// The use of a rollout's time. The last variant that applies to any task decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Spent {
    Unknown,
    /// A grace period, an operation on a volume or the pace of an update.
    Held,
    /// The start or the work of a task.
    Own,
}

/// Returns whether a rollout of `targets`, which also converts the volumes named in `conversions`,
/// waits only for Shoal.
pub(super) fn is_held(
    store: &Store,
    targets: &[RolloutTarget],
    conversions: &[String],
    now: SystemTime,
) -> bool {
    let mut volumes = conversions.iter().filter_map(|name| store.volume_by_name(name));
    let is_converting = volumes.any(|volume| {
        let operation = volume.running_operation();
        operation.is_some_and(|operation| operation.kind() == VolumeOperationKind::Convert)
    });
    let mut spent = if is_converting { Spent::Held } else { Spent::Unknown };

    // The timeout of a stop is about nothing but grace periods.
    for target in targets.iter().filter(|target| !target.is_stopped) {
        let Some(service) = store.service(target.service) else { continue };
        if service.spec.schedule.is_none() {
            spent = spent.max(View::new(store, service, target, now).spent());
        }
        if spent == Spent::Own {
            break;
        }
    }
    spent == Spent::Held
}

impl View<'_> {
    fn spent(&self) -> Spent {
        let held_back = HeldBack::new(self.store, self.service, self.now);
        let mut spent = Spent::Unknown;
        let mut has_updated_task = false;
        let mut awaits_dependency = false;

        for tasks in self.slots.values() {
            for task in tasks.iter().filter(|task| self.is_active(task) && !task.is_suspended()) {
                if held_back.is_stopping(task) {
                    spent = Spent::Held;
                } else if !task.is_live() {
                    return Spent::Own;
                } else if task.is_healthy() && !self.must_complete {
                    has_updated_task |= self.service.is_current(task);
                } else if self.service.is_current(task) {
                    match held_back.wait_of(task, tasks) {
                        Some(Wait::Handover) => spent = Spent::Held,
                        Some(Wait::Dependency) => awaits_dependency = true,
                        Some(Wait::Turn) => {}
                        None => return Spent::Own,
                    }
                }
            }
        }

        // What remains of such an update is a monitor period or a delay.
        let state = self.service.update.state();
        let is_updating = matches!(state, UpdateState::Updating | UpdateState::RollingBack);
        let is_paced = is_updating && has_updated_task && !awaits_dependency;
        if is_paced && self.has_fatal_timeout() { Spent::Held } else { spent }
    }

    /// Returns whether the timeout fails the rollout. Otherwise it only ends a client's wait, which a
    /// delay of hours must not prolong.
    fn has_fatal_timeout(&self) -> bool {
        let rollout = self.service.stack.and_then(|id| self.store.stack(id)?.rollout.as_ref());
        let options = rollout.filter(|rollout| rollout.is_active()).and_then(|own| own.options);
        options.is_some_and(|options| options.timeout.is_some())
    }
}
