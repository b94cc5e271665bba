//! Decides which operations a deployer may see and cancel.

use shoal_proto::v1::{Operation, VolumeOperationKind};

use super::{Denied, Policy};
use crate::{backup, volume_operation};

impl Policy<'_> {
    /// Returns whether the operation concerns only the user's stacks or, if it has no stack, only
    /// the user's volumes.
    #[must_use]
    pub fn owns_operation(&self, operation: &Operation) -> bool {
        if !operation.stacks.is_empty() {
            return operation.stacks.iter().all(|stack| self.manages(stack));
        }

        let id = &operation.volume_operation_id;
        let Ok(status) = volume_operation::status(self.store, id) else { return false };
        status.volumes.iter().all(|volume| self.check_volume(volume).is_ok())
    }

    /// Checks that the user's role could have started the volume operation `id`, if it is running.
    /// [`Self::authorize_changes`] checks its volumes.
    ///
    /// # Errors
    /// Fails for a move, the copy of a clone, and a step of the cluster's backup.
    pub fn authorize_volume_cancel(&self, id: &str) -> Result<(), Denied> {
        use VolumeOperationKind as Kind;

        let Some(running) = volume_operation::running(self.store, id) else { return Ok(()) };
        let subject = if matches!(running.kind(), Kind::Move | Kind::Switch | Kind::Copy) {
            "canceling a move or a clone"
        } else if backup::run::is_step_of_cluster_run(self.store, running) {
            "canceling a part of the cluster's backup"
        } else {
            return Ok(());
        };
        Err(Denied::Admin { subject: subject.to_owned() })
    }
}
