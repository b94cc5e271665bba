//! Handlers of the `GitSources` service. The rules are in [`shoal_core::git_source`].

mod deploy;
mod set;
mod watch;

use shoal_core::access;
use shoal_core::clock_random::Context;
use shoal_core::git_source::{self, Caller, SourceError};
use shoal_core::store::{Changes, Store};
use shoal_proto::StatusExt as _;
use shoal_proto::git_url::{GitScheme, GitUrl};
use shoal_proto::v1::git_sources_server::GitSources;
use shoal_proto::v1::{self, ErrorReason, RemedyKind};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::Api;
use super::error::denied_status;
use crate::git::{GitError, GitHandle, GitRemote};
use crate::raft::ProposeError;

type Reply<T> = Result<Response<T>, Status>;

/// Limits the processes that requests start on the leader.
static HELPERS: Semaphore = Semaphore::const_new(4);

fn runner_status(error: GitError) -> Status {
    Status::failed_precondition(error.to_string())
}

impl Api {
    pub(super) fn caller(&self) -> Caller<'_> {
        let name = self.author().map(|author| author.user.as_str()).filter(|name| !name.is_empty());
        let deployer = self.user.as_ref().filter(|user| !user.is_admin());
        Caller {
            name: name.unwrap_or("an unknown user"),
            access: deployer.map(|user| &user.access),
        }
    }

    pub(super) fn source_status(&self, error: SourceError) -> Status {
        use SourceError::{Constraint, Grants, Invalid, NoSuchEntry, Url};
        let message = error.to_string();
        match (error, &self.user) {
            (SourceError::Denied(denied), Some(user)) => denied_status(*denied, user),
            (SourceError::Conflict(conflict), _) => ProposeError::Conflict(conflict).into(),
            (SourceError::Missing(stack), _) => {
                Status::not_found(message).with_object(ErrorReason::NotFound, "source", &stack)
            }
            (SourceError::Managed(stack), _) => Status::failed_precondition(message)
                .with_object(ErrorReason::GitManaged, "stack", &stack)
                .with_remedy(&RemedyKind::SuspendSource.of(&stack)),
            (SourceError::Suspended { stack, .. }, _) => Status::failed_precondition(message)
                .with_remedy(&RemedyKind::ResumeSource.of(&stack)),
            (SourceError::NothingToReview(stack), _) => {
                Status::failed_precondition(message).with_remedy(&RemedyKind::GitSource.of(&stack))
            }
            (SourceError::Edited { users, .. }, _) => Status::failed_precondition(message)
                .with_object(ErrorReason::UntrustedEdits, "user", &users),
            (SourceError::Exists(stack) | SourceError::Preview { parent: stack, .. }, _) => {
                Status::failed_precondition(message).with_action(RemedyKind::GitSource, &stack)
            }
            (SourceError::Stale(stack), _) => {
                Status::aborted(message).with_remedy(&RemedyKind::GitSource.of(&stack))
            }
            (Invalid { .. } | NoSuchEntry { .. } | Constraint(_) | Url(_) | Grants(_), _) => {
                Status::invalid_argument(message)
            }
            _ => Status::failed_precondition(message),
        }
    }

    fn git(&self) -> Result<&GitHandle, Status> {
        let missing = || Status::failed_precondition("this manager cannot run Git syncs");
        self.shared.git.as_ref().ok_or_else(missing)
    }

    /// Commits a change to the source of `stack`, and returns the source.
    async fn change_source(
        &self,
        stack: &str,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> Result<(), SourceError>,
    ) -> Result<Option<v1::GitSource>, Status> {
        let changed = self.change(|store, context, changes| {
            decide(store, context, changes).map_err(|error| self.source_status(error))
        });
        let ((), store) = changed.await?;
        Ok(store.git_source(stack).map(|source| (&**source).into()))
    }
}

#[tonic::async_trait]
impl GitSources for Api {
    type WatchGitSyncStream = watch::Responses;

    async fn set_git_source(
        &self,
        request: Request<v1::SetGitSourceRequest>,
    ) -> Reply<v1::SetGitSourceResponse> {
        self.handle_set_git_source(request.into_inner()).await.map(Response::new)
    }

    async fn get_git_source(
        &self,
        request: Request<v1::GetGitSourceRequest>,
    ) -> Reply<v1::GetGitSourceResponse> {
        let store = self.store().await?;
        let source = git_source::find(&store, &request.get_ref().stack)
            .map_err(|error| self.source_status(error))?;
        Ok(Response::new(v1::GetGitSourceResponse {
            source: Some(v1::GitSource {
                unused_grants: access::unused_grants(&store, source),
                ..(&**source).into()
            }),
            webhook_secret: source.secrets.webhook_secret.clone(),
            plan: source.plan.clone(),
            override_file: source.secrets.override_file.clone(),
            polled_at: self.git()?.polled_at(source.id),
        }))
    }

    async fn list_git_sources(
        &self,
        request: Request<v1::ListGitSourcesRequest>,
    ) -> Reply<v1::ListGitSourcesResponse> {
        let store = self.store_for(&request).await?;
        let mut sources: Vec<v1::GitSource> =
            store.git_sources().map(|source| (&**source).into()).collect();
        sources.sort_by(|left, right| left.stack.cmp(&right.stack));
        Ok(Response::new(v1::ListGitSourcesResponse { sources }))
    }

    async fn remove_git_source(
        &self,
        request: Request<v1::RemoveGitSourceRequest>,
    ) -> Reply<v1::RemoveGitSourceResponse> {
        let stack = request.into_inner().stack;
        let removed = self.change_source(&stack, |store, context, changes| {
            git_source::find(store, &stack)?;
            git_source::remove(store, &stack, context, changes);
            Ok(())
        });
        removed.await?;
        Ok(Response::new(v1::RemoveGitSourceResponse {}))
    }

    async fn sync_git_source(
        &self,
        request: Request<v1::SyncGitSourceRequest>,
    ) -> Reply<v1::SyncGitSourceResponse> {
        let request = request.into_inner();
        let requested = self.change_source(&request.stack, |store, context, changes| {
            git_source::request_sync(store, &request, self.caller(), context, changes)
        });
        Ok(Response::new(v1::SyncGitSourceResponse { source: requested.await? }))
    }

    async fn suspend_git_source(
        &self,
        request: Request<v1::SuspendGitSourceRequest>,
    ) -> Reply<v1::SuspendGitSourceResponse> {
        let stack = request.into_inner().stack;
        let suspended = self.change_source(&stack, |store, context, changes| {
            let reason = format!("requested by {}", self.caller().name);
            git_source::suspend(git_source::find(store, &stack)?, reason, context, changes);
            Ok(())
        });
        Ok(Response::new(v1::SuspendGitSourceResponse { source: suspended.await? }))
    }

    async fn review_git_sync(
        &self,
        request: Request<v1::ReviewGitSyncRequest>,
    ) -> Reply<v1::ReviewGitSyncResponse> {
        let request = request.into_inner();
        let reviewed = self.change_source(&request.stack, |store, context, changes| {
            git_source::review(store, &request, self.caller(), context, changes)
        });
        Ok(Response::new(v1::ReviewGitSyncResponse { source: reviewed.await? }))
    }

    async fn watch_git_sync(
        &self,
        request: Request<v1::WatchGitSyncRequest>,
    ) -> Reply<Self::WatchGitSyncStream> {
        let request = request.into_inner();
        let store = self.store().await?;
        git_source::find(&store, &request.stack).map_err(|error| self.source_status(error))?;
        Ok(Response::new(watch::stream(self.clone(), request)))
    }

    async fn scan_git_host_keys(
        &self,
        request: Request<v1::ScanGitHostKeysRequest>,
    ) -> Reply<v1::ScanGitHostKeysResponse> {
        let url = request.into_inner().url;
        let parsed = url.parse::<GitUrl>().map_err(|error| self.source_status(error.into()))?;
        if parsed.scheme != GitScheme::Ssh {
            return Err(Status::invalid_argument("only an SSH server has host keys"));
        }
        let store = self.store().await?;
        git_source::check_syncs_allowed(&store).map_err(|error| self.source_status(error))?;
        let is_trusted = self.caller().access.is_none();
        let remote = GitRemote { url, is_trusted, ..GitRemote::default() };
        let _permit = HELPERS.acquire().await;
        let host_keys = self.git()?.runner.scan_host_keys(&remote).await.map_err(runner_status)?;
        Ok(Response::new(v1::ScanGitHostKeysResponse { host_keys }))
    }

    async fn poll_git_source(
        &self,
        request: Request<v1::PollGitSourceRequest>,
    ) -> Reply<v1::PollGitSourceResponse> {
        let store = self.shared.raft.store();
        // A paused loop would never take the request.
        git_source::check_syncs_allowed(&store).map_err(|error| self.source_status(error))?;
        let source = git_source::find(&store, &request.get_ref().stack)
            .map_err(|error| self.source_status(error))?;
        self.git()?.request_poll(source.id);
        Ok(Response::new(v1::PollGitSourceResponse {}))
    }
}
