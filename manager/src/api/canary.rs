//! The handler that approves the canaries of a stack.

use shoal_core::deploy::DeploySummary;
use shoal_core::operation::canary;
use shoal_core::rules::lookup;
use shoal_proto::v1::{ApproveStackRequest, DeployStackResponse};
use tonic::Status;

use super::error::not_found;
use super::{Api, stacks};

impl Api {
    pub(super) async fn handle_approve_stack(
        &self,
        request: &ApproveStackRequest,
    ) -> Result<DeployStackResponse, Status> {
        let approved = self.change(|store, context, changes| {
            let stack = lookup::stack(store, &request.stack).map_err(not_found)?;
            stacks::check_revision(store, &stack.spec.name, request.expected_revision)?;
            canary::approve(store, stack, context, changes)
                .map_err(|error| Status::failed_precondition(error.to_string()))
        });
        let (updated, after) = approved.await?;

        let summary = DeploySummary { updated, ..DeploySummary::default() };
        let mut deployed = stacks::response(&after, &request.stack, summary, None)?;
        // The canary of a single service's update belongs to no rollout of the stack.
        if let Some(stack) = &mut deployed.stack {
            stack.rollout = stack.rollout.take().filter(|rollout| rollout.is_active());
            if stack.rollout.is_none() {
                deployed.awaited.retain(|awaited| deployed.updated.contains(&awaited.name));
            }
        }
        Ok(deployed)
    }
}
