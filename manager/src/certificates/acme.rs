//! Orders a certificate with the HTTP-01 or DNS-01 challenge (RFC 8555).

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use shoal_core::ingress;
use shoal_core::ingress::certificates::Attempt;
use shoal_proto::v1::{AcmeSettings, KeyPairPem};
use tokio::time::{Instant, sleep_until};

use super::Issuer;
use super::acme_http::Busy;
use super::error::{IssueError, is_validation};
use super::renewal_info::certificate_id;

/// How long to wait for all nodes to serve a challenge. A slow node must not block every order.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for the validation, and then for the certificate.
const POLL_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CA_BYTES: usize = 64 << 10;

/// Invalid ACME settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsError {
    #[error("invalid ACME directory {0:?}: expected an https URL")]
    Directory(String),
    #[error("invalid email address {0:?}")]
    Email(String),
    #[error("invalid ACME CA: expected up to 64 KiB of certificates in PEM format, without keys")]
    Ca,
}

/// Validates settings before they are stored. Empty fields are valid.
pub(crate) fn check_settings(settings: &AcmeSettings) -> Result<(), SettingsError> {
    let AcmeSettings { directory, email, ca_pem } = settings;
    // The ACME library panics on a directory that is not a URI.
    let is_https =
        directory.parse::<http::Uri>().is_ok_and(|uri| uri.scheme_str() == Some("https"));
    if !directory.is_empty() && !is_https {
        return Err(SettingsError::Directory(directory.clone()));
    }

    let is_address = email.contains('@') && email.bytes().all(|byte| byte.is_ascii_graphic());
    if !email.is_empty() && !is_address {
        return Err(SettingsError::Email(email.clone()));
    }

    let is_bundle = ca_pem.len() <= MAX_CA_BYTES
        && !ca_pem.contains("PRIVATE KEY")
        && reqwest::Certificate::from_pem_bundle(ca_pem.as_bytes())
            .is_ok_and(|all| !all.is_empty());
    if ca_pem.is_empty() || is_bundle { Ok(()) } else { Err(SettingsError::Ca) }
}

impl Issuer {
    /// Orders a certificate, and returns it with the DNS provider that validated it. If both
    /// challenges are possible, the second is tried when the first fails.
    pub(super) async fn order(
        &self,
        attempt: &Attempt,
    ) -> Result<(KeyPairPem, Option<String>), IssueError> {
        // The challenges to try, in order. `None` stands for HTTP-01, which cannot validate a
        // wildcard.
        let is_wildcard = attempt.host.starts_with('*');
        let providers = match (attempt.dns_provider.as_deref(), is_wildcard) {
            (None, true) => Vec::new(),
            (None, false) => vec![None],
            (dns, true) => vec![dns],
            (dns, false) if attempt.prefers_http(&self.raft.store()) => vec![None, dns],
            (dns, false) => vec![dns, None],
        };

        let mut failure: Option<IssueError> = None;
        for provider in providers {
            if let Some(error) = &failure {
                tracing::warn!(attempt.host, %error, "trying another ACME challenge");
            }
            let error = match self.order_with(attempt, provider).await {
                Ok(pem) => return Ok((pem, provider.map(str::to_owned))),
                Err(IssueError::Problem(why)) if provider.is_some() && is_validation(&why) => {
                    IssueError::DnsValidation(why)
                }
                Err(error) => error,
            };

            let is_final = !error.depends_on_challenge();
            failure = Some(match failure {
                Some(first) => IssueError::Both(Box::new(first), Box::new(error)),
                None => error,
            });
            if is_final {
                break;
            }
        }
        Err(failure.unwrap_or(IssueError::NoProvider))
    }

    /// Orders a certificate with DNS-01 if a provider is named, and otherwise with HTTP-01.
    async fn order_with(
        &self,
        attempt: &Attempt,
        provider: Option<&str>,
    ) -> Result<KeyPairPem, IssueError> {
        let settings = ingress::acme_settings(&self.raft.store());
        let account = self.account(&settings).await?;
        let mut order = match self.new_order(&account, attempt).await.map_err(IssueError::from) {
            Ok(order) => order,
            Err(IssueError::Problem(problem)) => {
                if self.forget_if_gone(&account, &settings, &problem).await {
                    return Err(IssueError::AccountGone);
                }
                // No challenge has been tried yet, so advice about DNS and ports would mislead.
                let is_misleading = is_validation(&problem);
                return Err(if is_misleading {
                    IssueError::OrderRefused(problem)
                } else {
                    IssueError::Problem(problem)
                });
            }
            Err(error) => return Err(error),
        };

        self.start_validation(attempt, provider, &mut order).await?;
        await_validation(&mut order).await?;

        let key = order.finalize().await?;
        Ok(KeyPairPem { chain: await_certificate(&mut order).await?, key })
    }

    /// Creates an order. A renewal names the certificate that it replaces, which exempts it from
    /// rate limits (RFC 9773, section 5).
    async fn new_order(
        &self,
        account: &Account,
        attempt: &Attempt,
    ) -> Result<Order, instant_acme::Error> {
        let names = [Identifier::Dns(attempt.host.clone())];
        let replaced = attempt.replaced_chain(&self.raft.store()).and_then(certificate_id);
        self.await_turn().await;

        if let Some(replaced) = replaced {
            match account.new_order(&NewOrder::new(&names).replaces(replaced)).await {
                // The CA may lack the extension, or the certificate may be from another CA or account.
                Err(error) if Busy::of(&error).is_none() => {
                    tracing::debug!(attempt.host, %error, "cannot order a replacement");
                }
                result => return result,
            }
        }
        account.new_order(&NewOrder::new(&names)).await
    }

    async fn start_validation(
        &self,
        attempt: &Attempt,
        provider: Option<&str>,
        order: &mut Order,
    ) -> Result<(), IssueError> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }

            let (wanted, name) = match provider {
                Some(_) => (ChallengeType::Dns01, "DNS-01"),
                None => (ChallengeType::Http01, "HTTP-01"),
            };
            let missing = || IssueError::Incomplete(format!("it offers no {name} challenge"));
            let mut challenge = authorization.challenge(wanted).ok_or_else(missing)?;
            let token = challenge.token.clone();
            let response = challenge.key_authorization();
            match provider {
                Some(name) => self.publish_record(attempt, name, response.dns_value()).await?,
                None => self.publish_response(attempt, &token, response.as_str()).await,
            }
            challenge.set_ready().await?;
        }
        Ok(())
    }

    /// Makes all nodes answer an HTTP-01 challenge.
    async fn publish_response(&self, attempt: &Attempt, token: &str, response: &str) {
        let published = self.commit(|store, context, changes| {
            attempt.publish_challenge(store, (token, response), context, changes);
        });
        let version = published.await.1.version();
        let applied = self.dispatcher.applied_by_all(version);
        if tokio::time::timeout(CHALLENGE_TIMEOUT, applied).await.is_err() {
            tracing::warn!(attempt.host, "some nodes have not confirmed an ACME challenge");
        }
        if attempt.may_precede_balancer(&self.raft.store()) {
            super::load_balancer::await_forwarding(&attempt.host, token).await;
        }
    }
}

/// The wait for one step of an order.
struct Polling {
    deadline: Instant,
}

impl Polling {
    fn start() -> Self {
        Self { deadline: Instant::now() + POLL_TIMEOUT }
    }

    /// Returns a fixed interval. The library's default doubles, and so skips most of the timeout.
    fn policy(&self) -> RetryPolicy {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        RetryPolicy::new().initial_delay(POLL_INTERVAL).backoff(1.0).timeout(remaining)
    }

    /// Returns when to resume after a poll has failed with a temporary error. Giving up would
    /// discard a validation, or the key of a certificate that the CA has issued.
    fn resume_at<T>(&self, result: &Result<T, instant_acme::Error>) -> Option<Instant> {
        let error @ instant_acme::Error::Other(_) = result.as_ref().err()? else { return None };
        let delay = Busy::of(error).and_then(|busy| busy.retry_after).unwrap_or(POLL_INTERVAL);
        Some(Instant::now() + delay).filter(|at| *at < self.deadline)
    }
}

async fn await_validation(order: &mut Order) -> Result<(), IssueError> {
    let polling = Polling::start();
    let status = loop {
        let result = order.poll_ready(&polling.policy()).await;
        let Some(at) = polling.resume_at(&result) else { break result };
        sleep_until(at).await;
    };
    if matches!(status, Ok(OrderStatus::Ready)) {
        return Ok(());
    }

    // The challenge explains a failure better than the order does.
    check_challenges(order).await?;
    Err(IssueError::Incomplete(format!("its status is {:?}", status?)))
}

async fn await_certificate(order: &mut Order) -> Result<String, IssueError> {
    let polling = Polling::start();
    loop {
        let result = order.poll_certificate(&polling.policy()).await;
        let Some(at) = polling.resume_at(&result) else { return Ok(result?) };
        sleep_until(at).await;
    }
}

/// Returns the error of the first challenge that has failed.
async fn check_challenges(order: &mut Order) -> Result<(), IssueError> {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let Ok(state) = authorization.refresh().await else { break };
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.clone())
        {
            return Err(IssueError::Problem(Box::new(problem)));
        }
    }
    Ok(())
}
