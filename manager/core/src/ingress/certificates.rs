//! Decides which certificates to obtain and when. The leader performs the attempts and records
//! their results here. All timers are stored, so a new leader continues the same backoff.

pub mod renewal_info;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::backoff::doubled;
use shoal_proto::v1::{CertificateStatus, HttpRoute, KeyPairPem, PayloadReference, RouteTls};
use shoal_proto::{CertificateId, PayloadId};

use super::{IngressError, acme_settings, dashboard, dns};
use crate::clock_random::Context;
use crate::store::{Certificate, Changes, Meta, Object, Store};

/// Delay after the first failure that did not involve a decision of the CA. It then doubles.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15 * 60);
/// Delay after the first rejection. Each further one quadruples it, which stays below Let's Encrypt's
/// limit of five failed validations per hour.
const MIN_REJECTION_DELAY: Duration = Duration::from_secs(60);
const MAX_REJECTION_DELAY: Duration = Duration::from_secs(4 * 3600);
/// The longest `Retry-After` to honor. Let's Encrypt's limits refill within a week.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);
/// How long before its expiry a certificate from a secret is reported.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 3600);
/// How far the clock of an earlier leader may have been ahead without causing a new attempt.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(3600);
const MAX_ERROR_CHARS: usize = 1000;
/// Maximum number of records changed at once, which bounds the size of a Raft entry.
const MAX_BATCH_SIZE: usize = 100;
/// Starts the source of a record whose key stays on the managers, even after the domain is removed.
const DASHBOARD_PREFIX: &str = "dashboard ";

/// Where a certificate is obtained from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The ACME CA with this directory URL.
    Acme(String),
    /// The cluster's internal CA.
    Internal,
    /// Versions of secrets, which may be the same.
    Secret {
        /// The secret with the certificate chain.
        chain: PayloadId,
        /// The secret with the private key.
        key: PayloadId,
    },
}

impl Source {
    fn of(route: &HttpRoute, directory: &str) -> Option<Self> {
        let id =
            |used: &Option<PayloadReference>| used.as_ref()?.payload_id.parse::<PayloadId>().ok();
        match route.tls() {
            RouteTls::Acme => Some(Self::Acme(directory.to_owned())),
            RouteTls::Internal => Some(Self::Internal),
            RouteTls::Secret => {
                let chain = id(&route.certificate)?;
                Some(Self::Secret { chain, key: id(&route.key).unwrap_or(chain) })
            }
            RouteTls::None => None,
        }
    }

    /// Returns the kind of source.
    #[must_use]
    pub fn tls(&self) -> RouteTls {
        match self {
            Self::Acme(_) => RouteTls::Acme,
            Self::Internal => RouteTls::Internal,
            Self::Secret { .. } => RouteTls::Secret,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acme(directory) => f.write_str(directory),
            Self::Internal => f.write_str("internal"),
            Self::Secret { chain, key } => write!(f, "{chain}+{key}"),
        }
    }
}

/// A certificate to obtain now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// Host name or wildcard.
    pub host: String,
    /// Where to obtain the certificate from.
    pub source: Source,
    /// Name of the DNS provider that can validate the host.
    pub dns_provider: Option<String>,
    /// Whether the host is the dashboard's domain.
    pub is_dashboard: bool,
}

/// The leader's next actions.
#[derive(Debug, Default)]
pub struct Plan {
    /// The attempts that are due, including any that are already running. The oldest is first.
    pub due: Vec<Attempt>,
    /// When to reconcile again if nothing changes.
    pub wake_at: Option<SystemTime>,
}

/// A certificate that was obtained and verified.
#[derive(Clone)]
pub struct IssuedCertificate {
    /// The chain and its key.
    pub pem: KeyPairPem,
    /// Name of the CA.
    pub issuer: String,
    /// End of the validity period.
    pub not_after: SystemTime,
    /// Name of the DNS provider that validated the host.
    pub dns_provider: Option<String>,
}

/// A failed attempt.
#[derive(Debug, Clone, Default)]
pub struct Failure {
    /// The reason and the remedy.
    pub message: String,
    /// Number of the attempt's orders that may count against the CA's rate limits.
    pub rejections: u32,
    /// How long the CA has asked to wait before the next attempt.
    pub retry_after: Duration,
}

impl Failure {
    /// Creates a failure that did not involve a decision of the CA.
    #[must_use]
    pub fn temporary(message: impl Into<String>) -> Self {
        Self { message: message.into(), ..Self::default() }
    }

    /// Returns the message as one line of limited length.
    pub(super) fn printable(&self) -> String {
        let printable = self.message.chars().map(|c| if c.is_control() { ' ' } else { c });
        printable.take(MAX_ERROR_CHARS).collect()
    }
}

/// Returns how to obtain each certificate that is needed. If stacks that share a host disagree, the
/// oldest service wins.
fn sources(store: &Store) -> BTreeMap<&str, Attempt> {
    let directory = acme_settings(store).directory;
    let routed = routed_sources(store, &directory);

    let mut sources = BTreeMap::new();
    for provider in dns::providers(store) {
        for host in &provider.wildcards {
            let source = Source::Acme(directory.clone());
            let dns_provider = Some(provider.name.clone());
            sources.insert(host.as_str(), Attempt::new(host, source, dns_provider));
        }
    }

    for (host, (source, owner)) in routed {
        let is_acme = source.tls() == RouteTls::Acme;
        let uses_shared_wildcard = is_acme && dns::wildcard::is_used_by(store, host, owner);
        if !uses_shared_wildcard {
            let provider = dns::provider_for(store, host, owner).filter(|_| is_acme);
            let dns_provider = provider.map(|provider| provider.name.clone());
            sources.insert(host, Attempt::new(host, source, dns_provider));
        }
    }

    // No route may get a certificate for the dashboard's domain. Such a route can exist if a deploy
    // and a new domain passed their checks at the same time.
    sources.retain(|host, _| dashboard::matched_by(store, host).is_none());
    for domain in dashboard::domains(store) {
        let attempt = match domain.tls() {
            RouteTls::Internal => Attempt::new(&domain.host, Source::Internal, None),
            _ => {
                let provider = dns::any_provider_for(store, &domain.host);
                let name = provider.map(|provider| provider.name.clone());
                Attempt::new(&domain.host, Source::Acme(directory.clone()), name)
            }
        };
        sources.insert(&domain.host, Attempt { is_dashboard: true, ..attempt });
    }
    sources
}

/// Returns the certificate source and the owner of each routed host. The oldest service wins.
fn routed_sources<'a>(store: &'a Store, directory: &str) -> BTreeMap<&'a str, (Source, &'a str)> {
    let mut services: Vec<_> = store.routed_services().collect();
    services.sort_by_key(|service| service.meta.created_version);

    let mut routed = BTreeMap::new();
    for service in services {
        for route in service.routes() {
            if let Some(source) = Source::of(route, directory) {
                routed.entry(route.host.as_str()).or_insert((source, store.host_owner(service)));
            }
        }
    }
    routed
}

/// Returns whether a record is or was that of the dashboard's domain. Proxies never get its key.
pub(crate) fn is_for_dashboard(record: &Certificate) -> bool {
    record.source.starts_with(DASHBOARD_PREFIX)
}

/// Returns the certificate record that applies to a host: its own, or that of a shared wildcard.
#[must_use]
pub fn serving<'a>(store: &'a Store, host: &str) -> Option<&'a Arc<Certificate>> {
    let own = store.certificate_by_host(host);
    let shared = || store.certificate_by_host(dns::wildcard::find(store, host)?.1);
    own.filter(|own| !own.unused).or_else(shared).or(own)
}

/// Records the changes that give each routed host a certificate record, and returns what is due.
/// Must be called again after the changes have committed.
pub fn reconcile(store: &Store, context: &mut Context<'_>, changes: &mut Changes) -> Plan {
    dashboard::activate_next(store, context, changes);
    let sources = sources(store);

    let mut due = Vec::new();
    let mut deadlines = Vec::new();
    let has_room = |changes: &Changes| changes.as_slice().len() < MAX_BATCH_SIZE;
    // Delete or retire the records whose host no longer needs a certificate.
    for old in
        store.certificates().filter(|record| !sources.contains_key(record.status.host.as_str()))
    {
        if !has_room(changes) {
            break;
        }
        match retained_until(old).filter(|until| *until > context.now) {
            // A record stays until its DNS challenges have been cleaned up.
            None if old.dns_challenges.is_empty() => {
                changes.delete(&Object::Certificate(Arc::clone(old)));
            }
            until if old.unused => deadlines.extend(until),
            Some(until) if dns::wildcard::stands_in(store, old, sources.values()) => {
                deadlines.push(until);
            }
            _ => changes.update(context, Certificate { unused: true, ..(**old).clone() }),
        }
    }

    // Find the due attempts, and give each remaining host a record that is in use.
    for attempt in sources.into_values() {
        match attempt.record(store) {
            Some(old) if !old.unused && is_misdated(old, context.now) => {
                due.push((context.now, attempt));
            }
            Some(old) if !old.unused => match old.status.next_attempt.as_ref().map(system_time) {
                Some(at) if at <= context.now => due.push((at, attempt)),
                at => deadlines.extend(at),
            },
            // The batch is full; the next call writes this record.
            _ if !has_room(changes) => {}
            Some(old) => changes.update(context, Certificate { unused: false, ..old.clone() }),
            None => {
                let record = attempt.new_record(store, context);
                changes.put(context, record);
            }
        }
    }

    due.sort_by_key(|(at, _)| *at);
    let due = due.into_iter().map(|(_, attempt)| attempt).collect();
    Plan { due, wake_at: deadlines.into_iter().min() }
}

/// Returns whether a record depends on a clock that was ahead and has been corrected. The internal
/// CA's certificate is then not valid yet, a retry is too far away, and a secret's certificate may
/// wrongly count as expired. An ACME CA dates its certificates itself, so they are not ordered again.
fn is_misdated(record: &Certificate, now: SystemTime) -> bool {
    let is_from_future = system_time(&record.meta.updated_at) > now + MAX_CLOCK_SKEW;
    let is_issued_by_acme = record.status.tls() == RouteTls::Acme
        && record.pem.is_some()
        && record.status.failures == 0;
    is_from_future && !is_issued_by_acme
}

/// Returns how long a record without a route is kept. Removing and redeploying a stack must neither
/// order another certificate nor reset the backoff.
fn retained_until(certificate: &Certificate) -> Option<SystemTime> {
    let status = &certificate.status;
    let until = status.not_after.iter().chain(&status.next_attempt).map(system_time).max();
    until.filter(|_| status.tls() == RouteTls::Acme)
}

/// Records that a host's certificate is due now.
///
/// # Errors
///
/// Returns an error if the host has no route with TLS.
pub fn renew_now(
    store: &Store,
    host: &str,
    context: &Context<'_>,
    changes: &mut Changes,
) -> Result<(), IngressError> {
    let old = serving(store, host).filter(|old| !old.unused);
    let mut new = (**old.ok_or_else(|| IngressError::UnknownHost(host.to_owned()))?).clone();
    new.status.next_attempt = Some(context.stamp());
    changes.update(context, new);
    Ok(())
}

impl Attempt {
    fn new(host: &str, source: Source, dns_provider: Option<String>) -> Self {
        Self { host: host.to_owned(), source, dns_provider, is_dashboard: false }
    }

    fn stored_source(&self) -> String {
        format!("{}{}", if self.is_dashboard { DASHBOARD_PREFIX } else { "" }, self.source)
    }

    /// Returns the host's record, unless it has another source.
    pub(super) fn record<'a>(&self, store: &'a Store) -> Option<&'a Certificate> {
        let record = store.certificate_by_host(&self.host)?;
        (record.source == self.stored_source()).then_some(&**record)
    }

    /// Returns a record that is due now. It keeps any previous certificate until it is replaced.
    fn new_record(&self, store: &Store, context: &mut Context<'_>) -> Certificate {
        let old = store.certificate_by_host(&self.host).map(|old| (**old).clone());
        let (id, meta, status, pem, dns_challenges) = match old {
            // A key never passes from the managers to the proxies, or the reverse.
            Some(old) if is_for_dashboard(&old) != self.is_dashboard => {
                (old.id, old.meta, CertificateStatus::default(), None, old.dns_challenges)
            }
            Some(old) => (old.id, old.meta, old.status, old.pem, old.dns_challenges),
            None => {
                let id = CertificateId::from_random(context.bits());
                (id, Meta::default(), CertificateStatus::default(), None, Vec::new())
            }
        };

        let status = CertificateStatus {
            host: self.host.clone(),
            tls: self.source.tls().into(),
            next_attempt: Some(context.stamp()),
            error: String::new(),
            failures: 0,
            ..status
        };
        Certificate {
            id,
            meta,
            status,
            pem,
            source: self.stored_source(),
            challenges: BTreeMap::new(),
            dns_challenges,
            rejections: 0,
            unused: false,
        }
    }

    /// Returns whether to try HTTP-01 before DNS-01, because it has worked for the host. A TXT
    /// record below a host hides the host from a wildcard DNS record (RFC 4592, section 2.2.2).
    #[must_use]
    pub fn prefers_http(&self, store: &Store) -> bool {
        self.record(store)
            .is_some_and(|old| old.pem.is_some() && old.status.dns_provider.is_empty())
    }

    /// Returns the chain of the certificate that the attempt replaces, if the host has one.
    #[must_use]
    pub fn replaced_chain<'a>(&self, store: &'a Store) -> Option<&'a str> {
        Some(&self.record(store)?.pem.as_ref()?.chain)
    }

    /// Returns whether this is a first order behind a load balancer. The nodes open their ports
    /// with the first route, so the balancer may still consider them down.
    #[must_use]
    pub fn may_precede_balancer(&self, store: &Store) -> bool {
        let has_passed_balancer = |record: &Arc<Certificate>| {
            let is_http =
                record.status.tls() == RouteTls::Acme && record.status.dns_provider.is_empty();
            is_http && record.pem.is_some() && !record.unused
        };
        !super::settings(store).trusted_proxies.is_empty()
            && self.record(store).is_some_and(|record| record.status.failures == 0)
            && !store.certificates().any(has_passed_balancer)
    }

    /// Records the response to an HTTP-01 challenge, which all nodes then serve.
    pub fn publish_challenge(
        &self,
        store: &Store,
        (token, response): (&str, &str),
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        if let Some(old) = self.record(store) {
            let challenges = BTreeMap::from([(token.to_owned(), response.to_owned())]);
            changes.update(context, Certificate { challenges, ..old.clone() });
        }
    }

    /// Records the result and schedules the next attempt.
    pub fn finish(
        &self,
        store: &Store,
        result: &Result<IssuedCertificate, Failure>,
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let Some(mut record) = self.record(store).cloned() else { return };
        record.challenges.clear();
        let delay = match result {
            Ok(issued) => Some(install(&mut record, issued, context.now)),
            Err(failure) => back_off(&mut record, failure),
        };
        record.status.next_attempt = delay.map(|delay| timestamp(context.now + delay));
        changes.update(context, record);
    }
}

/// Stores a new certificate and returns the time until it is renewed or checked again.
fn install(record: &mut Certificate, issued: &IssuedCertificate, now: SystemTime) -> Duration {
    (record.pem, record.rejections) = (Some(issued.pem.clone()), 0);
    let status = &mut record.status;
    (status.error, status.failures) = (String::new(), 0);
    status.dns_provider = issued.dns_provider.clone().unwrap_or_default();
    status.issuer.clone_from(&issued.issuer);
    status.not_after = Some(timestamp(issued.not_after));
    let lifetime = issued.not_after.duration_since(now).unwrap_or_default();
    if status.tls() != RouteTls::Secret {
        // Renew after two thirds of the remaining lifetime, unless the CA suggests another time.
        return (lifetime / 3 * 2).max(MIN_RETRY_DELAY);
    }
    // Only the user can renew a certificate from a secret, so warn before it expires.
    if lifetime > EXPIRY_WARNING {
        return lifetime - EXPIRY_WARNING;
    }
    "the certificate expires within 14 days; update its secret".clone_into(&mut status.error);
    lifetime
}

/// Stores a failure and returns the delay before the retry.
fn back_off(record: &mut Certificate, failure: &Failure) -> Option<Duration> {
    let status = &mut record.status;
    status.error = failure.printable();
    record.rejections = record.rejections.saturating_add(failure.rejections);
    let delay = if failure.rejections > 0 {
        // Each further rejection doubles the delay twice.
        doubled(MIN_REJECTION_DELAY, (record.rejections - 1).saturating_mul(2), MAX_REJECTION_DELAY)
    } else {
        doubled(MIN_RETRY_DELAY, status.failures, MAX_RETRY_DELAY)
    };
    let delay = delay.max(failure.retry_after.min(MAX_RETRY_AFTER));
    status.failures = status.failures.saturating_add(1);
    // A version of a secret never changes, so a retry would fail too.
    (status.tls() != RouteTls::Secret).then_some(delay)
}
