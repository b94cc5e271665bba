//! Names and states of Git sources.

use super::time::std_duration;
use crate::v1::{GitCommit, GitSourceState, GitSync, StackRollout};

/// Precedes the stack's name in the user name of its Git source.
pub const USER_PREFIX: &str = "git:";
/// The name of the compose file that a sync generates for a repository with only a Dockerfile.
pub const GENERATED_FILE: &str = "shoal.generated.yaml";
/// The name that a source's override file has in the project.
pub const OVERRIDE_FILE: &str = "shoal.override.yaml";
/// The name of the compose file that adds a source's domains to the project.
pub const DOMAINS_FILE: &str = "shoal.domains.yaml";

impl GitCommit {
    /// Returns the first seven digits of the hash.
    #[must_use]
    pub fn short_id(&self) -> &str {
        self.id.get(..7).unwrap_or(&self.id)
    }
}

impl GitSync {
    /// Returns the full hash of the commit.
    #[must_use]
    pub fn commit_id(&self) -> &str {
        self.commit.as_ref().map_or("", |commit| &commit.id)
    }
}

impl GitSourceState {
    /// Returns the state's name for tables and messages.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Pending => "pending",
            Self::Building => "building",
            Self::AwaitingApproval => "awaiting approval",
            Self::Deploying => "deploying",
            Self::Synced => "synced",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Retrying => "retrying",
            Self::Canceled => "canceled",
            Self::Suspended => "suspended",
            Self::Held => "held",
            Self::Unreachable => "unreachable",
        }
    }
}

impl StackRollout {
    /// Returns whether a Git source has started the rollout.
    #[must_use]
    pub fn is_git_sync(&self) -> bool {
        self.author.as_ref().is_some_and(|author| author.user.starts_with(USER_PREFIX))
    }

    /// Returns whether the rollout is in progress, has a time limit, and is undone if it fails.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        let options = self.options.filter(|options| options.rollback_on_failure);
        let limit = options.and_then(|options| options.timeout);
        self.is_active() && limit.is_some_and(|limit| !std_duration(&limit).is_zero())
    }
}
