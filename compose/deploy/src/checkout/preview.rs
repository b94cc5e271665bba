//! Asks the leader whether a commit may be built.
//!
//! Until the leader agrees, nothing of the commit runs and nothing is written. If the source requires
//! approval, no new image name is sent to a registry either, because it can contain stored variables.

use shoal_compose::Stack;
use shoal_proto::v1::{
    DeployStackRequest, FileChoices, GitCommit, GitMissingInputs, GitSyncPreview, PlanStackRequest,
    StackSource, StackSpec,
};
use shoal_rpc::client::Client;
use tonic::Status;

use super::draft::Draft;
use super::{Checkout, builds, image_grants, sync_options};
use crate::build::BuildPolicy;
use crate::pin_images::{ResolvePolicy, require_new_images};
use crate::{DeployError, DeployState, submit};

/// The sync that asks.
pub(super) struct Preview<'a> {
    pub(super) client: Client,
    pub(super) stack: &'a str,
    /// The number of the sync and its commit.
    pub(super) sync: (u64, GitCommit),
    pub(super) choices: &'a FileChoices,
    pub(super) requires_approval: bool,
}

impl Preview<'_> {
    /// Returns the project of `draft` if the sync may build and deploy it.
    ///
    /// # Errors
    /// Fails if the project is invalid, or if the leader has made the sync wait for a user.
    pub(super) async fn admit(&mut self, draft: Draft) -> Result<(Checkout, Stack), DeployError> {
        let Draft { project, mut missing } = draft;
        let Some((mut checkout, mut stack)) = project else {
            return Err(self.ask_for_values(None, missing).await);
        };
        checkout.sync = self.sync.clone();
        let state = DeployState::fetch(self.client.clone(), self.stack.to_owned()).await?;
        if !self.requires_approval {
            missing.grants = image_grants::find(&self.client, &checkout, &stack, &state).await;
        }

        let files =
            checkout.check_mounts(&stack).and_then(|()| crate::read_files(&checkout, &mut stack));
        if missing.lacks_values() {
            let described = match files {
                Ok(()) => self.describe(&checkout, stack).await.ok(),
                Err(_) => None,
            };
            return Err(self.ask_for_values(described, missing).await);
        }
        files?;

        // Otherwise, the leader's review of the deploy itself comes before any effect.
        let moves_to_git = state.source().is_some_and(|(source, _)| source.commit.is_none());
        let has_questions =
            moves_to_git || !missing.variables.is_empty() || !missing.grants.is_empty();
        if self.requires_approval || !stack.builds.is_empty() || has_questions {
            let (deploy, preview) = self.describe(&checkout, stack.clone()).await?;
            let answer = self.send(deploy, preview, missing).await;
            answer.map_err(|status| submit::deploy_error(&stack, status))?;
            checkout.tree.reset_limits();
        }
        Ok((checkout, stack))
    }

    /// Checks that the new images of an admitted project can be pulled.
    ///
    /// # Errors
    /// Fails temporarily if one cannot. Whatever needs a user's answer is reported first.
    pub(super) async fn require_images(
        &mut self,
        checkout: &Checkout,
        stack: &Stack,
    ) -> Result<(), DeployError> {
        let state = DeployState::fetch(self.client.clone(), self.stack.to_owned()).await?;
        let Err(unavailable) = require_new_images(&self.client, stack, &state).await else {
            return Ok(());
        };

        let (deploy, preview) = self.describe(checkout, stack.clone()).await?;
        let answer = self.send(deploy, preview, GitMissingInputs::default()).await;
        answer.map_err(|status| submit::deploy_error(stack, status))?;
        Err(unavailable.into())
    }

    /// Returns the request that would deploy `stack`, and the builds that would come before it.
    async fn describe(
        &mut self,
        checkout: &Checkout,
        mut stack: Stack,
    ) -> Result<(DeployStackRequest, GitSyncPreview), DeployError> {
        // The other policy asks the registry whether a build is needed.
        let policy =
            if self.requires_approval { BuildPolicy::Always } else { BuildPolicy::Changed };
        let builds = builds::preview(&mut self.client, checkout, &mut stack, policy).await?;

        let state = DeployState::fetch(self.client.clone(), self.stack.to_owned()).await?;
        let mut options = sync_options(self.choices, &stack, &state)?;
        // The reviewer must see which services the moved tags update.
        options.resolve = match options.resolve {
            ResolvePolicy::Auto if self.requires_approval => ResolvePolicy::Deployed,
            _ => ResolvePolicy::Never,
        };
        let deploy = submit::request(&self.client, checkout, &mut stack, &state, &options).await?;
        Ok((deploy, GitSyncPreview { builds, ..GitSyncPreview::default() }))
    }

    /// Reports missing variables or files, with the project if it could be described with
    /// placeholders. Returns the error that ends the sync's job.
    async fn ask_for_values(
        &mut self,
        described: Option<(DeployStackRequest, GitSyncPreview)>,
        missing: GitMissingInputs,
    ) -> DeployError {
        let (deploy, preview) = described.unwrap_or_else(|| self.describe_without_spec());
        let message = format!("the commit {}", missing.describe(self.stack));
        let refusal = self.send(deploy, preview, missing).await.err();
        refusal.unwrap_or_else(|| Status::failed_precondition(message)).into()
    }

    fn describe_without_spec(&self) -> (DeployStackRequest, GitSyncPreview) {
        let (git_sync, commit) = self.sync.clone();
        let deploy = DeployStackRequest {
            spec: Some(StackSpec { name: self.stack.to_owned(), ..StackSpec::default() }),
            source: Some(StackSource { commit: Some(commit), ..StackSource::default() }),
            git_sync,
            ..DeployStackRequest::default()
        };
        (deploy, GitSyncPreview { lacks_spec: true, ..GitSyncPreview::default() })
    }

    async fn send(
        &mut self,
        deploy: DeployStackRequest,
        preview: GitSyncPreview,
        missing: GitMissingInputs,
    ) -> Result<(), Status> {
        let preview = Some(GitSyncPreview { missing: Some(missing), ..preview });
        let request = PlanStackRequest { deploy: Some(deploy), reveal: false, preview };
        self.client.stacks.plan_stack(request).await.map(drop)
    }
}
