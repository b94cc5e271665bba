//! The interface to `git` and to the deploy of a checkout.

use std::collections::BTreeMap;

use shoal_proto::v1::{FileChoices, GitSourceSpec};
use shoal_rpc::auth::User;

use super::SyncLog;

/// Commit IDs by `HEAD`, `refs/heads/NAME` or `refs/tags/NAME`. Annotated tags are peeled.
pub type GitRefs = BTreeMap<String, String>;

/// Runs `git` and deploys checkouts. Every call has a time limit, and dropping its future ends its
/// processes.
#[tonic::async_trait]
pub trait GitRunner: Send + Sync {
    /// Lists the branches and tags of a repository.
    async fn list_refs(&self, remote: &GitRemote) -> Result<GitRefs, GitError>;

    /// Fetches, builds and submits a commit. Does not wait for the rollout.
    ///
    /// Its plan and deploy requests must carry `git_sync` and `source.commit`. The leader sets their
    /// other options, and refuses them if the commit needs approval or is no longer wanted.
    async fn sync(&self, job: SyncJob) -> Result<(), GitError>;

    /// Returns the keys that an SSH server presents, each as `TYPE BASE64`.
    async fn scan_host_keys(&self, remote: &GitRemote) -> Result<Vec<String>, GitError>;

    /// Generates an SSH key pair.
    async fn generate_key(&self, comment: &str) -> Result<DeployKey, GitError>;
}

/// A repository and its credentials. Sources with equal remotes share their polls.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GitRemote {
    /// See [`GitSourceSpec::url`].
    pub url: String,
    /// User name for HTTP(S). Empty for the default.
    pub username: String,
    /// Token for HTTP(S). Empty for a public repository.
    pub token: String,
    /// Certificates of a private CA.
    pub ca_pem: String,
    /// The deploy key in OpenSSH format.
    pub private_key: String,
    /// The pinned SSH host keys, each as `TYPE BASE64`.
    pub host_keys: Vec<String>,
    /// Whether an admin chose the URL, which may then name the manager's own addresses.
    pub is_trusted: bool,
}

/// An SSH key pair in OpenSSH format.
#[derive(Clone)]
pub struct DeployKey {
    /// The contents of the key file.
    pub private: String,
    /// One line for `authorized_keys`.
    pub public: String,
}

/// A commit to deploy.
pub struct SyncJob {
    /// Stack name.
    pub stack: String,
    /// The value for `DeployStackRequest.git_sync`.
    pub number: u64,
    /// The deployer as which every API call must be made.
    pub user: User,
    /// The repository.
    pub remote: GitRemote,
    /// Full ID of the commit.
    pub commit: String,
    /// The source's settings.
    pub spec: GitSourceSpec,
    /// Variables for interpolation. They take precedence over env files.
    pub variables: BTreeMap<String, String>,
    /// Files that are added to the checkout, by path relative to the project directory.
    pub secret_files: BTreeMap<String, Vec<u8>>,
    /// Decisions about mounted files that a task has changed.
    pub files: FileChoices,
    /// Receives progress, warnings and build output.
    pub log: SyncLog,
}

/// The failure of a [`GitRunner`]. The message must not contain credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GitError {
    /// Another attempt may succeed, as after a network error or a concurrent change of the stack.
    #[error("{0}")]
    Transient(String),
    /// The commit or the source's settings are at fault.
    #[error("{0}")]
    Permanent(String),
}
