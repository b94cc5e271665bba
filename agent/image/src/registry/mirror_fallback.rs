//! Fetches from a registry's mirrors in the configured order, then from the registry itself. When a
//! source fails, the next source resumes the transfer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::mpsc::Sender;

use super::login_fallback::LoginFallback;
use super::manifests::Fetched;
use super::{Registries, RegistryCredentials, RegistryError, Session};
use crate::layer::Feed;
use crate::oci::digest::Digest;
use crate::oci::reference::Reference;
use crate::progress::Counter;

/// A repository on a registry and its mirrors.
pub(crate) struct Sources {
    registries: Arc<Registries>,
    reference: Reference,
    credentials: RegistryCredentials,
    mirrors: Vec<Source>,
    registry: Source,
}

struct Source {
    host: String,
    repository: String,
    /// Whether this source may resolve tags to digests.
    resolves_tags: bool,
    /// Whether the source has failed and is skipped.
    has_failed: AtomicBool,
    /// Whether the failure was an authentication error.
    has_denied: AtomicBool,
    sessions: LoginFallback,
}

impl Source {
    fn new(
        host: &str,
        repository: String,
        resolves_tags: bool,
        auth: &RegistryCredentials,
    ) -> Self {
        let (has_failed, has_denied) = Default::default();
        let sessions = LoginFallback::new(auth.logins(host));
        Self { host: host.to_owned(), repository, resolves_tags, has_failed, has_denied, sessions }
    }
}

impl Sources {
    pub(crate) fn new(
        registries: &Arc<Registries>,
        reference: &Reference,
        credentials: &RegistryCredentials,
    ) -> Self {
        let host = reference.registry();
        let repository = reference.repository();
        let mirrors = registries.mirrors(host).into_iter();
        Self {
            registries: Arc::clone(registries),
            reference: reference.clone(),
            credentials: credentials.clone(),
            mirrors: mirrors
                .map(|mirror| {
                    Source::new(
                        mirror.host(),
                        mirror.repository(repository),
                        mirror.resolves_tags(),
                        credentials,
                    )
                })
                .collect(),
            registry: Source::new(host, repository.to_owned(), true, credentials),
        }
    }

    /// Runs `request` against one source.
    async fn try_source<T, F: Future<Output = Result<T, RegistryError>>>(
        &self,
        source: &Source,
        is_mirror: bool,
        request: &impl Fn(Arc<Session>) -> F,
    ) -> Result<T, RegistryError> {
        let connect = |login| async move {
            let Source { host, repository, .. } = source;
            let scopes = vec![format!("repository:{repository}:pull")];
            // Do not retry a mirror, because there is a fallback.
            let retry = !is_mirror;
            let auth = (&self.credentials, login);
            let connected = self.registries.connect(host, repository, scopes, auth, retry).await;
            connected.map_err(|error| if is_mirror { error } else { self.with_denials(error) })
        };
        source.sessions.run(connect, request).await
    }

    /// Runs `request` against each source until one succeeds. `is_tag` skips mirrors that do not
    /// resolve tags.
    async fn try_each<T, F: Future<Output = Result<T, RegistryError>>>(
        &self,
        is_tag: bool,
        request: impl Fn(Arc<Session>) -> F,
    ) -> Result<T, RegistryError> {
        for mirror in &self.mirrors {
            if mirror.has_failed.load(Ordering::Relaxed) || (is_tag && !mirror.resolves_tags) {
                continue;
            }
            let result = self.try_source(mirror, true, &request).await;
            let Err(error) = result else { return result };

            tracing::warn!(mirror = mirror.host, %error, "mirror failed, trying the next source");
            self.registries.note_failure(&mirror.host, &error);
            mirror.has_failed.store(true, Ordering::Relaxed);
            mirror.has_denied.store(error.is_denial(), Ordering::Relaxed);
        }

        self.try_source(&self.registry, false, &request).await
    }

    /// Adds a mirror's access denial to the error if the registry is unreachable, because the
    /// mirror may be the only route.
    fn with_denials(&self, error: RegistryError) -> RegistryError {
        match self.mirrors.iter().find(|mirror| mirror.has_denied.load(Ordering::Relaxed)) {
            Some(mirror) if error.is_unavailable() => RegistryError::MirrorDenied {
                registry_error: error.into(),
                mirror: mirror.host.clone(),
            },
            _ => error,
        }
    }

    /// Disables one more mirror after corrupt data was received. `corrupt_attempts` counts the
    /// failed attempts. Returns whether to retry.
    pub(crate) fn distrust(&self, corrupt_attempts: &mut usize) -> bool {
        *corrupt_attempts += 1;
        for mirror in self.mirrors.iter().take(*corrupt_attempts) {
            mirror.has_failed.store(true, Ordering::Relaxed);
        }
        *corrupt_attempts <= self.mirrors.len()
    }

    /// Fetches and verifies a manifest or an index by tag (`Ok`) or digest (`Err`).
    pub(crate) async fn document(
        &self,
        version: Result<&str, &Digest>,
    ) -> Result<Fetched, RegistryError> {
        let reference = &self.reference;
        let request =
            |session: Arc<Session>| async move { session.document(reference, version).await };
        self.try_each(version.is_ok(), request).await
    }

    /// Resolves a tag to a digest.
    pub(crate) async fn digest(&self, tag: &str) -> Result<Digest, RegistryError> {
        let reference = &self.reference;
        self.try_each(true, |session| async move { session.digest(reference, tag).await }).await
    }

    /// Fetches the index of a manifest's referrers, such as signatures, if there is one.
    pub(crate) async fn referrers(&self, digest: &Digest) -> Result<Option<Bytes>, RegistryError> {
        self.try_each(false, |session| async move { session.referrers(digest).await }).await
    }

    /// Downloads a small blob into memory and verifies its digest.
    pub(crate) async fn small_blob(
        &self,
        digest: &Digest,
        size: u64,
    ) -> Result<Bytes, RegistryError> {
        self.try_each(false, |session| async move { session.small_blob(digest, size).await }).await
    }

    /// Streams a blob from a mirror or the registry.
    pub(crate) async fn blob(
        &self,
        digest: &Digest,
        size: u64,
        feed: &Sender<Feed>,
        progress: &Counter,
    ) -> Result<(), RegistryError> {
        let request =
            |session: Arc<Session>| async move { session.blob(digest, size, feed, progress).await };
        self.try_each(false, request).await
    }
}
