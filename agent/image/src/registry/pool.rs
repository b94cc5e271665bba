//! Creates registry sessions and caches their HTTP clients.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use reqwest::Url;
use shoal_lock::Mutex;

use super::client::Client;
use super::config::{RegistryConfig, TlsFiles, address, is_loopback};
use super::credentials::{Credentials, RegistryCredentials};
use super::login_fallback::name_refused;
use super::ssrf_guard::{IsIsolated, RegistryTrust};
use super::{Mirror, RegistryError, Session};
use crate::oci::reference::Reference;
use crate::oci::signature_policy::{self, PublicKey};

/// Maximum number of cached clients. Each holds about 500 KB of CA certificates, and callers can
/// use arbitrary registry names.
const MAX_CLIENTS: usize = 32;

/// How long an unavailable mirror is skipped.
const MIRROR_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A factory for registry sessions.
pub(crate) struct Registries {
    config: RegistryConfig,
    /// Cached clients by host and trust level.
    clients: Mutex<HashMap<(String, RegistryTrust), (FileStamps, Client)>>,
    /// The time of each mirror's last failure.
    failed: Mutex<HashMap<String, Instant>>,
    /// The predicate for isolated container addresses, set once networking is up.
    pub(crate) is_isolated: Arc<OnceLock<IsIsolated>>,
}

/// The mtimes and sizes of a client's certificate files. The client is recreated when they change.
type FileStamps = Vec<(PathBuf, Option<(SystemTime, u64)>)>;

impl Registries {
    pub(crate) fn new(config: RegistryConfig) -> Self {
        Self {
            config,
            clients: Mutex::default(),
            failed: Mutex::default(),
            is_isolated: Arc::default(),
        }
    }

    /// Returns the keys of which one must have signed `image`. Empty if no signature is required.
    pub(crate) fn signers(&self, image: &Reference) -> &[PublicKey] {
        signature_policy::keys(&self.config.signers, image)
    }

    /// Returns the mirrors of `registry` that have not failed recently.
    pub(super) fn mirrors(&self, registry: &str) -> Vec<Mirror> {
        let mut mirrors = self.config.host(registry).mirrors;
        let failed = self.failed.lock();
        mirrors.retain(|mirror| {
            failed.get(mirror.host()).is_none_or(|at| at.elapsed() > MIRROR_RETRY_INTERVAL)
        });
        mirrors
    }

    /// Records that a mirror is unavailable, so that it is skipped for a while.
    pub(super) fn note_failure(&self, mirror: &str, error: &RegistryError) {
        if error.is_unavailable() {
            let mut failed = self.failed.lock();
            failed.insert(mirror.to_owned(), Instant::now());
        }
    }

    /// Opens a session with push access, with the first login that the registry accepts.
    pub(crate) async fn session_to_push(
        &self,
        reference: &Reference,
        auth: &RegistryCredentials,
    ) -> Result<Session, RegistryError> {
        let (host, repository) = (reference.registry(), reference.repository());
        let connect = |login: Option<Credentials>| {
            let scopes = vec![format!("repository:{repository}:pull,push")];
            self.connect(host, repository, scopes, (auth, login), true)
        };
        let logins = auth.logins(host);
        let Some(((_, last), preferred)) = logins.split_last() else { return connect(None).await };

        for (source, login) in preferred {
            // With Basic authentication, connecting does not send the password.
            let error = match connect(Some(login.clone())).await {
                Ok(session) => match session.check_login().await {
                    Err(error) if error.is_denial() => error,
                    _ => return Ok(session),
                },
                Err(error) if error.is_denial() => error,
                Err(error) => return Err(error),
            };
            tracing::warn!(%error, %source, "continuing without a registry login that was refused");
        }
        connect(Some(last.clone())).await.map_err(|error| name_refused(error, logins))
    }

    /// Verifies that a registry accepts `credentials`.
    pub(crate) async fn check_login(
        &self,
        registry: &str,
        credentials: Credentials,
    ) -> Result<(), RegistryError> {
        let auth = RegistryCredentials::from_iter([(registry.to_owned(), credentials.clone())]);
        let session = self.connect(registry, "", Vec::new(), (&auth, Some(credentials)), true);
        session.await?.check_login().await
    }

    /// Connects to a registry and authenticates with `login`, which is one of those in `auth`.
    /// Transient failures are retried if `retry` is set.
    ///
    /// As in Docker, a loopback registry without a configured CA falls back to plain HTTP if TLS
    /// fails.
    pub(super) async fn connect(
        &self,
        host: &str,
        repository: &str,
        scopes: Vec<String>,
        (auth, login): (&RegistryCredentials, Option<Credentials>),
        retry: bool,
    ) -> Result<Session, RegistryError> {
        let settings = self.config.host(host);
        let trust = self.config.trust(host)?;
        let loopback = is_loopback(host);
        let is_plain = settings.plain_http || self.config.socket(host).is_some();
        let schemes: &[&str] = match (is_plain, loopback && trust.authorities.is_empty()) {
            (true, _) => &["http"],
            (false, true) => &["https", "http"],
            (false, false) => &["https"],
        };

        let base = |scheme: &str| {
            let url = Url::parse(&format!("{scheme}://{}/v2/", address(host)));
            url.map_err(|error| RegistryError::address(host, error))
        };
        let base_url = base(schemes[0])?;

        let is_trusted = !auth.untrusted_names
            || !auth.logins(host).is_empty()
            || self.config.is_configured(host);
        let trust_level =
            if is_trusted { RegistryTrust::Trusted } else { RegistryTrust::Untrusted };
        let mut session = Session {
            host: host.to_owned(),
            repository: repository.to_owned(),
            client: self.client(host, trust_level, &base_url, &trust)?,
            base: base_url,
            credentials: login,
            scopes,
            login: Mutex::default(),
            redirect_tokens: Mutex::default(),
        };

        let mut tls_error = None;
        for scheme in schemes {
            session.base = base(scheme)?;
            let is_last = *scheme == schemes[schemes.len() - 1];
            match session.ping(*scheme == "http", is_last && retry).await {
                Ok(()) => return Ok(session),
                Err(error) if !is_last && error.is_tls_error() => tls_error = Some(error),
                // If both schemes failed, a certificate error is more useful than the plain HTTP
                // error.
                Err(error) => {
                    let certificate = tls_error.filter(RegistryError::is_certificate_error);
                    return Err(certificate.unwrap_or(error));
                }
            }
        }
        Err(tls_error.unwrap_or(RegistryError::Refused { host: host.to_owned() }))
    }

    /// Returns the cached client for `host`, or creates one if its certificate files have changed.
    fn client(
        &self,
        host: &str,
        trust_level: RegistryTrust,
        base: &Url,
        trust: &TlsFiles,
    ) -> Result<Client, RegistryError> {
        let stat = |path: &PathBuf| {
            let metadata = path.metadata().ok()?;
            Some((metadata.modified().ok()?, metadata.len()))
        };
        let files: FileStamps = trust.files().map(|path| (path.clone(), stat(path))).collect();

        let mut clients = self.clients.lock();
        let key = (host.to_owned(), trust_level);
        if let Some((_, client)) = clients.get(&key).filter(|(known, _)| *known == files) {
            return Ok(client.clone());
        }

        let address = base.host_str().unwrap_or_default();
        let known = Arc::clone(&self.is_isolated);
        let is_isolated =
            Arc::new(move |address| known.get().is_some_and(|is_isolated| is_isolated(address)));
        let client = match self.config.socket(host) {
            Some(socket) => Client::at_socket(host, socket)?,
            None => Client::new(
                host,
                address,
                self.config.ca_path(host),
                trust,
                is_isolated,
                trust_level,
            )?,
        };

        if clients.len() >= MAX_CLIENTS {
            clients.clear();
        }
        clients.insert(key, (files, client.clone()));
        Ok(client)
    }
}
