//! Reads a cluster's Git sources, and requests the sites that they deploy.

use shoal_proto::v1::git_sources_client::GitSourcesClient;
use shoal_proto::v1::{GitSource, ListGitSourcesRequest};

use crate::api_client::call;
use crate::{Agent, Host, Output};

impl Agent {
    /// Lists the Git sources, or returns nothing if the request fails.
    #[must_use]
    pub fn git_sources(&self) -> Vec<GitSource> {
        let listed = call(self, async |client| {
            let mut service = GitSourcesClient::new(client.transport());
            Ok(service.list_git_sources(ListGitSourcesRequest {}).await?.into_inner().sources)
        });
        listed.unwrap_or_default()
    }

    /// Returns the Git source of `stack`.
    #[must_use]
    pub fn git_source(&self, stack: &str) -> Option<GitSource> {
        self.git_sources().into_iter().find(|source| source.stack == stack)
    }

    /// Returns the Git source that is the preview of `branch`.
    #[must_use]
    pub fn preview(&self, branch: &str) -> Option<GitSource> {
        self.git_sources()
            .into_iter()
            .find(|source| source.preview.as_ref().is_some_and(|preview| preview.branch == branch))
    }
}

impl Host {
    /// Requests `url` from the ingress of `node` with curl's `options`, and accepts any certificate.
    /// The output is empty if the response is an error.
    #[must_use]
    pub fn visit(&self, node: &Agent, url: &str, options: &[&str]) -> Output {
        let route = format!("::{}:", node.host.address());
        let mut curl = self.command("curl");
        curl.args(["-fsSk", "-m", "10", "--noproxy", "*", "--connect-to", &route]);
        Output::of(curl.args(options).arg(url))
    }
}
