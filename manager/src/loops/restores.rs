//! Advances stack restores. The logic is in [`shoal_core::restore::stack_restore`].

use shoal_core::restore::stack_restore;
use shoal_core::store::{Object, Store};

use super::{Loop, Now, Step};
use crate::raft::Commit;

#[derive(Default)]
pub(super) struct RestoreLoop {
    /// Whether a restore was in progress at the last step.
    is_active: bool,
}

impl Loop for RestoreLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        self.is_active = store.restores().any(|restore| restore.plan.is_some());
        Step::new(stack_restore::reconcile(store, &mut now.context), None)
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        self.is_active || commit.touches(|object| matches!(object, Object::Restore(_)))
    }
}
