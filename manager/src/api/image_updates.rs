//! Handlers that list, check and apply image updates.

use std::time::SystemTime;

use futures_util::{StreamExt as _, stream};
use shoal_core::git_source::image_update::{self, ApplyError, Check, MAX_CONCURRENT_CHECKS};
use shoal_core::rules::lookup;
use shoal_core::store::Store;
use shoal_proto::StackId;
use shoal_proto::v1::{ApplyImageUpdateRequest, DeployStackResponse, ImageUpdate};
use tonic::Status;

use super::error::not_found;
use super::{Api, stacks};
use crate::raft::ProposeError;
use crate::{image_updates, transaction};

/// Returns the ID of the named stack, or `None` for an empty name.
fn selection(store: &Store, stack: &str) -> Result<Option<StackId>, Status> {
    match stack {
        "" => Ok(None),
        name => Ok(Some(lookup::stack(store, name).map_err(not_found)?.id)),
    }
}

pub(super) fn list(store: &Store, stack: &str) -> Result<Vec<ImageUpdate>, Status> {
    Ok(image_update::list(store, selection(store, stack)?, SystemTime::now()))
}

impl Api {
    pub(super) async fn handle_check_images(
        &self,
        stack: &str,
    ) -> Result<Vec<ImageUpdate>, Status> {
        let store = self.store().await?;
        self.run_checks(&store, image_update::checks(&store, selection(&store, stack)?)).await?;
        list(&self.shared.raft.store(), stack)
    }

    /// Stores the outcomes as the leader's loop would. They are not the user's changes.
    async fn run_checks(&self, store: &Store, checks: Vec<Check>) -> Result<(), Status> {
        let raft = &self.shared.raft;
        let credentials = &self.shared.credentials;
        let running = stream::iter(checks).map(|check| async move {
            (image_updates::check(credentials, store, check.request(store)).await, check)
        });
        let mut running = running.buffer_unordered(MAX_CONCURRENT_CHECKS);
        while let Some((outcome, check)) = running.next().await {
            let stored = transaction::commit(raft, raft.store(), |store, context, changes| {
                image_update::record(store, &check, &outcome, context, changes);
                Ok::<_, Status>(())
            });
            stored.await?;
        }
        Ok(())
    }

    pub(super) async fn handle_apply_image(
        &self,
        request: ApplyImageUpdateRequest,
    ) -> Result<Option<DeployStackResponse>, Status> {
        let store = self.store().await?;
        let service = lookup::service(&store, &request.service).map_err(not_found)?;
        let mut checks = image_update::checks(&store, service.stack);
        checks.retain(|check| check.has_tag_of(service));
        self.run_checks(&store, checks).await?;

        let applied = self.change(|store, context, changes| {
            let current = lookup::service(store, &service.id.to_string()).map_err(not_found)?;
            let started =
                image_update::apply(store, current, &request, self.author(), context, changes);
            started.map_err(|error| match error {
                ApplyError::Conflict(conflict) => ProposeError::Conflict(conflict).into(),
                other => Status::failed_precondition(format!(
                    "cannot update the image of service {}: {other}",
                    current.spec.name
                )),
            })
        });
        let (summary, after) = applied.await?;

        let stack = service.stack.and_then(|id| after.stack(id));
        let Some((summary, stack)) = summary.zip(stack) else { return Ok(None) };
        let rollout = stack.rollout.clone().unwrap_or_default();
        let undo = Some(rollout.previous_revision);
        let mut deployed = stacks::response(&after, &stack.spec.name, summary, undo)?;
        deployed.awaited.retain(|awaited| rollout.services.iter().any(|own| own.id == awaited.id));
        Ok(Some(deployed))
    }
}
