//! Connects deploys, plans and rollbacks to the stack's Git source.

use std::time::SystemTime;

use shoal_core::clock_random::Context;
use shoal_core::git_source::preview::{Draft, Question};
use shoal_core::git_source::{self, submit};
use shoal_core::store::{Changes, Store};
use shoal_proto::Advice;
use shoal_proto::v1::{DeployStackRequest, GitSyncPreview};
use tonic::{Code, Status};

use crate::api::Api;
use crate::api::stacks::StackChange;

/// The error that ends the job of a sync whose source has recorded that it waits.
const WAITING: &str = "the commit waits for approval";

impl Api {
    /// Completes the request of a sync. If its commit needs approval, records that and fails.
    ///
    /// Admissions and plans are reviewed too, because a deploy changes volumes after either.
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
        let images = self.look_up_stack_images(&change).await;
        let reviewed = self.change(|store, context, changes| {
            let mut deploy = Changes::default();
            let (mut summary, _) = self.decide_stack(store, &change, context, &mut deploy)?;
            self.check_stack_data(store, (&change, &images), &mut summary, context, &mut deploy)?;
            self.check_changes(store, &mut deploy)?;
            let waiting = submit::await_approval(
                store,
                request,
                &summary,
                Some(&images.volumes),
                context,
                &deploy,
            )
            .map_err(|error| self.source_status(error))?;
            let Some(source) = waiting else { return Ok(false) };
            changes.update(context, source);
            Ok(true)
        });

        match reviewed.await {
            Ok((true, _)) => Err(Status::failed_precondition(WAITING)),
            Ok((false, _)) => Ok(()),
            Err(denial) if denial.code() == Code::PermissionDenied => {
                // The denial names only the first missing grant.
                self.review_preview(request.clone(), GitSyncPreview::default()).await?;
                Err(denial)
            }
            Err(status) => Err(status),
        }
    }

    /// Decides whether a sync may build its commit. If it must wait for a user, records that and fails.
    ///
    /// Looks up no image, because a name can contain stored variables.
    pub(in crate::api) async fn preview_sync(
        &self,
        mut request: DeployStackRequest,
        preview: GitSyncPreview,
    ) -> Result<(), Status> {
        let store = self.store().await?;
        submit::prepare(&store, self.caller().name, &mut request)
            .map_err(|error| self.source_status(error))?;
        self.review_preview(request, preview).await
    }

    /// Implements [`Self::preview_sync`] for a request that has the options of its source.
    async fn review_preview(
        &self,
        request: DeployStackRequest,
        preview: GitSyncPreview,
    ) -> Result<(), Status> {
        let store = self.store().await?;
        let api = self.clone();
        let reviewed = shoal_spawn::blocking(move || {
            api.find_question(&store, &request, &preview).map(|question| (request, question))
        });
        let (request, question) =
            reviewed.await.map_err(|_| Status::unavailable("the manager is shutting down"))??;
        let Some(question) = question else { return Ok(()) };

        let asked = self.change(|store, context, changes| {
            git_source::preview::ask(store, &request, &question, context, changes)
                .map_err(|error| self.source_status(error))
        });
        asked.await?;
        Err(Status::failed_precondition(WAITING))
    }

    fn find_question(
        &self,
        store: &Store,
        request: &DeployStackRequest,
        preview: &GitSyncPreview,
    ) -> Result<Option<Question>, Status> {
        let mut random = crate::random::bits;
        let context = &mut Context { now: SystemTime::now(), random: &mut random };
        let lacks_values = preview.missing.as_ref().is_some_and(|missing| missing.lacks_values());

        let mut draft = None;
        if !preview.lacks_spec {
            let change = StackChange::Deploy(Box::new(request.clone()));
            let mut changes = Changes::default();
            match self.decide_stack(store, &change, context, &mut changes) {
                Ok((summary, _)) => draft = Some(Draft { summary, changes }),
                // A placeholder may have made the spec invalid.
                Err(_) if lacks_values => {}
                Err(status) => return Err(status),
            }
        }

        git_source::preview::review(store, request, preview, draft, context)
            .map_err(|error| self.source_status(error))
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
    ) -> Option<Advice> {
        let reason = format!("{action} by {}", self.caller().name);
        git_source::suspend_after_rollback(store, stack, reason, context, changes)
    }
}
