//! The interface to `git` and to the deploy of a checkout.

use std::collections::BTreeMap;

use shoal_core::git_source::inputs;
use shoal_core::store::GitSource;
use shoal_proto::api::git_source::{BuildNode, MAX_SYNC_ATTEMPTS};
use shoal_proto::v1::{Author, FileChoices, GitDomain, GitSourceSpec, UserRole};
use shoal_rpc::auth::User;

use super::{DeployKey, GitError, GitRefs, SyncLog};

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

impl GitRemote {
    pub(super) fn of(source: &GitSource) -> Self {
        Self {
            url: source.spec.url.clone(),
            username: source.spec.username.clone(),
            token: source.secrets.token.clone(),
            ca_pem: source.spec.ca_pem.clone(),
            private_key: source.secrets.private_key.clone(),
            host_keys: source.spec.host_keys.clone(),
            is_trusted: source.owner.is_none(),
        }
    }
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
    /// Variables that act as the project's `.env`.
    pub variables: BTreeMap<String, String>,
    /// Files that are added to the checkout, by path relative to the project directory.
    pub secret_files: BTreeMap<String, Vec<u8>>,
    /// Routes that are added to the project.
    pub domains: Vec<GitDomain>,
    /// A compose file that is merged over those of the commit. Empty if there is none.
    pub override_file: String,
    /// Decisions about mounted files that a task has changed.
    pub files: FileChoices,
    /// The hash of the stack's inputs. The job ends without a deploy if the commit has the same.
    pub deployed_inputs: Option<String>,
    /// Whether a temporary error would lead to another attempt.
    pub can_retry: bool,
    /// The node that builds the images.
    pub build_node: BuildNode,
    /// Receives progress, warnings and build output.
    pub log: SyncLog,
}

impl SyncJob {
    /// Describes the source's latest sync, which runs on the named node.
    pub(super) fn new(source: &GitSource, node: &str, build_node: BuildNode, log: SyncLog) -> Self {
        let author = Author { user: source.user(), node: node.to_owned(), address: String::new() };
        Self {
            stack: source.status.stack.clone(),
            number: source.sync_number(),
            user: User { access: source.access(), ..User::new(author, UserRole::Deployer) },
            remote: GitRemote::of(source),
            commit: source.status.head.clone(),
            spec: source.spec.clone(),
            variables: source.secrets.variables.clone(),
            secret_files: source.secrets.files.clone(),
            domains: source.status.domains.clone(),
            override_file: source.secrets.override_file.clone(),
            files: source.choices.files.clone().unwrap_or_default(),
            deployed_inputs: inputs::deployed(source).map(str::to_owned),
            can_retry: source.attempt().1 < MAX_SYNC_ATTEMPTS,
            build_node,
            log,
        }
    }
}
