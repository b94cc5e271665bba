//! The parsed settings of a provider, and the operations that all kinds of provider support.

use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::rr::Name;
use reqwest::Url;
use serde_json::json;
use shoal_proto::api::time::std_duration;
use shoal_proto::v1::{DnsAccount, DnsProviderKind};
use tokio::time::{sleep, timeout};

use super::cloudflare::{self, Cloudflare};
use super::lookup::Resolver;
use super::rfc2136::Primary;
use super::{ProviderError, transport};
use crate::alerts::webhook::{self, WebhookError};

/// Time limit for creating or deleting one record.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_CREDENTIALS_LEN: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Delete,
}

enum Api {
    Rfc2136(Primary),
    Cloudflare(Cloudflare),
    Webhook { url: String, credentials: String },
}

pub(super) struct Provider {
    api: Api,
    resolvers: Vec<SocketAddr>,
    propagation_timeout: Duration,
    propagation_delay: Duration,
}

impl Provider {
    pub(super) fn new(account: &DnsAccount) -> Result<Self, ProviderError> {
        let settings = account.provider.clone().unwrap_or_default();
        let endpoint = settings.endpoint.as_str();
        let credentials = account.credentials.clone();
        let invalid = |expected| Err(ProviderError::Invalid("credentials", expected));
        if credentials.len() > MAX_CREDENTIALS_LEN {
            return invalid("at most 4 KiB");
        }

        let (api, delay) = match settings.kind() {
            DnsProviderKind::Unspecified => {
                return Err(ProviderError::Invalid("type", "rfc2136, cloudflare or webhook"));
            }
            DnsProviderKind::Rfc2136 => {
                (Api::Rfc2136(Primary::new(endpoint, &credentials)?), Duration::ZERO)
            }
            // The remaining kinds send the credentials in an HTTP header.
            _ if credentials.contains(char::is_control) => return invalid("one line of text"),
            DnsProviderKind::Cloudflare if credentials.is_empty() => {
                return invalid("an API token");
            }
            DnsProviderKind::Cloudflare => {
                let url = base_url(if endpoint.is_empty() { cloudflare::URL } else { endpoint })?;
                (Api::Cloudflare(Cloudflare { url, token: credentials }), cloudflare::ANYCAST_DELAY)
            }
            DnsProviderKind::Webhook => {
                (Api::Webhook { url: base_url(endpoint)?, credentials }, Duration::ZERO)
            }
        };

        let resolvers: Option<Vec<_>> =
            settings.resolvers.iter().map(|text| transport::parse_address(text)).collect();
        let limit = settings.propagation_timeout.as_ref();
        Ok(Self {
            api,
            resolvers: resolvers.ok_or(ProviderError::Invalid("resolver", "IP or IP:PORT"))?,
            propagation_timeout: limit.map_or(DEFAULT_PROPAGATION_TIMEOUT, std_duration),
            propagation_delay: settings.propagation_delay.as_ref().map_or(delay, std_duration),
        })
    }

    /// Returns the configured resolvers, or else the primary name server and the host's resolvers.
    async fn resolver(&self) -> Result<Resolver, ProviderError> {
        let mut servers = self.resolvers.clone();
        if servers.is_empty() {
            if let Api::Rfc2136(primary) = &self.api {
                servers.push(primary.address().await?);
            }
            servers.extend(transport::host_resolvers().await);
        }
        Ok(Resolver(servers))
    }

    /// Returns the name at which the CA looks for the TXT record of a host or wildcard.
    pub(super) async fn record_name(&self, host: &str) -> Result<String, ProviderError> {
        let name = format!("_acme-challenge.{}", host.trim_start_matches("*."));
        match self.resolver().await?.follow_cnames(fqdn(&name)?).await {
            Ok(target) => Ok(target.to_lowercase().to_ascii().trim_end_matches('.').to_owned()),
            // Without the propagation check, the leader needs no access to DNS.
            Err(ProviderError::Lookup(_)) if self.propagation_timeout.is_zero() => Ok(name),
            Err(error) => Err(error),
        }
    }

    /// Creates or deletes one value of a TXT record. Both actions are idempotent.
    pub(super) async fn apply(
        &self,
        action: Action,
        name: &str,
        value: &str,
    ) -> Result<(), ProviderError> {
        let change = async {
            match &self.api {
                Api::Rfc2136(primary) => primary.apply(action, fqdn(name)?, value).await,
                Api::Cloudflare(api) => api.apply(action, name, value).await,
                Api::Webhook { url, credentials } => {
                    Ok(call_webhook(url, credentials, action, name, value).await?)
                }
            }
        };
        timeout(CHANGE_TIMEOUT, change).await.unwrap_or(Err(ProviderError::Timeout))
    }

    pub(super) async fn await_propagation(
        &self,
        name: &str,
        value: &str,
    ) -> Result<(), ProviderError> {
        if !self.propagation_timeout.is_zero() {
            let resolver = self.resolver().await?;
            resolver.await_record(&fqdn(name)?, value, self.propagation_timeout).await?;
        }
        sleep(self.propagation_delay).await;
        Ok(())
    }
}

fn fqdn(name: &str) -> Result<Name, ProviderError> {
    Ok(Name::from_ascii(format!("{name}."))?)
}

/// Parses the URL of an API. Listings show it, so it must have no place for credentials.
fn base_url(text: &str) -> Result<String, ProviderError> {
    let is_plain = |url: &Url| !url.authority().contains('@') && !text.contains(['?', '#']);
    let url = webhook::parse_url(text).ok().filter(is_plain);
    let expected = "an http or https URL without credentials or a query";
    let url = url.ok_or(ProviderError::Invalid("endpoint", expected))?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Sends a request in the default format of lego's httpreq provider.
async fn call_webhook(
    url: &str,
    credentials: &str,
    action: Action,
    name: &str,
    value: &str,
) -> Result<(), WebhookError> {
    let path = if action == Action::Create { "present" } else { "cleanup" };
    let request = webhook::client()?.post(format!("{url}/{path}")).timeout(CHANGE_TIMEOUT);
    let request = match credentials.split_once(':') {
        Some((user, password)) => request.basic_auth(user, Some(password)),
        None if credentials.is_empty() => request,
        None => request.bearer_auth(credentials),
    };
    let body = json!({"fqdn": format!("{name}."), "value": value});
    match request.json(&body).send().await?.status() {
        status if status.is_success() => Ok(()),
        status => Err(WebhookError::Rejected(status)),
    }
}
