//! Creates and changes a source, after asking its server about the branch, tag or commit.

use std::time::{Duration, SystemTime};

use shoal_core::access::source_access::lockout_warning;
use shoal_core::clock_random::Context;
use shoal_core::git_source::{self, DeployKey, branches, machine};
use shoal_core::store::{Changes, GitSource, Store};
use shoal_proto::api::git_source::is_commit_id;
use shoal_proto::v1::{SetGitSourceRequest, SetGitSourceResponse};
use tokio::time::timeout;
use tonic::Status;

use super::{HELPERS, runner_status};
use crate::api::Api;
use crate::git::{GitRefs, GitRemote};

/// How long a request waits for the server. The settings of an unreachable server are stored unchecked.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

impl Api {
    pub(super) async fn handle_set_git_source(
        &self,
        request: SetGitSourceRequest,
    ) -> Result<SetGitSourceResponse, Status> {
        let git = self.git()?;
        let before = self.store().await?;
        let mut key = None;
        if git_source::needs_deploy_key(&before, &request, self.caller()) {
            let _permit = HELPERS.acquire().await;
            let comment = format!("shoal-{:.128}", request.stack);
            key = Some(git.runner.generate_key(&comment).await.map_err(runner_status)?);
        }

        let draft = self.draft_source(&before, &request, key.as_ref())?;
        // The server cannot know a new deploy key yet.
        let refs = if key.is_none() { self.ask_server(&before, &draft).await? } else { None };

        let committed = self.change(|store, context, changes| {
            let mut source =
                git_source::edited(store, &request, key.as_ref(), self.caller(), context)
                    .map_err(|error| self.source_status(error))?;
            let ignored =
                refs.as_ref().map(|refs| branches::ignore_existing(store, &mut source, refs));
            changes.put(context, source);
            Ok(ignored.unwrap_or(0))
        });
        let (ignored, store) = committed.await?;

        let source =
            git_source::find(&store, &request.stack).map_err(|error| self.source_status(error))?;
        if request.previews.is_some() {
            git.request_poll(source.id);
        }
        Ok(SetGitSourceResponse {
            source: Some((&**source).into()),
            new_deploy_key: key.is_some(),
            warnings: warnings(&before, &request, source, ignored),
        })
    }

    /// Returns the source that `request` would store, if the user is permitted to store it.
    fn draft_source(
        &self,
        store: &Store,
        request: &SetGitSourceRequest,
        key: Option<&DeployKey>,
    ) -> Result<GitSource, Status> {
        let mut random = crate::random::bits;
        let context = &mut Context { now: SystemTime::now(), random: &mut random };
        let source = git_source::edited(store, request, key, self.caller(), context)
            .map_err(|error| self.source_status(error))?;

        let mut changes = Changes::default();
        changes.put(context, source.clone());
        self.check_changes(store, &mut changes)?;
        Ok(source)
    }

    /// Lists the refs of the repository, if `new` has another ref than its stored source, or new previews.
    /// Fails if the server responds and lacks that ref.
    async fn ask_server(&self, store: &Store, new: &GitSource) -> Result<Option<GitRefs>, Status> {
        let (stack, reference) = (&new.status.stack, &new.spec.reference);
        let is_changed = store
            .git_source(stack)
            .is_none_or(|old| (&old.spec.url, &old.spec.reference) != (&new.spec.url, reference));
        let has_new_ref = is_changed && !reference.is_empty() && new.status.follow.is_none();
        let has_new_previews = new.status.previews.is_some() && !new.environment.has_seen_branches;
        if !has_new_ref && !has_new_previews {
            return Ok(None);
        }

        let (runner, remote) = (&self.git()?.runner, GitRemote::of(new));
        let _permit = HELPERS.acquire().await;
        let Ok(Ok(refs)) = timeout(LISTING_TIMEOUT, runner.list_refs(&remote)).await else {
            return Ok(None);
        };

        if has_new_ref {
            let unchanged =
                |error| Status::invalid_argument(format!("{error}; nothing was changed"));
            let commit = machine::resolve(&refs, reference).map_err(unchanged)?;
            if is_commit_id(reference) && !refs.values().any(|head| *head == commit) {
                let found = runner.find_commit(stack, &remote, &commit, new.spec.fetch_limit());
                found.await.map_err(unchanged)?;
            }
        }
        Ok(Some(refs))
    }
}

/// Returns the warnings about `request`, which has made `source` of the state `before`. `ignored` is the
/// number of branches that get no preview yet.
fn warnings(
    before: &Store,
    request: &SetGitSourceRequest,
    source: &GitSource,
    ignored: usize,
) -> Vec<String> {
    let mut warnings = Vec::from_iter(lockout_warning(before, &request.stack, &request.add_grants));
    if request.previews.is_some() {
        warnings.extend(branches::warnings(before, source));
    }
    if ignored > 0 {
        warnings.push(format!("existing branches ({ignored}) get a preview at their next push"));
    }

    let original = before.git_source(&request.copy_from);
    let has_override_file = original.is_some_and(|own| !own.secrets.override_file.is_empty());
    if has_override_file && source.secrets.override_file.is_empty() {
        warnings.push(format!(
            "the override file of {} is not copied, because it can have values of that \
             environment; add one (--override-file)",
            request.copy_from
        ));
    }
    warnings
}
