//! Posts messages to notifiers. URLs are secrets, so no error contains one.

#[cfg(test)]
pub(crate) mod stand_in;

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Response, StatusCode, Url};
use serde_json::Value;
use shoal_core::alert::outbox::Batch;
use shoal_core::alert::sender::Sender;
use shoal_core::store::Notifier;
use shoal_proto::v1::NotifierKind;

use super::message;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MAX_URL_LEN: usize = 4096;
const MAX_ERROR_BYTES: usize = 4096;
const MAX_REASON_LEN: usize = 100;

#[derive(Debug, thiserror::Error)]
pub(crate) enum WebhookError {
    #[error(
        "invalid URL: expected http://HOST/PATH or https://HOST/PATH, or for email smtp://USER:PASSWORD@HOST:PORT \
             with special characters percent-encoded"
    )]
    Url,
    #[error("the request failed: {}", root_cause(.0))]
    Request(reqwest::Error),
    #[error("the endpoint responded with {0}")]
    Rejected(StatusCode),
    #[error("the endpoint responded with {0} ({1})")]
    RejectedWithReason(StatusCode, String),
}

impl From<reqwest::Error> for WebhookError {
    fn from(error: reqwest::Error) -> Self {
        Self::Request(error.without_url())
    }
}

fn root_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}

pub(crate) fn parse_url(text: &str) -> Result<Url, WebhookError> {
    let url = Url::parse(text).ok().filter(|url| url.as_str().len() <= MAX_URL_LEN);
    url.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or(WebhookError::Url)
}

/// Returns the message format that the service behind `url` expects.
pub(crate) fn detect_kind(url: &Url) -> NotifierKind {
    if url.scheme().starts_with("smtp") {
        return NotifierKind::Email;
    }
    match url.host_str().unwrap_or_default() {
        "hooks.slack.com" | "hooks.slack-gov.com" => NotifierKind::Slack,
        "discord.com" | "discordapp.com" if url.path().ends_with("/slack") => NotifierKind::Slack,
        host if host.starts_with("ntfy.") => NotifierKind::Ntfy,
        _ => NotifierKind::Webhook,
    }
}

/// Returns a client for calls to the operator's endpoints.
pub(crate) fn client() -> Result<Client, WebhookError> {
    // A redirect would turn a POST into a GET and lose the message.
    let client = Client::builder().timeout(REQUEST_TIMEOUT).redirect(Policy::none());
    Ok(client.user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION"))).build()?)
}

/// Posts `batch` as one message. An empty batch is a test message.
pub(crate) async fn send(
    sender: &Sender,
    notifier: &Notifier,
    batch: &Batch,
) -> Result<(), WebhookError> {
    let client = client()?;
    let method = if notifier.kind == NotifierKind::Heartbeat { Method::GET } else { Method::POST };
    let url = parse_url(&notifier.url)?;
    let request = client.request(method, url.clone());
    let request = match notifier.kind {
        NotifierKind::Heartbeat => request,
        NotifierKind::Slack => request.json(&message::slack(sender, batch)),
        NotifierKind::Ntfy => {
            // A CDN in front of ntfy may replace a header that is named `Priority` (RFC 9218).
            let (priority, tag) = message::ntfy_style(batch);
            let mut request = request.header("x-title", message::title(sender, batch));
            if let Some(link) = message::link(sender, batch) {
                request = request.header("x-click", link);
            }
            let text = message::text(sender, batch, message::MAX_CHAT_LEN);
            request.header("x-priority", priority).header("x-tags", tag).body(text)
        }
        _ => request.json(&message::document(sender, batch)),
    };

    let response = request.send().await?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let body = read_body(response, MAX_ERROR_BYTES).await;
    Err(match rejection_reason(notifier.kind, &url, &body) {
        Some(reason) => WebhookError::RejectedWithReason(status, reason),
        None => WebhookError::Rejected(status),
    })
}

/// Returns the body of a response, or nothing if it is incomplete or longer than `max_bytes`.
pub(crate) async fn read_body(response: Response, max_bytes: usize) -> Bytes {
    let body = Limited::new(reqwest::Body::from(response), max_bytes).collect().await;
    body.map(|body| body.to_bytes()).unwrap_or_default()
}

/// Returns the reason in an error response of Slack or ntfy. Other servers' responses are ignored,
/// because they often quote the URL.
fn rejection_reason(kind: NotifierKind, url: &Url, body: &[u8]) -> Option<String> {
    let reason = match kind {
        // The body is a code, such as `channel_is_archived`.
        NotifierKind::Slack => {
            let is_code = body.iter().all(|byte| byte.is_ascii_lowercase() || *byte == b'_');
            if !is_code {
                return None;
            }
            String::from_utf8_lossy(body).into_owned()
        }
        NotifierKind::Ntfy => {
            let error: Value = serde_json::from_slice(body).ok()?;
            let is_ntfy_error = error["http"].is_u64();
            if !is_ntfy_error {
                return None;
            }
            error["error"].as_str()?.to_owned()
        }
        _ => return None,
    };

    let mut secrets = url.path().split('/').chain(url.password()).filter(|part| !part.is_empty());
    let quotes_url = secrets.any(|secret| reason.contains(secret));
    let is_short_line =
        (1..=MAX_REASON_LEN).contains(&reason.len()) && !reason.contains(char::is_control);
    (is_short_line && !quotes_url).then_some(reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Slack rows are from the section "Handling errors" of its guide to incoming webhooks. The
    /// ntfy rows were recorded from ntfy 2.21.
    #[test]
    fn reason_of_slack_or_ntfy_is_shown_unless_it_may_quote_the_url() {
        use NotifierKind::{Ntfy, Slack, Webhook};
        let url = parse_url("https://:password@example.com/topic").unwrap();
        for (kind, body, expected) in [
            (Slack, "channel_is_archived", Some("channel_is_archived")),
            (Slack, "no_service", Some("no_service")),
            (Slack, "", None),
            (Slack, "Cannot POST /topic", None),
            (Ntfy, r#"{"code":40301,"http":403,"error":"forbidden"}"#, Some("forbidden")),
            (Ntfy, r#"{"code":40401,"http":404,"error":"page not found"}"#, Some("page not found")),
            (Ntfy, r#"{"http":404,"error":"no such page: /topic"}"#, None),
            (Ntfy, r#"{"error":"from a proxy"}"#, None),
            (Webhook, "no_service", None),
        ] {
            assert_eq!(
                rejection_reason(kind, &url, body.as_bytes()).as_deref(),
                expected,
                "{body}"
            );
        }
    }
}
