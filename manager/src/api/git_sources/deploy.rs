//! Connects deploys, plans and rollbacks to the stack's Git source.

use shoal_core::clock_random::Context;
use shoal_core::operation::git_source::{self, submit};
use shoal_core::store::{Changes, Store};
use shoal_proto::v1::DeployStackRequest;
use tonic::Status;

use crate::api::Api;
use crate::api::stacks::StackChange;

impl Api {
    /// Completes the request of a sync. If its commit needs approval, records that and fails.
    ///
    /// Plans are reviewed too, because a deploy plans before it copies project files into new volumes.
    pub(in crate::api) async fn admit_sync(
        &self,
        request: &mut DeployStackRequest,
    ) -> Result<(), Status> {
        if request.git_sync == 0 {
            request.source.iter_mut().for_each(|source| source.commit = None);
            return Ok(());
        }
        let store = self.store().await?;
        submit::prepare(&store, self.caller().name, request)
            .map_err(|error| self.source_status(error))?;
        let request = &*request;
        let change = StackChange::Deploy(Box::new(request.clone()));
        let images = self.look_up_stack_images(&change).await.volumes;
        let reviewed = self.change(|store, context, changes| {
            let mut deploy = Changes::default();
            let (summary, _) = self.decide_stack(store, &change, context, &mut deploy)?;
            self.authorize_changes(store, &mut deploy)?;
            let waiting =
                submit::await_approval(store, request, &summary, Some(&images), context, &deploy)
                    .map_err(|error| self.source_status(error))?;
            let Some(source) = waiting else { return Ok(false) };
            changes.update(context, source);
            Ok(true)
        });
        match reviewed.await?.0 {
            true => Err(Status::failed_precondition("the commit waits for approval")),
            false => Ok(()),
        }
    }

    /// Suspends the source of `stack` after the user's `action`, such as "rolled back". Returns a
    /// warning if there is a source.
    pub(in crate::api) fn suspend_source(
        &self,
        store: &Store,
        stack: &str,
        action: &str,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Option<String> {
        let reason = format!("{action} by {}", self.caller().name);
        git_source::suspend_after_rollback(store, stack, reason, context, changes)
    }
}
