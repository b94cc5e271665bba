//! Git sources as store objects. They reference nothing, because a source exists before its stack.
//! See [`crate::git_source`].

use std::sync::Arc;

use shoal_proto::GitSourceId;
use shoal_proto::api::git_source::{MAX_SYNC_ATTEMPTS, USER_PREFIX};
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{
    self, Access, GitEnvironment, GitInputs, GitSecrets, GitSourceRecord, GitSourceSpec,
    GitSourceState, GitSyncChoices, ObjectKind, StackPlan, UserRole,
};

use super::{ConvertError, Key, Meta, Stack, Store};

/// The repository from which a stack is deployed.
#[derive(Debug, Clone, PartialEq)]
pub struct GitSource {
    /// The source's ID.
    pub id: GitSourceId,
    /// Version and timestamps.
    pub meta: Meta,
    /// The settings.
    pub spec: GitSourceSpec,
    /// The part that clients see, without the fields that are derived from the others here.
    pub status: v1::GitSource,
    /// Credentials, variables and secret files.
    pub secrets: GitSecrets,
    /// The permissions of the deployer who set the URL, or `None` for an admin.
    pub owner: Option<Access>,
    /// Decisions for the requested sync.
    pub choices: GitSyncChoices,
    /// The plan that waits for approval.
    pub plan: Option<StackPlan>,
    /// The end of the latest sync's log.
    pub log: String,
    /// See [`crate::git_source::inputs`].
    pub inputs: GitInputs,
    /// See [`crate::git_source::follow`] and [`crate::git_source::branches`].
    pub environment: GitEnvironment,
}

impl GitSource {
    /// Returns the name of the user as which the source acts.
    #[must_use]
    pub fn user(&self) -> String {
        format!("{USER_PREFIX}{}", self.status.stack)
    }

    /// Returns the permissions with which the source acts.
    #[must_use]
    pub fn access(&self) -> Access {
        Access {
            role: UserRole::Deployer.into(),
            stacks: vec![self.status.stack.clone()],
            grants: self.status.grants.clone(),
        }
    }

    /// Returns the placement constraints that the source's tasks and builds must meet.
    #[must_use]
    pub fn imposed_constraints(&self) -> Vec<String> {
        shoal_proto::api::grant::imposed_constraints(&self.status.grants)
    }

    /// Returns whether polls and syncs are suspended.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        !self.status.suspension.is_empty()
    }

    /// Returns whether the source is the preview of a branch.
    #[must_use]
    pub fn is_preview(&self) -> bool {
        self.status.preview.is_some()
    }

    /// Returns whether the source is a preview that is being removed.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.status.preview.as_ref().is_some_and(|preview| !preview.removal.is_empty())
    }

    /// Returns whether the source follows a stack that has nothing for it to deploy.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.status.follow.as_ref().is_some_and(|follow| follow.is_blocked)
    }

    /// Returns whether the source is to deploy `image`, because the stack that it follows has built it.
    #[must_use]
    pub fn promotes(&self, image: &str) -> bool {
        let mut builds = self.environment.promoted.iter().flat_map(|release| &release.builds);
        let digest = image.split_once('@').map(|(_, digest)| digest);
        digest.is_some_and(|digest| builds.any(|build| build.digest == digest))
    }

    /// Returns whether the source has changed since its last poll.
    #[must_use]
    pub fn needs_poll(&self) -> bool {
        self.status.polled_generation < self.status.generation
    }

    /// Returns whether the latest sync is for the current commit and generation.
    #[must_use]
    pub fn has_current_sync(&self) -> bool {
        let wanted = (self.status.head.as_str(), self.status.generation);
        self.status.sync.as_ref().is_some_and(|sync| (sync.commit_id(), sync.generation) == wanted)
    }

    /// Returns the number of the latest sync, or 0 if there is none.
    #[must_use]
    pub fn sync_number(&self) -> u64 {
        self.status.sync.as_ref().map_or(0, |sync| sync.number)
    }

    /// Returns the numbers of the latest sync and of its latest attempt.
    #[must_use]
    pub fn attempt(&self) -> (u64, u32) {
        self.status.sync.as_ref().map_or((0, 0), |sync| (sync.number, sync.attempts))
    }

    /// Returns the state of the latest sync.
    #[must_use]
    pub fn sync_state(&self) -> GitSourceState {
        self.status.sync.as_ref().map(|sync| sync.state()).unwrap_or_default()
    }

    /// Returns whether the hold names another operation, for which the sync waits a limited time.
    fn is_waiting(&self) -> bool {
        self.status.sync.as_ref().is_some_and(|sync| sync.waiting_since.is_some())
    }

    /// Summarizes what the source is doing.
    #[must_use]
    pub fn state(&self) -> GitSourceState {
        use GitSourceState::{AwaitingApproval, Building, Deploying, Pending};
        match self.sync_state() {
            state @ (Building | AwaitingApproval | Deploying) => state,
            _ if self.is_suspended() => GitSourceState::Suspended,
            _ if self.needs_poll() => Pending,
            _ if self.is_blocked() => GitSourceState::Held,
            _ if self.status.unreachable_since.is_some() => GitSourceState::Unreachable,
            _ if !self.has_current_sync() => Pending,
            _ if !self.status.hold.is_empty() && !self.is_waiting() => GitSourceState::Held,
            state => state,
        }
    }
}

impl Store {
    /// Returns all Git sources in ID order.
    pub fn git_sources(&self) -> impl Iterator<Item = &Arc<GitSource>> {
        self.tables.git_sources.values()
    }

    /// Returns the Git source with the given ID.
    #[must_use]
    pub fn git_source_by_id(&self, id: GitSourceId) -> Option<&Arc<GitSource>> {
        self.tables.git_sources.get(&id)
    }

    /// Returns the Git source of the named stack.
    #[must_use]
    pub fn git_source(&self, stack: &str) -> Option<&Arc<GitSource>> {
        match self.claims.name(ObjectKind::GitSource, stack)? {
            Key::GitSource(id) => self.git_source_by_id(id),
            _ => None,
        }
    }
}

/// Returns the stored form of the public part.
fn stored(source: &GitSource) -> v1::GitSource {
    v1::GitSource {
        id: source.id.to_string(),
        meta: Some((&source.meta).into()),
        spec: Some(source.spec.clone()),
        ..source.status.clone()
    }
}

impl From<&GitSource> for v1::GitSource {
    fn from(source: &GitSource) -> Self {
        Self {
            has_override_file: !source.secrets.override_file.is_empty(),
            has_token: !source.secrets.token.is_empty(),
            variables: source.secrets.variables.keys().cloned().collect(),
            secret_files: source.secrets.files.keys().cloned().collect(),
            state: source.state().into(),
            retry_at: source.status.sync.as_ref().and_then(v1::GitSync::retry_at).map(timestamp),
            max_attempts: MAX_SYNC_ATTEMPTS,
            ..stored(source)
        }
    }
}

impl From<&GitSource> for GitSourceRecord {
    fn from(source: &GitSource) -> Self {
        Self {
            source: Some(stored(source)),
            secrets: Some(source.secrets.clone()),
            owner: source.owner.clone(),
            choices: Some(source.choices.clone()),
            plan: source.plan.clone(),
            log: source.log.clone(),
            inputs: Some(source.inputs.clone()).filter(|inputs| *inputs != GitInputs::default()),
            environment: Some(source.environment.clone())
                .filter(|environment| *environment != GitEnvironment::default()),
        }
    }
}

impl TryFrom<GitSourceRecord> for GitSource {
    type Error = ConvertError;

    fn try_from(record: GitSourceRecord) -> Result<Self, ConvertError> {
        let mut status = record.source.unwrap_or_default();
        Ok(Self {
            id: std::mem::take(&mut status.id).parse()?,
            meta: status.meta.take().into(),
            spec: status.spec.take().unwrap_or_default(),
            status,
            secrets: record.secrets.unwrap_or_default(),
            owner: record.owner,
            choices: record.choices.unwrap_or_default(),
            plan: record.plan,
            log: record.log,
            inputs: record.inputs.unwrap_or_default(),
            environment: record.environment.unwrap_or_default(),
        })
    }
}

impl Stack {
    /// Returns the stack whose data this preview has yet to start copying.
    #[must_use]
    pub fn awaited_original(&self) -> Option<&str> {
        let origin = self.spec.clone_origin.as_ref()?;
        origin.preview.as_ref()?.awaits_data.then_some(&origin.stack)
    }
}
