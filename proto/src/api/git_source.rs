//! Names and states of Git sources.

mod missing;

use std::time::{Duration, SystemTime};

use std::collections::BTreeMap;

use super::time::{std_duration, system_time};
use crate::v1::{
    CommitResult, GitCommit, GitForgeKind, GitSourceSpec, GitSourceState, GitSync, Platform,
    StackRollout, VariableTemplate,
};

/// Precedes the stack's name in the user name of its Git source.
pub const USER_PREFIX: &str = "git:";
/// The size in bytes that a commit may have, unless an admin sets another limit.
pub const DEFAULT_FETCH_LIMIT: u64 = 1 << 30;
/// The name of the compose file that a sync generates for a repository with only a Dockerfile.
pub const GENERATED_FILE: &str = "shoal.generated.yaml";
/// The name that a source's override file has in the project.
pub const OVERRIDE_FILE: &str = "shoal.override.yaml";
/// The name of the compose file that adds a source's domains to the project.
pub const DOMAINS_FILE: &str = "shoal.domains.yaml";
/// The key under which a list of refs has the name of the default branch. It is not a valid name of a
/// reference.
pub const DEFAULT_BRANCH: &str = "symref:HEAD";
/// The variable with a preview's main host name.
pub const PREVIEW_HOST_VARIABLE: &str = "SHOAL_PREVIEW_HOST";
/// The variable with the URL of that host.
pub const PREVIEW_URL_VARIABLE: &str = "SHOAL_PREVIEW_URL";

/// Returns whether `text` is the full SHA-1 or SHA-256 ID of a commit.
#[must_use]
pub fn is_commit_id(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Seconds before each further attempt of a sync. Together, they outlast most CI runs that push an
/// image for the commit.
const RETRY_DELAYS: [u64; 14] = [5, 10, 20, 30, 60, 60, 60, 60, 120, 120, 120, 180, 180, 180];
/// The attempt in which a temporary error fails a sync.
pub const MAX_SYNC_ATTEMPTS: u32 = RETRY_DELAYS.len() as u32 + 1;

/// Returns the `BuildSpec.cache_scope` of the Git source of `stack`.
#[must_use]
pub fn cache_scope(stack: &str) -> String {
    format!("[{USER_PREFIX}{stack}]")
}

/// The node that builds the images of a sync.
#[derive(Debug, Clone)]
pub enum BuildNode {
    /// The leader, which also runs the sync.
    Leader,
    /// Another node.
    Other {
        /// The node's ID.
        id: String,
        /// The node's name.
        name: String,
        /// The platform for which the node builds by default.
        platform: Platform,
    },
    /// No node can build, so a sync fails if it needs a build.
    Unavailable {
        /// The constraints that no usable node meets.
        constraints: Vec<String>,
    },
}

impl GitSourceSpec {
    /// Returns the size in bytes that a commit may have, with its submodules and LFS files.
    #[must_use]
    pub fn fetch_limit(&self) -> u64 {
        self.fetch_limit_bytes.filter(|bytes| *bytes > 0).unwrap_or(DEFAULT_FETCH_LIMIT)
    }

    /// Returns the constraints on the node that builds.
    #[must_use]
    pub fn build_constraints(&self) -> &[String] {
        self.build_nodes.as_ref().map_or(&[], |nodes| nodes.constraints.as_slice())
    }
}

impl GitCommit {
    /// Returns the first seven digits of the hash.
    #[must_use]
    pub fn short_id(&self) -> &str {
        self.id.get(..7).unwrap_or(&self.id)
    }

    /// Formats the commit as `ID "SUBJECT" by AUTHOR`, without the parts that are unknown. The
    /// subject and the author are untrusted text.
    #[must_use]
    pub fn title(&self) -> String {
        let mut title = self.short_id().to_owned();
        if !self.subject.is_empty() {
            title = format!("{title} \"{}\"", self.subject);
        }
        if !self.author.is_empty() {
            title = format!("{title} by {}", self.author);
        }
        title
    }
}

impl GitSync {
    /// Returns the full hash of the commit.
    #[must_use]
    pub fn commit_id(&self) -> &str {
        self.commit.as_ref().map_or("", |commit| &commit.id)
    }

    /// Returns when the next attempt is due, if the sync waits for one.
    #[must_use]
    pub fn retry_at(&self) -> Option<SystemTime> {
        let failed_at = self.updated_at.filter(|_| self.state() == GitSourceState::Retrying)?;
        let delay = RETRY_DELAYS.get(self.attempts.saturating_sub(1) as usize)?;
        Some(system_time(&failed_at) + Duration::from_secs(*delay))
    }
}

impl CommitResult {
    /// Returns whether another result will follow for the commit.
    #[must_use]
    pub fn is_pending(self) -> bool {
        matches!(self, Self::InProgress | Self::AwaitingApproval | Self::Retrying)
    }
}

impl GitForgeKind {
    /// Returns the product's name.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Unspecified => "unknown",
            Self::Gitea => "Gitea",
            Self::Github => "GitHub",
            Self::Gitlab => "GitLab",
        }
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

impl VariableTemplate {
    /// Returns the pieces of the value in order, or `None` if `variables` lacks one of them.
    #[must_use]
    pub fn pieces<'a>(&'a self, variables: &'a BTreeMap<String, String>) -> Option<Vec<&'a str>> {
        let mut pieces = Vec::new();
        for pair in self.parts.chunks(2) {
            pieces.push(pair[0].as_str());
            if let Some(name) = pair.get(1) {
                pieces.push(variables.get(name)?.as_str());
            }
        }
        Some(pieces)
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
