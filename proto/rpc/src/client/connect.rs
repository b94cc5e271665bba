//! Connects a [`Client`] to a cluster.

use std::path::PathBuf;
use std::sync::Arc;

use http::HeaderValue;

use super::connection::TlsAuth;
use super::failover::{Failover, FailoverHook};
use super::{Client, ConnectError, Host, ReadConsistency, Transport, tls};
use crate::auth::BearerToken;

/// The addresses of a cluster and the credentials for it.
#[derive(Clone, Default)]
pub struct Target {
    /// Comma-separated URLs of agents, in order of preference. See [`Host`].
    pub hosts: String,
    /// API token for `https://` hosts.
    pub token: Option<String>,
    /// PEM file with the CAs to trust instead of the cluster CA that the token pins.
    pub ca_file: Option<PathBuf>,
}

impl Target {
    /// Checks the URLs and credentials without connecting.
    ///
    /// # Errors
    /// Fails if a URL, the token or the CA file is missing or invalid.
    pub fn validate(&self) -> Result<(), ConnectError> {
        self.parse().map(drop)
    }

    /// Connects to the first reachable host. The client reconnects and fails over as needed.
    ///
    /// # Errors
    /// Fails if the target is invalid or no host can be reached.
    pub async fn connect(&self, freshness: ReadConsistency) -> Result<Client, ConnectError> {
        self.connect_with(freshness, |_, _| {}).await
    }

    /// Connects like [`Self::connect`], and reports each failover to `hook`.
    ///
    /// # Errors
    /// Fails if the target is invalid or no host can be reached.
    pub async fn connect_with(
        &self,
        freshness: ReadConsistency,
        hook: FailoverHook,
    ) -> Result<Client, ConnectError> {
        let (hosts, auth) = self.parse()?;
        let failover = Arc::new(Failover::connect(hosts, auth, hook).await?);
        let is_remote = !failover.is_local();
        let transport = Transport::from_fn(move |request| {
            let failover = Arc::clone(&failover);
            async move { failover.send(request).await }
        });
        Ok(Client { is_remote, ..Client::new(freshness.apply(transport)) })
    }

    fn parse(&self) -> Result<(Vec<Host>, Option<TlsAuth>), ConnectError> {
        let hosts = Host::parse_list(&self.hosts)?;
        if !hosts.iter().any(|host| matches!(host, Host::Https(_))) {
            return Ok((hosts, None));
        }
        let text = self.token.as_deref().ok_or(ConnectError::MissingToken)?.trim();
        let token: BearerToken = text.parse().map_err(|_| ConnectError::InvalidToken)?;
        let authorization = HeaderValue::try_from(format!("Bearer {text}"));
        let mut authorization = authorization.map_err(|_| ConnectError::InvalidToken)?;
        authorization.set_sensitive(true);
        let connector = tls::connector(token.ca_digest(), self.ca_file.as_deref())?;
        Ok((hosts, Some(TlsAuth { connector, authorization })))
    }
}

/// Connects to the agent at `host`, a `unix://` or `ssh://` URL.
///
/// # Errors
/// Fails if `host` is invalid or cannot be reached.
pub async fn connect(host: &str, freshness: ReadConsistency) -> Result<Client, ConnectError> {
    Target { hosts: host.to_owned(), ..Target::default() }.connect(freshness).await
}
