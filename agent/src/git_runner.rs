//! Connects the leader's Git sources to the engine, which fetches, and to the deploy of a checkout.

mod default_branches;
mod deploy_key;
mod fetcher;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_deploy::checkout::{self, Additions, CommitDeploy, Promotion};
use shoal_deploy::upload::trial::ParserLimit;
use shoal_engine::host::memory_limits::Helper;
use shoal_engine::{FetchError, GitClient, Node, RemoteRepository};
use shoal_manager::git::{DeployKey, GitError, GitRefs, GitRemote, GitRunner, SyncJob};
use shoal_proto::NodeId;
use shoal_proto::git_url::GitUrl;
use shoal_proto::v1::{Author, ComposeProject, ProjectFile, RemoveStackDataRequest, UserRole};
use shoal_rpc::auth::{Principal, User};
use shoal_rpc::client::Client;

use self::default_branches::DefaultBranches;
use self::fetcher::ArchiveFetcher;
use crate::api::UserApi;

/// How long the builds and the submission of a commit may take.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a node may take to delete the data of a preview.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(600);
/// GitHub, GitLab and Gitea accept a token with this user name.
const DEFAULT_USER: &str = "x-access-token";

/// The [`GitRunner`] of this node.
pub(crate) struct LocalGitRunner {
    git: GitClient,
    parser_limit: ParserLimit,
    api: OnceLock<UserApi>,
    default_branches: DefaultBranches,
}

impl LocalGitRunner {
    pub(crate) fn new(node: Node) -> Arc<Self> {
        let parser_limit = parser_limit(&node);
        Arc::new(Self {
            git: GitClient::new(node),
            parser_limit,
            api: OnceLock::new(),
            default_branches: DefaultBranches::default(),
        })
    }

    /// Sets the API that syncs call, which is created after the manager's settings.
    pub(crate) fn connect(&self, api: UserApi) {
        self.api.get_or_init(|| api);
    }

    /// Returns a client of this node's API for `user`.
    fn client(&self, user: User) -> Result<Client, GitError> {
        let api =
            self.api.get().ok_or_else(|| GitError::Transient("the agent is starting".into()))?;
        Ok(Client::new(api.transport(Principal::User(user))))
    }

    /// Returns a client for what the leader does for the source of `stack`, and the source may not do.
    fn admin_client(&self, stack: &str) -> Result<Client, GitError> {
        let author = Author { user: format!("leader for {stack}"), ..Author::default() };
        self.client(User::new(author, UserRole::Admin))
    }

    /// Returns the short name of the branch or tag that `reference` selects.
    async fn reference_name(
        &self,
        remote: &GitRemote,
        reference: &str,
    ) -> Result<String, GitError> {
        let known = || self.default_branches.short_name(&remote.url, reference);
        // A new leader can start a sync before its first poll.
        if known().is_none() {
            self.list_refs(remote).await?;
        }
        Ok(known().unwrap_or_default())
    }
}

#[tonic::async_trait]
impl GitRunner for LocalGitRunner {
    async fn list_refs(&self, remote: &GitRemote) -> Result<GitRefs, GitError> {
        let listed = self.git.list_refs(&repository(remote)?).await;
        let refs = listed.map_err(|error| convert(remote, &error))?;
        self.default_branches.record(&remote.url, &refs);
        Ok(refs)
    }

    async fn sync(&self, job: SyncJob) -> Result<(), GitError> {
        let client = self.client(job.user.clone())?;
        let admin = self.admin_client(&job.stack)?;
        let (spec, log, remote) = (job.spec, job.log, repository(&job.remote)?);
        log.line(&format!("Fetching {}", remote.url));
        let fetch_limit = spec.fetch_limit();
        let wanted = (spec.reference.as_str(), job.commit.as_str());
        let project = Some(spec.directory.as_str());
        let fetched =
            self.git.fetch_files(&job.cache_name, &remote, wanted, fetch_limit, project).await;
        let (commit, archive) = fetched.map_err(|error| convert(&job.remote, &error))?;
        log.set_commit(commit.clone());

        let (preview_host, preview_url) =
            job.preview.map(|preview| (preview.host, preview.url)).unwrap_or_default();
        log.unmask_hosts(&[preview_host.clone(), preview_url.clone()]);
        let additions = Additions {
            preview_host,
            preview_url,
            commit: commit.id.clone(),
            reference: self.reference_name(&job.remote, &spec.reference).await?,
            domains: job.domains,
            override_file: job.override_file,
        };
        let secret_file = |(path, content)| ProjectFile { path, content, executable: false };
        let results = log.clone();
        let masks = log.clone();
        let grants = job.user.access.grants.clone();
        let request = CommitDeploy {
            stack: job.stack,
            sync: job.number,
            commit,
            archive: archive.descriptor().map_err(|error| convert(&job.remote, &error))?,
            fetcher: Box::new(ArchiveFetcher { archive, remote: job.remote, grants }),
            fetch_limit,
            build_node: job.build_node,
            promotion: job.release.map(|release| Promotion {
                release,
                rebuild: job.rebuild,
                admin,
            }),
            directory: spec.directory,
            project: ComposeProject {
                files: job.secret_files.into_iter().map(secret_file).collect(),
                compose_files: spec.compose_files,
                env_files: spec.env_files,
                profiles: spec.profiles,
                variables: job.variables,
            },
            additions,
            choices: job.files,
            requires_approval: spec.require_approval,
            parser_limit: self.parser_limit.clone(),
            deployed_inputs: job.deployed_inputs,
            report_inputs: Box::new(move |hash| results.set_inputs(hash)),
            report_hosts: Box::new(move |hosts| masks.unmask_hosts(&hosts)),
            can_retry: job.can_retry,
            log: Arc::new(move |line: &str| log.line(line)),
        };

        match tokio::time::timeout(DEPLOY_TIMEOUT, checkout::deploy(client, request)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) if error.is_transient => Err(GitError::Transient(error.message)),
            Ok(Err(error)) => Err(GitError::Permanent(error.message)),
            Err(_) => Err(GitError::Permanent(format!(
                "the build timed out after {} minutes",
                DEPLOY_TIMEOUT.as_secs() / 60
            ))),
        }
    }

    async fn find_commit(
        &self,
        stack: &str,
        remote: &GitRemote,
        commit: &str,
        fetch_limit: u64,
    ) -> Result<(), GitError> {
        let fetched =
            self.git.fetch(stack, &repository(remote)?, commit, commit, fetch_limit).await;
        fetched.map(drop).map_err(|error| {
            let cause = convert(remote, &error);
            GitError::Permanent(format!("cannot get commit {commit} from the repository: {cause}"))
        })
    }

    async fn clean_up(
        &self,
        node: NodeId,
        request: RemoveStackDataRequest,
    ) -> Result<(), GitError> {
        let mut client = self.admin_client(&request.stack)?.for_node(&node.to_string());
        let removed = client.volumes.remove_stack_data(request);
        match tokio::time::timeout(CLEANUP_TIMEOUT, removed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(GitError::Transient(status.message().to_owned())),
            Err(elapsed) => Err(GitError::Transient(elapsed.to_string())),
        }
    }

    async fn scan_host_keys(&self, remote: &GitRemote) -> Result<Vec<String>, GitError> {
        self.git.scan_host_keys(&repository(remote)?).await.map_err(|error| convert(remote, &error))
    }

    async fn generate_key(&self, comment: &str) -> Result<DeployKey, GitError> {
        deploy_key::generate(comment)
            .map_err(|_| GitError::Transient("cannot generate random bytes".into()))
    }
}

/// Returns the node's memory limit for parsing commits and uploaded projects.
pub(crate) fn parser_limit(node: &Node) -> ParserLimit {
    let limit = node.memory_limits.helper(Helper::ComposeParser);
    ParserLimit { bytes: limit.bytes, description: limit.to_string() }
}

fn repository(remote: &GitRemote) -> Result<RemoteRepository, GitError> {
    let GitRemote { url, username, token, ca_pem, private_key, host_keys, is_trusted } =
        remote.clone();
    let parts = url.parse::<GitUrl>().map_err(|error| GitError::Permanent(error.to_string()))?;
    let user = if username.is_empty() { DEFAULT_USER } else { &username };
    let basic_auth = (!token.is_empty()).then(|| STANDARD.encode(format!("{user}:{token}")));
    Ok(RemoteRepository { url, parts, basic_auth, ca_pem, private_key, host_keys, is_trusted })
}

/// Converts a fetch error, and redacts the remote's token from its message.
fn convert(remote: &GitRemote, error: &FetchError) -> GitError {
    let message = match remote.token.as_str() {
        "" => error.to_string(),
        token => error.to_string().replace(token, "***"),
    };
    if error.is_permanent() { GitError::Permanent(message) } else { GitError::Transient(message) }
}
