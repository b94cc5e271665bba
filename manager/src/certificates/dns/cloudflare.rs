//! Changes TXT records through version 4 of Cloudflare's API.

use std::time::Duration;

use reqwest::{Client, RequestBuilder, StatusCode};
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
/// Error codes for creating a record that exists.
const RECORD_EXISTS: [u64; 2] = [81_057, 81_058];
/// Error code for deleting a record that does not exist.
const RECORD_MISSING: u64 = 81_044;
/// Error code for credentials that do not have the form of an API token.
const MALFORMED_TOKEN: u64 = 6003;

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
        let existing = record_ids(&self.call(client.get(&url).query(&query)).await?, value);

        // A request of a former leader, or one that timed out, may take effect after the listing.
        if action == Action::Delete {
            for id in existing {
                let deleted = self.call(client.delete(format!("{url}/{id}"))).await;
                ignore_codes(deleted, &[RECORD_MISSING])?;
            }
        } else if existing.is_empty() {
            let content = format!("\"{value}\"");
            let record = json!({"type": "TXT", "name": name, "content": content, "ttl": TTL});
            ignore_codes(self.call(client.post(&url).json(&record)).await, &RECORD_EXISTS)?;
        }
        Ok(())
    }

    /// Returns the ID of the longest active zone that contains `name`, or else of the longest
    /// inactive zone. A domain that moves between accounts has a zone in each.
    async fn zone_id(&self, client: &Client, name: &str) -> Result<String, ProviderError> {
        let mut inactive = None;
        let mut failure = ProviderError::NoZone(name.to_owned());

        let mut domain = name;
        while let Some((_, parent)) = domain.split_once('.') {
            let request = client.get(format!("{}/zones", self.url)).query(&[("name", domain)]);
            domain = parent;
            let zones = match self.call(request).await {
                Ok(zones) => zones,
                // A token for a single zone may be refused the lookup of any other name.
                Err(error @ ProviderError::CloudflareAccess { .. }) => {
                    failure = error;
                    continue;
                }
                Err(error) => return Err(error),
            };

            // The zone's `name` cannot be compared, because it is in Unicode instead of Punycode.
            for zone in zones.as_array().into_iter().flatten() {
                let Some(id) = zone["id"].as_str() else { continue };
                if zone["status"] == "active" {
                    return Ok(id.to_owned());
                }
                inactive.get_or_insert_with(|| id.to_owned());
            }
        }
        inactive.ok_or(failure)
    }

    /// Sends a request and returns the `result` of the response.
    async fn call(&self, request: RequestBuilder) -> Result<Value, ProviderError> {
        let response = request.bearer_auth(&self.token).send().await.map_err(WebhookError::from)?;
        let status = response.status();
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(WebhookError::Rejected(status).into());
        }

        let body = webhook::read_body(response, MAX_RESPONSE_BYTES).await;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let is_success = status.is_success() && body["success"] != false;
        if is_success && let Some(result) = body.get("result") {
            return Ok(result.clone());
        }

        let error = &body["errors"][0];
        let code = error["code"].as_u64().unwrap_or_default();
        let reason = error["message"].as_str().unwrap_or("invalid response");
        let response = format!("{status} ({:.200})", reason.replace(&self.token, "TOKEN"));
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        Err(match is_denied || code == MALFORMED_TOKEN {
            true => ProviderError::CloudflareAccess { response },
            false => ProviderError::Cloudflare { code, response },
        })
    }
}

/// Treats Cloudflare's errors with one of `codes` as success.
fn ignore_codes(result: Result<Value, ProviderError>, codes: &[u64]) -> Result<(), ProviderError> {
    match result {
        Err(ProviderError::Cloudflare { code, .. }) if codes.contains(&code) => Ok(()),
        result => result.map(drop),
    }
}

/// Returns the IDs of the listed records whose content is `value`, with or without quotes.
fn record_ids(list: &Value, value: &str) -> Vec<String> {
    let has_value = |record: &&Value| {
        record["content"].as_str().is_some_and(|content| content.trim_matches('"') == value)
    };
    let found = list.as_array().into_iter().flatten().filter(has_value);
    found.filter_map(|record| record["id"].as_str().map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests;
