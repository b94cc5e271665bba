//! Posts messages to notifiers. URLs are secrets, so no error contains one.

use std::error::Error;
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode, Url};
use shoal_core::alert::outbox::Batch;
use shoal_core::store::Notifier;
use shoal_proto::v1::NotifierKind;

use super::message;
use crate::raft::Raft;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_URL_LEN: usize = 4096;

#[derive(Debug, thiserror::Error)]
pub(crate) enum WebhookError {
    #[error("invalid URL: expected http://HOST/PATH or https://HOST/PATH")]
    Url,
    #[error("the request failed: {}", root_cause(.0))]
    Request(reqwest::Error),
    #[error("the endpoint responded with {0}")]
    Rejected(StatusCode),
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
    match url.host_str().unwrap_or_default() {
        "hooks.slack.com" => NotifierKind::Slack,
        "discord.com" if url.path().ends_with("/slack") => NotifierKind::Slack,
        host if host.starts_with("ntfy.") => NotifierKind::Ntfy,
        _ => NotifierKind::Webhook,
    }
}

/// Posts `batch` as one message. An empty batch is a test message.
pub(crate) async fn send(
    raft: &Raft,
    notifier: &Notifier,
    batch: &Batch,
) -> Result<(), WebhookError> {
    let cluster = raft.store().cluster().map(|cluster| cluster.state.id.clone());
    // A redirect would turn the POST into a GET and lose the message.
    let client = Client::builder().timeout(REQUEST_TIMEOUT).redirect(Policy::none());
    let client = client.user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION"))).build()?;
    let request = client.post(parse_url(&notifier.url)?);
    let request = match notifier.kind {
        NotifierKind::Slack => request.json(&message::slack(batch)),
        NotifierKind::Ntfy => {
            let (priority, tag) = message::ntfy_style(batch);
            let request = request.header("title", message::title(batch));
            request.header("priority", priority).header("tags", tag).body(message::text(batch))
        }
        NotifierKind::Webhook | NotifierKind::Unspecified => {
            request.json(&message::document(&cluster.unwrap_or_default(), batch))
        }
    };
    match request.send().await?.status() {
        status if status.is_success() => Ok(()),
        status => Err(WebhookError::Rejected(status)),
    }
}
