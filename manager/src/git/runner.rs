//! The interface to `git` and to the deploy of a checkout.

use std::collections::BTreeMap;

use shoal_core::git_source::{branches, inputs};
use shoal_core::store::{GitSource, Store};
use shoal_proto::NodeId;
use shoal_proto::api::git_source::{BuildNode, MAX_SYNC_ATTEMPTS};
use shoal_proto::v1::{
    Author, FileChoices, GitDomain, GitRelease, GitSourceSpec, RemoveStackDataRequest, UserRole,
};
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

    /// Checks that the repository of the source of `stack` has the commit with the full ID `commit`.
    async fn find_commit(
        &self,
        stack: &str,
        remote: &GitRemote,
        commit: &str,
        fetch_limit: u64,
    ) -> Result<(), GitError>;

    /// Deletes what a removed preview has left on `node`.
    async fn clean_up(&self, node: NodeId, request: RemoveStackDataRequest)
    -> Result<(), GitError>;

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
    pub(crate) fn of(source: &GitSource) -> Self {
        let has_deployers_url = source.owner.is_some()
            || source.status.preview.as_ref().is_some_and(|preview| preview.has_deployers_url);
        Self {
            url: source.spec.url.clone(),
            username: source.spec.username.clone(),
            token: source.secrets.token.clone(),
            ca_pem: source.spec.ca_pem.clone(),
            private_key: source.secrets.private_key.clone(),
            host_keys: source.spec.host_keys.clone(),
            is_trusted: !has_deployers_url,
        }
    }
}

/// Where a preview is served.
pub struct PreviewAddress {
    /// The main host name.
    pub host: String,
    /// The URL of that host.
    pub url: String,
}

/// A commit to deploy.
pub struct SyncJob {
    /// Stack name.
    pub stack: String,
    /// The name under which the leader caches the repository. The previews of a stack share one.
    pub cache_name: String,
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
    /// The images to deploy instead of building any, if the source follows a stack.
    pub release: Option<GitRelease>,
    /// The services that may be built in spite of `release`.
    pub rebuild: Vec<String>,
    /// Set for the preview of a branch.
    pub preview: Option<PreviewAddress>,
    /// Receives progress, warnings and build output.
    pub log: SyncLog,
}

impl SyncJob {
    /// Describes the source's latest sync, which runs on the named node.
    pub(super) fn new(
        store: &Store,
        source: &GitSource,
        node: &str,
        build_node: BuildNode,
        log: SyncLog,
    ) -> Self {
        let author = Author { user: source.user(), node: node.to_owned(), address: String::new() };
        let preview = source.status.preview.as_ref();
        let cache_name = match preview {
            Some(preview) => format!("previews of {}", preview.parent),
            None => source.status.stack.clone(),
        };
        let release = source.environment.promoted.clone();
        let mut spec = source.spec.clone();
        if let Some(release) = &release {
            spec.reference.clone_from(&release.reference);
        }

        Self {
            stack: source.status.stack.clone(),
            cache_name,
            number: source.sync_number(),
            user: User { access: source.access(), ..User::new(author, UserRole::Deployer) },
            remote: GitRemote::of(source),
            commit: source.status.head.clone(),
            spec,
            variables: source.secrets.variables.clone(),
            secret_files: source.secrets.files.clone(),
            domains: source.status.domains.clone(),
            override_file: source.secrets.override_file.clone(),
            files: source.choices.files.clone().unwrap_or_default(),
            deployed_inputs: inputs::deployed(source).map(str::to_owned),
            can_retry: source.attempt().1 < MAX_SYNC_ATTEMPTS,
            build_node,
            release,
            rebuild: source
                .status
                .follow
                .iter()
                .flat_map(|follow| follow.rebuild.clone())
                .collect(),
            preview: preview.map(|preview| PreviewAddress {
                host: preview.host.clone(),
                url: branches::base_url(store, &preview.host),
            }),
            log,
        }
    }
}
