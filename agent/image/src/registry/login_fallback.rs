//! Tries a registry's logins in turn, and then none.
//!
//! Stored logins expire, and some registries refuse an expired login even for a public image. A dead
//! login must not hide one that works.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::OnceCell;

use super::credentials::{Credentials, LoginSource};
use super::{RegistryError, Session};

/// The sessions with one repository: one for each login, and an anonymous one.
pub(super) struct LoginFallback {
    logins: Vec<(LoginSource, Credentials)>,
    /// Each is opened on first use.
    sessions: Vec<OnceCell<Arc<Session>>>,
    /// The index of the session that has last worked.
    first: AtomicUsize,
}

impl LoginFallback {
    pub(super) fn new(logins: &[(LoginSource, Credentials)]) -> Self {
        let sessions = (0..=logins.len()).map(|_| OnceCell::new()).collect();
        Self { logins: logins.to_vec(), sessions, first: AtomicUsize::new(0) }
    }

    /// Runs `request` with each session until the registry does not deny access.
    pub(super) async fn run<T, C, R>(
        &self,
        connect: impl Fn(Option<Credentials>) -> C,
        request: impl Fn(Arc<Session>) -> R,
    ) -> Result<T, RegistryError>
    where
        C: Future<Output = Result<Session, RegistryError>>,
        R: Future<Output = Result<T, RegistryError>>,
    {
        let mut index = self.first.load(Ordering::Relaxed);
        let mut first_denial = None;
        loop {
            let login = self.logins.get(index).map(|(_, credentials)| credentials.clone());
            let is_anonymous = login.is_none();
            let open = || async { connect(login).await.map(Arc::new) };
            let result = match self.sessions[index].get_or_try_init(open).await {
                Ok(session) => request(Arc::clone(session)).await,
                Err(error) => Err(error),
            };

            let error = match result {
                Ok(value) => {
                    self.prefer(index, first_denial);
                    return Ok(value);
                }
                Err(error) => error,
            };
            if is_anonymous {
                // A registry may hide a private repository from anonymous clients in any way.
                let error = first_denial.filter(|_| !error.is_unavailable()).unwrap_or(error);
                return Err(name_refused(error, &self.logins));
            }
            if !error.is_denial() {
                return Err(error);
            }
            first_denial.get_or_insert(error);
            index += 1;
        }
    }

    /// Starts later requests with the session `index`, and logs the logins that were refused.
    fn prefer(&self, index: usize, denial: Option<RegistryError>) {
        let before = self.first.fetch_max(index, Ordering::Relaxed);
        if let Some(denial) = denial.filter(|_| before < index) {
            let error = name_refused(denial, &self.logins[..index]);
            tracing::warn!(%error, "continuing without a registry login that was refused");
        }
    }
}

/// Adds the names of the `refused` logins to a denial, unless there was only the client's own.
pub(super) fn name_refused(
    mut error: RegistryError,
    refused: &[(LoginSource, Credentials)],
) -> RegistryError {
    let has_stored = refused.iter().any(|(source, _)| *source != LoginSource::Request);
    if let RegistryError::Denied { reason, .. } | RegistryError::BadCredentials { reason, .. } =
        &mut error
        && has_stored
    {
        let mut names: Vec<String> = refused.iter().map(|(source, _)| source.to_string()).collect();
        names.dedup();
        let separator = if reason.is_empty() { "" } else { "; " };
        *reason = format!("{reason}{separator}tried {}", names.join(" and "));
    }
    error
}
