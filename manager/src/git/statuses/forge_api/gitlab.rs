//! Selects the pipeline for a status in GitLab.
//!
//! There, a status is a job of a pipeline: by default of the commit's newest, on any branch. A result
//! must go to the pipeline that has the pending job, or that pipeline never ends. GitLab is asked for
//! it, so that neither a lost response nor a new leader loses it.

use reqwest::{Client, Url};
use serde_json::{Value, json};

use super::{ForgeApi, PostError};
use crate::alerts::webhook::read_body;

const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The pipeline that gets a status.
pub(super) struct Pipeline {
    /// Its branch or tag.
    reference: Option<String>,
    /// Without an ID, GitLab takes the newest pipeline of the reference, or creates one.
    id: Option<u64>,
}

impl Pipeline {
    pub(super) fn add_to(self, body: &mut Value) {
        if let Some(reference) = self.reference {
            body["ref"] = json!(reference);
        }
        if let Some(id) = self.id {
            body["pipeline_id"] = json!(id);
        }
    }
}

impl ForgeApi {
    /// Returns the pipeline in which this source's status of `commit` is pending, or else that of the
    /// source's branch or tag.
    pub(super) async fn gitlab_pipeline(
        &self,
        client: &Client,
        commit: &str,
    ) -> Result<Pipeline, PostError> {
        let path = format!("/repository/commits/{commit}/statuses");
        let query = [("name", self.context.as_str()), ("all", "true"), ("per_page", "100")];
        let statuses = self.get(client, &path, &query).await?;
        let mut statuses = statuses.as_array().into_iter().flatten();
        if let Some(pending) = statuses.find(|status| status["status"] == "pending") {
            let reference = pending["ref"].as_str().map(str::to_owned);
            return Ok(Pipeline { reference, id: pending["pipeline_id"].as_u64() });
        }

        let reference = match self.reference.as_str() {
            "" | "HEAD" => {
                let project = self.get(client, "", &[]).await?;
                project["default_branch"].as_str().map(str::to_owned)
            }
            name => {
                let short = name.strip_prefix("refs/heads/").or(name.strip_prefix("refs/tags/"));
                Some(short.unwrap_or(name).to_owned())
            }
        };
        Ok(Pipeline { reference, id: None })
    }

    /// Reads a document below the repository's URL.
    async fn get(
        &self,
        client: &Client,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<Value, PostError> {
        let url = Url::parse_with_params(&format!("{}{path}", self.repository_url), query);
        let request = client.get(url.map_err(|_| PostError::Unreachable)?);
        let sent = request.bearer_auth(&self.token).send().await;
        let response = sent.map_err(|_| PostError::Unreachable)?;
        if !response.status().is_success() {
            return Err(PostError::Rejected(response.status()));
        }

        let body = read_body(response, MAX_RESPONSE_BYTES).await;
        serde_json::from_slice(&body).map_err(|_| PostError::Unreachable)
    }
}
