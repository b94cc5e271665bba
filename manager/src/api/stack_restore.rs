//! Starts the restore of a stack. The leader's loop completes it.

use std::time::SystemTime;

use shoal_core::clock_random::Context;
use shoal_core::operation::restore_point::RestorePoint;
use shoal_core::operation::stack_restore::{self, Requester, RestoreError};
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{RestoreStackRequest, StackRestore, StackRestoreState};
use tonic::Status;

use super::Api;
use super::error::{denied_status, not_found};
use super::volume_operations::operation_status;
use crate::random;

impl Api {
    pub(super) async fn handle_restore_stack(
        &self,
        request: RestoreStackRequest,
    ) -> Result<StackRestore, Status> {
        if request.stack.is_empty() || request.at.is_some() && !request.backup.is_empty() {
            return Err(Status::invalid_argument(
                "expected a stack, and at most one of at and backup",
            ));
        }
        let mut point = self.restore_point(&request.stack, request.at, &request.backup).await?;
        if let Some(backup) = point.backup.as_ref().filter(|_| request.backup.is_empty())
            && backup.incomplete_stacks.contains(&request.stack)
        {
            return Err(Status::failed_precondition(format!(
                "{}; to restore what it has, use --backup {:.12}",
                point.warnings.join("; "),
                backup.id
            )));
        }
        let deployer = self.user.as_ref().filter(|user| !user.is_admin());
        let requester =
            Requester { author: self.author(), access: deployer.map(|one| &one.access) };
        let start = |point: &RestorePoint,
                     store: &Store,
                     context: &mut Context<'_>,
                     changes: &mut Changes| {
            stack_restore::start(store, (point, &request.node), requester, context, changes)
                .map(|mut restore| {
                    let (stack, action) = (&request.stack, "restored from a backup");
                    let warning = self.suspend_source(store, stack, action, context, changes);
                    restore.warnings.extend(warning);
                    restore
                })
                .map_err(|error| match (error, deployer) {
                    (RestoreError::Denied(denied), Some(user)) => denied_status(denied, user),
                    (RestoreError::Lookup(error), _) => not_found(error),
                    (RestoreError::Operation(error), _) => operation_status(error),
                    (error, _) => Status::failed_precondition(error.to_string()),
                })
        };
        // Download no image for a restore that would be refused.
        let store = self.store().await?;
        let planned = {
            let (mut random, mut changes) = (random::bits, Changes::default());
            let context = &mut Context { now: SystemTime::now(), random: &mut random };
            let planned = start(&point, &store, context, &mut changes)?;
            self.authorize_changes(&store, &mut changes)?;
            planned
        };
        if request.dry_run {
            return Ok(StackRestore { state: StackRestoreState::Unspecified.into(), ..planned });
        }
        self.restore_images(&point).await?;
        self.look_up_restored_platforms(&mut point).await;
        Ok(self.change(|store, context, changes| start(&point, store, context, changes)).await?.0)
    }
}
