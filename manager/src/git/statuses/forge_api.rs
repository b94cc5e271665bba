//! Posts a commit status to Gitea, GitHub or GitLab.
//!
//! Anyone who can read the repository sees a status, and an error can quote a secret. Descriptions are
//! therefore fixed texts, and the failure rates of a traffic verdict. Its counts would publish the
//! site's traffic.

mod gitlab;
#[cfg(test)]
mod tests;

use reqwest::StatusCode;
use serde_json::{Value, json};
use shoal_core::store::GitSource;
use shoal_proto::git_url::{GitScheme, GitUrl};
use shoal_proto::v1::{CommitResult, CommitStatus, GitForgeKind};

/// Maximum length of a URL in a description.
const MAX_URL_LEN: usize = 128;

/// Why a status was not posted. Viewers read the message, so it has nothing of a response's body.
#[derive(Debug, thiserror::Error)]
pub(super) enum PostError {
    #[error("the source's CA is not a valid certificate")]
    Ca,
    #[error(
        "cannot reach the server; check the forge URL, and add a private CA if it has one \
         (--git-ca)"
    )]
    Unreachable,
    #[error("the server responded with {0}{advice}", advice = advice(*.0))]
    Rejected(StatusCode),
}

fn advice(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "; the status token is wrong or has expired",
        StatusCode::FORBIDDEN => "; check that the status token may write commit statuses",
        StatusCode::NOT_FOUND => "; check the forge URL, and the token's access to the repository",
        _ if status.is_redirection() => "; use the exact URLs, because no redirect is followed",
        _ => "",
    }
}

/// Where and how a source posts its statuses.
#[derive(Clone, PartialEq)]
pub(super) struct ForgeApi {
    kind: GitForgeKind,
    /// The repository's URL in the API.
    repository_url: String,
    /// The source's branch or tag. Empty for the default branch.
    reference: String,
    token: String,
    ca_pem: String,
    /// The name of the status. Stacks that share a repository each have their own.
    context: String,
    /// The source's page in the dashboard, if that has a domain.
    link: Option<String>,
    /// The address of a preview, which takes the place of `link`. Empty if it has none.
    preview_url: Option<String>,
}

impl ForgeApi {
    /// Returns the API of a source that posts statuses.
    pub(super) fn of(source: &GitSource, dashboard_url: Option<&str>) -> Option<Self> {
        let forge = source.status.forge.as_ref()?;
        let stack = &source.status.stack;
        let repository = source.spec.url.parse().ok()?;
        let preview = source.status.preview.as_ref();
        // A branch has one status, whatever its preview's stack is called.
        let context = match preview {
            Some(preview) => format!("shoal/{}/preview", preview.parent),
            None => format!("shoal/{stack}"),
        };
        Some(Self {
            kind: forge.kind(),
            repository_url: repository_url(forge.kind(), &forge.api_url, &repository),
            reference: source.spec.reference.clone(),
            token: source.secrets.status_token.clone(),
            ca_pem: source.spec.ca_pem.clone(),
            context,
            preview_url: preview.map(|preview| preview.url.clone()),
            link: dashboard_url.map(|url| format!("{url}/stacks/{stack}/git")),
        })
    }

    /// Posts `status`. Follows no redirect, which could take the token elsewhere.
    pub(super) async fn post(&self, status: &CommitStatus) -> Result<(), PostError> {
        let client = crate::oidc::client(&self.ca_pem).map_err(|_| PostError::Ca)?;
        let mut body = self.body(status);
        if self.kind == GitForgeKind::Gitlab {
            self.gitlab_pipeline(&client, &status.commit).await?.add_to(&mut body);
        }

        let request = client.post(format!("{}/statuses/{}", self.repository_url, status.commit));
        let sent = request.bearer_auth(&self.token).json(&body).send().await;
        let code = sent.map_err(|_| PostError::Unreachable)?.status();

        // GitLab refuses to move a status from pending to pending.
        let is_repeated = self.kind == GitForgeKind::Gitlab
            && status.result().is_pending()
            && code == StatusCode::BAD_REQUEST;
        if code.is_success() || is_repeated { Ok(()) } else { Err(PostError::Rejected(code)) }
    }

    fn body(&self, status: &CommitStatus) -> Value {
        let mut body = json!({
            "state": state(self.kind, status.result()),
            "context": self.context,
            "description": description(status),
        });
        let is_served = matches!(status.result(), CommitResult::Deployed | CommitResult::Unchanged);
        let preview_url = self.preview_url.as_ref().filter(|_| is_served);
        if let Some(link) = preview_url.filter(|url| !url.is_empty()).or(self.link.as_ref()) {
            body["target_url"] = json!(link);
        }
        if let Some(url) = preview_url {
            body["description"] = json!(match url.as_str() {
                "" => "Deployed without an address; add a route to compose.preview.yaml".to_owned(),
                url => format!("Preview at {url:.MAX_URL_LEN$}"),
            });
        }
        body
    }
}

fn repository_url(kind: GitForgeKind, api_url: &str, repository: &GitUrl) -> String {
    let path = repository.path.trim_matches('/');
    let path = path.strip_suffix(".git").unwrap_or(path);
    let mut segments: Vec<&str> = path.split('/').collect();

    if kind != GitForgeKind::Gitlab {
        let owner_and_name = segments.split_off(segments.len().saturating_sub(2));
        return format!("{api_url}/repos/{}", owner_and_name.join("/"));
    }

    // A project can be in nested groups. The path below which GitLab is installed is not part of it.
    let root = api_url.split('/').skip(3).take_while(|segment| *segment != "api");
    let root: Vec<&str> = root.filter(|_| repository.scheme != GitScheme::Ssh).collect();
    let project = segments.strip_prefix(root.as_slice()).unwrap_or(&segments);
    format!("{api_url}/projects/{}", project.join("%2F"))
}

/// Returns the server's name for the state of a commit with `result`.
fn state(kind: GitForgeKind, result: CommitResult) -> &'static str {
    use CommitResult::{
        AwaitingApproval, Canceled, Deployed, Failed, InProgress, Rejected, Retrying, RolledBack,
        Unchanged, Unspecified,
    };
    match (result, kind) {
        (Unspecified | InProgress | AwaitingApproval | Retrying, _) => "pending",
        (Deployed | Unchanged, _) => "success",
        (Failed | RolledBack, GitForgeKind::Gitlab) => "failed",
        (Failed | RolledBack, _) => "failure",
        (Rejected | Canceled, GitForgeKind::Gitlab) => "canceled",
        (Rejected | Canceled, GitForgeKind::Gitea) => "warning",
        // GitHub has no neutral state that is final.
        (Rejected | Canceled, _) => "error",
    }
}

/// Describes a status within the 140 characters that GitHub accepts.
fn description(status: &CommitStatus) -> String {
    let result = status.result();
    match status.traffic {
        Some(verdict) if verdict.is_failure() => {
            format!("{} ({})", describe_result(result), verdict.rates())
        }
        Some(verdict) if result == CommitResult::Deployed => {
            format!("Deployed with errors, but no verdict ({})", verdict.rates())
        }
        _ => describe_result(result).to_owned(),
    }
}

fn describe_result(result: CommitResult) -> &'static str {
    match result {
        CommitResult::Unspecified | CommitResult::InProgress => "Deploying",
        CommitResult::AwaitingApproval => "Waiting for approval",
        CommitResult::Retrying => "Retrying after a temporary error",
        CommitResult::Deployed => "Deployed",
        CommitResult::Unchanged => "Nothing to deploy",
        CommitResult::Failed => "Failed",
        CommitResult::RolledBack => "Failed and rolled back",
        CommitResult::Rejected => "Rejected",
        CommitResult::Canceled => "Canceled, or replaced by a newer commit",
    }
}
