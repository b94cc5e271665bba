//! Admits a deploy before its client changes volumes (docs/internals/operations.md#admission-of-a-deploy).
//!
//! An admission takes the path of the commit up to the proposal, so it has no rules of its own. It
//! stores nothing, and the commit judges the deploy again.

use std::collections::BTreeMap;
use std::time::SystemTime;

use shoal_core::clock_random::Context;
use shoal_core::conflict::{Action, Request, Scope};
use shoal_core::deploy::DeploySummary;
use shoal_core::stack::history::{self, PlanOptions};
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::{AdmitStackRequest, AdmitStackResponse};
use tonic::Status;

use super::consent::Intent;
use super::error::shutting_down;
use super::stacks::{PLANS, StackChange, conflict_status};
use super::{Api, Granted};
use crate::random;

/// The writes of a deploy's client, which its change set does not show.
#[derive(Debug, Clone)]
pub(super) struct VolumeWrites {
    action: Action,
    stack: String,
    /// Full names of the services whose volumes change.
    services: Vec<String>,
}

impl VolumeWrites {
    /// Returns the request for the table of conflicts. It ignores the services of other stacks.
    pub(super) fn request(&self, store: &Store) -> Request {
        let mut scope = Scope { stacks: [self.stack.clone()].into(), ..Scope::default() };
        let stack = store.stack_by_name(&self.stack);
        for service in stack.into_iter().flat_map(|stack| store.stack_services(stack.id)) {
            if self.services.contains(&service.spec.name) {
                scope.add_service(store, service);
            }
        }
        Request { action: self.action, scope }
    }
}

impl Api {
    pub(super) async fn handle_admit_stack(
        &self,
        request: AdmitStackRequest,
    ) -> Result<AdmitStackResponse, Status> {
        let mut deploy = request.deploy.unwrap_or_default();
        self.complete_deploy(&mut deploy).await?;
        let action = if deploy.git_sync == 0 { Action::Deploy } else { Action::Sync };
        let change = StackChange::Deploy(Box::new(deploy));
        let images = self.look_up_stack_images(&change).await;

        let stack = change.stack().to_owned();
        let writes = VolumeWrites { action, stack: stack.clone(), services: request.services };
        let intent = Intent { volume_writes: Some(writes), ..change.intent(self.intent.clone()) };
        let api = self.with_intent(intent);

        let mut place = api.place();
        let decide = |store: &Store, context: &mut Context<'_>, changes: &mut Changes| {
            self.decide_commit(store, (&change, &images), context, changes)
        };
        // Taking the changes leaves nothing to commit.
        let withhold = |changes: &mut Changes| std::mem::take(changes);
        let granted = api.in_turn(&mut place, change.image_volumes(&images), decide, withhold);
        let Granted { decided: (summary, _), concluded: changes, store, .. } = granted.await?;
        let entry = changes.as_slice().to_vec();
        self.shared.raft.check_proposal(self.author().cloned(), entry).await?;

        let volume_nodes = place_volumes(store, stack, summary, changes).await?;
        Ok(AdmitStackResponse { volume_nodes, ticket: place.keep_for_commit() })
    }
}

/// Returns the ID of the node that each volume of `stack` would be on after `changes`.
async fn place_volumes(
    store: Store,
    stack: String,
    summary: DeploySummary,
    changes: Changes,
) -> Result<BTreeMap<String, String>, Status> {
    let permit = PLANS.acquire().await;
    let planned = shoal_spawn::blocking(move || {
        let _permit = permit;
        let mut random = random::bits;
        let context = &mut Context { now: SystemTime::now(), random: &mut random };
        let options = PlanOptions { source: None, reveal: false };
        history::plan(&store, &stack, options, summary, context, &changes)
    });
    Ok(planned.await.map_err(|_| shutting_down())?.map_err(conflict_status)?.volume_nodes)
}
