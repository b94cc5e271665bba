//! Obtains and renews the certificates of the HTTP ingress while this manager is the leader. This
//! module only does I/O and cryptography; `shoal_core::ingress::certificates` decides what
//! is due.

mod account;
pub(crate) mod acme;
mod acme_http;
pub(crate) mod dns;
mod error;
mod internal_ca;
mod load_balancer;
mod renewal_info;
mod verify;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use shoal_core::clock_random::Context;
use shoal_core::ingress::certificates::renewal_info::{Suggestion, follow};
use shoal_core::ingress::certificates::{self, Attempt, Failure, IssuedCertificate, Source};
use shoal_core::ingress::dns::challenges::{self, Cleanup};
use shoal_core::store::{Change, Changes, Event, Object, Service, Store};
use shoal_proto::v1::KeyPairPem;
use shoal_spawn::sync::Mutex;
use tokio::time::{Instant, sleep};

use self::error::IssueError;
use self::renewal_info::{Check, CheckSchedule};
use crate::dispatcher::Dispatcher;
use crate::loops::{Environment, Jobs, Loop, Now, Step};
use crate::raft::{Commit, ProposeError, Raft};
use crate::transaction;

/// Maximum number of concurrent attempts per kind of source and DNS provider.
const MAX_ATTEMPTS: usize = 16;
/// Maximum sleep while a timer is pending, and thus the time to notice that the clock was set.
const MAX_SLEEP: Duration = Duration::from_secs(60);
/// Delay before retrying a commit that failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the attempts that are due and records their results.
pub(crate) struct CertificateLoop {
    env: Arc<dyn Environment>,
    /// The attempts whose results are not stored yet.
    running: Vec<Attempt>,
    /// The hosts whose challenge records are being deleted, with their providers. A cleanup and an
    /// order of one host exclude each other, because the CA may ask for the same record again.
    cleaning: BTreeMap<String, String>,
    checks: CheckSchedule,
    jobs: Jobs<Outcome>,
}

enum Outcome {
    Attempt(Attempt, Result<IssuedCertificate, Failure>),
    Cleanup(Cleanup, Vec<Result<(), Failure>>),
    Check(Check, Suggestion),
}

impl CertificateLoop {
    pub(crate) fn new(env: &Arc<dyn Environment>) -> Self {
        Self {
            env: Arc::clone(env),
            running: Vec::new(),
            cleaning: BTreeMap::new(),
            checks: CheckSchedule::default(),
            jobs: Jobs::new(),
        }
    }

    /// Starts the cleanups that are due, and returns the time of the next one.
    fn start_cleanups(&mut self, store: &Store, now: SystemTime) -> Option<SystemTime> {
        let (due, later): (Vec<_>, Vec<_>) =
            challenges::cleanups(store, now).into_iter().partition(|cleanup| cleanup.due_at <= now);
        for cleanup in due {
            let of_same_provider =
                self.cleaning.values().filter(|name| **name == cleanup.provider).count();
            let is_busy = self.cleaning.contains_key(&cleanup.host)
                || self.checks.is_running(&cleanup.host)
                || self.running.iter().any(|attempt| attempt.host == cleanup.host);
            if of_same_provider < MAX_ATTEMPTS && !is_busy {
                self.cleaning.insert(cleanup.host.clone(), cleanup.provider.clone());
                self.jobs.start(clean_up(Arc::clone(&self.env), cleanup));
            }
        }
        later.iter().map(|cleanup| cleanup.due_at).min()
    }

    /// Asks the CA about the next certificate that is due for a check. A check and a cleanup of one
    /// host exclude each other, because both update its record.
    fn start_check(&mut self, store: &Store, now: &Now<'_>) {
        let is_free = |host: &str| !self.cleaning.contains_key(host);
        let Some(check) = self.checks.start(store, (now.context.now, now.uptime), is_free) else {
            return;
        };
        let env = Arc::clone(&self.env);
        self.jobs.start(async move {
            let suggestion = env.renewal_info(&check.chain).await;
            Outcome::Check(check, suggestion)
        });
    }

    fn can_start(&self, attempt: &Attempt) -> bool {
        let is_similar = |other: &&Attempt| {
            other.source.tls() == attempt.source.tls() && other.dns_provider == attempt.dns_provider
        };
        let is_same =
            |other: &Attempt| other.host == attempt.host && other.source == attempt.source;
        self.running.iter().filter(is_similar).count() < MAX_ATTEMPTS
            && !self.running.iter().any(is_same)
            && !self.cleaning.contains_key(&attempt.host)
    }
}

impl Loop for CertificateLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let mut changes = Changes::default();
        // A commit can update each record only once, so the results get their own step.
        if !self.jobs.finished.is_empty() {
            for outcome in &self.jobs.finished {
                match outcome {
                    Outcome::Attempt(attempt, result) => {
                        attempt.finish(store, result, &now.context, &mut changes);
                    }
                    Outcome::Cleanup(cleanup, results) => {
                        cleanup.finish(store, results, &now.context, &mut changes);
                    }
                    Outcome::Check(Check { host, chain }, suggestion) => {
                        if let Some(window) = &suggestion.window {
                            follow(store, (host, chain), window, &now.context, &mut changes);
                        }
                    }
                }
            }
            return Step::new(changes, Some(now.uptime));
        }

        let next_cleanup = self.start_cleanups(store, now.context.now);
        let plan = certificates::reconcile(store, &mut now.context, &mut changes);
        for attempt in plan.due {
            // A restored cluster must not order with its original's ACME account and rate limits.
            if store.is_isolated() && matches!(attempt.source, Source::Acme(_)) {
                continue;
            }
            if self.can_start(&attempt) {
                self.running.push(attempt.clone());
                self.jobs.start(perform(Arc::clone(&self.env), attempt));
            }
        }

        self.start_check(store, now);

        let deadlines = plan.wake_at.into_iter().chain(next_cleanup);
        let uptimes = deadlines.map(|at| now.uptime_at(at, MAX_SLEEP));
        Step::new(changes, uptimes.chain(self.checks.next_at()).min())
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit.events.iter().any(is_relevant)
    }

    fn committed(&mut self, _: Option<&Commit>) {
        for outcome in self.jobs.finished.drain(..) {
            match outcome {
                Outcome::Attempt(attempt, _) => self.running.retain(|other| *other != attempt),
                Outcome::Cleanup(cleanup, _) => _ = self.cleaning.remove(&cleanup.host),
                Outcome::Check(_, suggestion) => {
                    self.checks.finish(self.env.uptime() + suggestion.check_interval());
                }
            }
        }
    }

    fn rejected(&mut self, _: &Store, _: Vec<Change>, error: &ProposeError) -> Vec<Change> {
        if !matches!(error, ProposeError::Conflict(_)) {
            tracing::warn!(%error, "cannot store a certificate; retrying");
        }
        Vec::new()
    }

    fn poll_jobs(&mut self, context: &mut task::Context<'_>) -> Poll<()> {
        self.jobs.poll(context)
    }
}

async fn perform(env: Arc<dyn Environment>, attempt: Attempt) -> Outcome {
    let result = env.obtain(&attempt).await;
    match &result {
        Ok(issued) => tracing::info!(attempt.host, issued.issuer, "obtained a certificate"),
        Err(failure) => {
            tracing::warn!(attempt.host, error = failure.message, "cannot obtain a certificate");
        }
    }
    Outcome::Attempt(attempt, result)
}

async fn clean_up(env: Arc<dyn Environment>, cleanup: Cleanup) -> Outcome {
    let all: Vec<_> =
        cleanup.challenges.iter().map(|challenge| env.delete_dns_record(challenge)).collect();
    let results = join_all(all).await;
    if let Some(Err(failure)) = results.iter().find(|result| result.is_err()) {
        tracing::warn!(cleanup.host, error = failure.message, "cannot delete a challenge record");
    }
    Outcome::Cleanup(cleanup, results)
}

/// Returns whether an event can change which certificates are needed or when they are due.
fn is_relevant(event: &Event) -> bool {
    fn tls_settings(service: &Service) -> impl Iterator<Item = impl PartialEq> {
        service
            .routes()
            .iter()
            .map(|route| (&route.host, route.tls, &route.certificate, &route.key))
    }
    if let Event::Put { old: Some(Object::Service(old)), new: Object::Service(new) } = event {
        return tls_settings(old).ne(tls_settings(new));
    }
    event.objects().any(|object| match object {
        Object::Service(service) => !service.routes().is_empty(),
        _ => matches!(object, Object::Certificate(_) | Object::Cluster(_)),
    })
}

/// Returns whether the holder of `pem` can serve `host` at present.
pub(crate) fn is_valid_for(pem: &KeyPairPem, host: &str) -> bool {
    verify::verify(pem.clone(), host, SystemTime::now()).is_ok()
}

/// Obtains certificates from their sources.
pub(crate) struct Issuer {
    raft: Raft,
    dispatcher: Dispatcher,
    /// Keeps concurrent orders from each registering an ACME account.
    registration: Mutex<()>,
    /// The earliest start of the next order or check.
    next_start: Mutex<Instant>,
}

impl Issuer {
    pub(crate) fn new(raft: Raft, dispatcher: Dispatcher) -> Self {
        let next_start = Mutex::new(Instant::now());
        Self { raft, dispatcher, registration: Mutex::default(), next_start }
    }

    /// Commits the changes of `decide`. It retries until it succeeds, because a lost result would
    /// cause another order.
    async fn commit<T>(
        &self,
        decide: impl Fn(&Store, &mut Context<'_>, &mut Changes) -> T,
    ) -> (T, Store) {
        loop {
            let commit =
                transaction::commit(&self.raft, self.raft.store(), |store, context, changes| {
                    Ok::<_, ProposeError>(decide(store, context, changes))
                });
            match commit.await {
                Ok(committed) => return committed,
                Err(error) => tracing::warn!(%error, "cannot store a certificate; retrying"),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub(crate) async fn obtain(&self, attempt: &Attempt) -> Result<IssuedCertificate, Failure> {
        self.issue(attempt).await.map_err(Failure::from)
    }

    async fn issue(&self, attempt: &Attempt) -> Result<IssuedCertificate, IssueError> {
        let (pem, dns_provider) = match &attempt.source {
            Source::Acme(_) => self.order(attempt).await?,
            Source::Internal => (self.sign(&attempt.host).await?, None),
            Source::Secret { chain, key } => {
                let store = self.raft.store();
                let [chain, key] = [*chain, *key].map(|id| {
                    let data = store.payload(id).map_or(&[][..], |secret| &secret.data[..]);
                    String::from_utf8_lossy(data).into_owned()
                });
                let pem = KeyPairPem { chain, key };
                if shoal_core::ingress::dashboard::domains(&store)
                    .any(|domain| is_valid_for(&pem, &domain.host))
                {
                    return Err(IssueError::Secret(verify::VerifyError::CoversDashboard));
                }
                return verify::verify(pem, &attempt.host, SystemTime::now())
                    .map_err(IssueError::Secret);
            }
        };

        let issued = verify::verify(pem, &attempt.host, SystemTime::now());
        Ok(IssuedCertificate { dns_provider, ..issued.map_err(IssueError::Unusable)? })
    }
}
