//! Posts messages to notifiers. URLs are secrets, so no error contains one.

use std::error::Error;
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, Method, StatusCode, Url};
use shoal_core::alert::outbox::Batch;
use shoal_core::alert::sender::Sender;
use shoal_core::store::Notifier;
use shoal_proto::v1::NotifierKind;

use super::message;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const MAX_URL_LEN: usize = 4096;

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
        _ if url.scheme().starts_with("smtp") => NotifierKind::Email,
        "hooks.slack.com" => NotifierKind::Slack,
        "discord.com" if url.path().ends_with("/slack") => NotifierKind::Slack,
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
    let request = client.request(method, parse_url(&notifier.url)?);
    let request = match notifier.kind {
        NotifierKind::Heartbeat => request,
        NotifierKind::Slack => request.json(&message::slack(sender, batch)),
        NotifierKind::Ntfy => {
            let (priority, tag) = message::ntfy_style(batch);
            let mut request = request.header("title", message::title(sender, batch));
            if let Some(link) = message::link(sender, batch) {
                request = request.header("click", link);
            }
            request.header("priority", priority).header("tags", tag).body(message::text(
                sender,
                batch,
                message::MAX_CHAT_LEN,
            ))
        }
        _ => request.json(&message::document(sender, batch)),
    };
    match request.send().await?.status() {
        status if status.is_success() => Ok(()),
        status => Err(WebhookError::Rejected(status)),
    }
}
