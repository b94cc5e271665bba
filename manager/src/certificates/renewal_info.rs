//! Asks the CA when to renew each certificate (RFC 9773).
//!
//! The times of the checks are not stored, so a new leader checks every certificate once.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use instant_acme::{CertificateIdentifier, Error};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use shoal_core::ingress;
use shoal_core::ingress::certificates::renewal_info::{Suggestion, movable_chain};
use shoal_core::store::Store;

use super::Issuer;
use super::acme_http::Busy;

/// Delay after a check that has failed without a `Retry-After`.
const RETRY_INTERVAL: Duration = Duration::from_secs(3600);

/// A certificate to ask the CA about.
pub(super) struct Check {
    pub(super) host: String,
    pub(super) chain: String,
}

/// Decides which certificate to check next. One check runs at a time.
#[derive(Default)]
pub(super) struct CheckSchedule {
    /// The uptime of each host's next check. It outlasts a renewal, so that a CA that always
    /// suggests the past cannot cause a stream of orders.
    due_at: BTreeMap<String, Duration>,
    /// The host whose check is not recorded yet.
    running: Option<String>,
}

impl CheckSchedule {
    /// Returns a check that is due for a host that `is_free`, and counts it as running.
    pub(super) fn start(
        &mut self,
        store: &Store,
        (now, uptime): (SystemTime, Duration),
        is_free: impl Fn(&str) -> bool,
    ) -> Option<Check> {
        self.due_at.retain(|_, at| *at > uptime);
        if self.running.is_some() || store.is_isolated() {
            return None;
        }

        let check = store.certificates().find_map(|record| {
            let host = &record.status.host;
            let chain = movable_chain(record, now)?;
            let is_due = !self.due_at.contains_key(host) && is_free(host);
            is_due.then(|| Check { host: host.clone(), chain: chain.to_owned() })
        })?;
        self.running = Some(check.host.clone());
        Some(check)
    }

    /// Ends the running check, and plans the host's next one for the uptime `next_at`.
    pub(super) fn finish(&mut self, next_at: Duration) {
        self.due_at.extend(self.running.take().map(|host| (host, next_at)));
    }

    pub(super) fn is_running(&self, host: &str) -> bool {
        self.running.as_deref() == Some(host)
    }

    /// Returns the uptime of the next planned check.
    pub(super) fn next_at(&self) -> Option<Duration> {
        self.due_at.values().min().copied()
    }
}

/// Returns the name by which the CA knows the first certificate of `chain`.
pub(super) fn certificate_id(chain: &str) -> Option<CertificateIdentifier<'static>> {
    let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    CertificateIdentifier::try_from(&leaf).ok().map(CertificateIdentifier::into_owned)
}

impl Issuer {
    /// Returns what the CA suggests for the certificate `chain`. A failure suggests no window.
    pub(crate) async fn renewal_info(&self, chain: &str) -> Suggestion {
        let Some(id) = certificate_id(chain) else { return Suggestion::default() };
        match self.fetch_renewal_info(&id).await {
            Ok(suggestion) => suggestion,
            Err(Error::Unsupported(_)) => Suggestion::default(),
            Err(error) => {
                tracing::warn!(%error, "cannot ask the ACME server when to renew a certificate");
                let requested = Busy::of(&error).and_then(|busy| busy.retry_after);
                Suggestion { window: None, retry_after: requested.or(Some(RETRY_INTERVAL)) }
            }
        }
    }

    async fn fetch_renewal_info(
        &self,
        id: &CertificateIdentifier<'_>,
    ) -> Result<Suggestion, Error> {
        self.await_turn().await;
        let settings = ingress::acme_settings(&self.raft.store());
        let (info, retry_after) = self.account(&settings).await?.renewal_info(id).await?;

        let window = info.suggested_window;
        let window = SystemTime::from(window.start)..SystemTime::from(window.end);
        Ok(Suggestion { window: Some(window), retry_after: Some(retry_after) })
    }
}
