//! Carries out the steps with which a drill or a resume begins.

use shoal_core::restore::recovery;
use shoal_core::store::{Changes, Store};

use super::{Loop, Now, Step};
use crate::raft::Commit;

pub(super) struct RecoveryLoop;

impl Loop for RecoveryLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let mut changes = Changes::default();
        recovery::advance(store, &mut now.context, &mut changes);
        Step::new(changes, None)
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit.store.recovery().is_some_and(|recovery| recovery.is_starting())
    }
}
