//! The cluster's side of Git webhooks, whose senders have no token.

use shoal_proto::v1::PollGitSourceRequest;
use shoal_proto::v1::git_sources_client::GitSourcesClient;
use tonic::Status;

use super::Gate;

impl Gate {
    /// Returns the secret with which the webhooks of `stack` are signed, if it has a Git source.
    #[must_use]
    pub fn webhook_secret(&self, stack: &str) -> Option<String> {
        let secret = self.raft.store().git_source(stack)?.secrets.webhook_secret.clone();
        (!secret.is_empty()).then_some(secret)
    }

    /// Makes the leader poll the Git source of `stack`, after a verified webhook.
    ///
    /// # Errors
    /// Returns `Unavailable` if there is no leader.
    pub async fn poll_git_source(&self, stack: String) -> Result<(), Status> {
        let mut leader = GitSourcesClient::new(self.leader.clone());
        leader.poll_git_source(PollGitSourceRequest { stack }).await.map(drop)
    }
}
