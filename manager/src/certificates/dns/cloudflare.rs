//! Changes TXT records through version 4 of Cloudflare's API.

use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};

use super::ProviderError;
use super::provider::Action;
use crate::alerts::webhook::{self, WebhookError};

pub(super) const URL: &str = "https://api.cloudflare.com/client/v4";
/// Time for a record to reach the data centers that the propagation check does not see.
pub(super) const ANYCAST_DELAY: Duration = Duration::from_secs(10);
/// The lowest TTL that all plans allow, in seconds.
const TTL: u32 = 60;
const MAX_RESPONSE_BYTES: usize = 1 << 20;

pub(super) struct Cloudflare {
    pub(super) url: String,
    pub(super) token: String,
}

impl Cloudflare {
    pub(super) async fn apply(
        &self,
        action: Action,
        name: &str,
        value: &str,
    ) -> Result<(), ProviderError> {
        let client = webhook::client()?;
        let zone = self.zone_id(&client, name).await?;
        let url = format!("{}/zones/{zone}/dns_records", self.url);
        let query = [("type", "TXT"), ("name", name), ("per_page", "1000")];
        let existing = ids(&self.call(client.get(&url).query(&query)).await?, "content", value);
        if action == Action::Delete {
            for id in existing {
                self.call(client.delete(format!("{url}/{id}"))).await?;
            }
        } else if existing.is_empty() {
            let content = format!("\"{value}\"");
            let record = json!({"type": "TXT", "name": name, "content": content, "ttl": TTL});
            self.call(client.post(&url).json(&record)).await?;
        }
        Ok(())
    }

    /// Returns the ID of the longest zone that contains `name`.
    async fn zone_id(&self, client: &Client, name: &str) -> Result<String, ProviderError> {
        let mut domain = name.trim_start_matches("_acme-challenge.");
        while let Some((_, parent)) = domain.split_once('.') {
            let request = client.get(format!("{}/zones", self.url)).query(&[("name", domain)]);
            if let Some(id) = ids(&self.call(request).await?, "name", domain).pop() {
                return Ok(id);
            }
            domain = parent;
        }
        Err(ProviderError::NoZone(name.to_owned()))
    }

    /// Sends a request and returns the `result` of the response.
    async fn call(&self, request: RequestBuilder) -> Result<Value, ProviderError> {
        let response = request.bearer_auth(&self.token).send().await.map_err(WebhookError::from)?;
        let status = response.status();
        let body = Limited::new(reqwest::Body::from(response), MAX_RESPONSE_BYTES).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        match body.get("result") {
            Some(result) if status.is_success() && body["success"] != false => Ok(result.clone()),
            _ if status.is_server_error() || status == http::StatusCode::TOO_MANY_REQUESTS => {
                Err(WebhookError::Rejected(status).into())
            }
            _ => {
                let reason = body["errors"][0]["message"].as_str().unwrap_or("invalid response");
                let reason = reason.replace(&self.token, "TOKEN");
                Err(ProviderError::Cloudflare(format!("{status} ({reason:.200})")))
            }
        }
    }
}

/// Returns the IDs of the listed objects whose `field` is `value`, with or without quotes.
fn ids(list: &Value, field: &str, value: &str) -> Vec<String> {
    let all = list.as_array().into_iter().flatten();
    let found =
        all.filter(|one| one[field].as_str().map(|text| text.trim_matches('"')) == Some(value));
    found.filter_map(|one| one["id"].as_str().map(str::to_owned)).collect()
}
