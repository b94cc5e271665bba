//! Obtains and renews the certificates of the HTTP ingress while this manager is the leader. This
//! module only does I/O and cryptography; `shoal_core::ingress::certificates` decides what is due.

pub(crate) mod acme;
mod acme_http;
mod error;
mod internal_ca;
mod verify;

use std::collections::HashMap;
use std::iter;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::clock_random::Context;
use shoal_core::ingress::certificates::{self, Attempt, Failure, IssuedCertificate, Source};
use shoal_core::store::{Changes, Event, Object, Service, Store};
use shoal_proto::v1::KeyPairPem;
use tokio::sync::Mutex;
use tokio::sync::broadcast::Receiver;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::error::IssueError;
use crate::dispatcher::Dispatcher;
use crate::raft::{Commit, ProposeError, Raft};
use crate::transaction;

/// Maximum number of concurrent attempts per kind of source.
const MAX_ATTEMPTS: usize = 16;
/// Maximum sleep while a timer is pending, because the wall clock may be adjusted.
const MAX_SLEEP: Duration = Duration::from_secs(600);
/// Delay before retrying a commit that failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Performs attempts. Clones share the lock.
#[derive(Clone)]
struct Issuer {
    raft: Raft,
    dispatcher: Dispatcher,
    /// Keeps concurrent orders from each registering an ACME account.
    registration: Arc<Mutex<()>>,
}

/// Keeps all certificates current. Never returns; drop the future when leadership is lost.
pub(crate) async fn run(raft: &Raft, dispatcher: &Dispatcher) {
    let issuer =
        Issuer { raft: raft.clone(), dispatcher: dispatcher.clone(), registration: Arc::default() };
    let mut tasks = JoinSet::new();
    let mut running: HashMap<tokio::task::Id, Attempt> = HashMap::new();
    loop {
        let commits = raft.commits().1;
        let (plan, _) = issuer.commit(certificates::reconcile).await;
        for attempt in plan.due {
            let tls = attempt.source.tls();
            let similar = running.values().filter(|other| other.source.tls() == tls).count();
            if similar < MAX_ATTEMPTS && !running.values().any(|other| *other == attempt) {
                running.insert(tasks.spawn(issuer.clone().perform(attempt.clone())).id(), attempt);
            }
        }
        let delay = plan.wake_at.map(|at| at.duration_since(SystemTime::now()).unwrap_or_default());
        tokio::select! {
            () = relevant_commit(commits) => {}
            () = sleep(delay.unwrap_or_default().min(MAX_SLEEP)), if delay.is_some() => {}
            Some(ended) = tasks.join_next_with_id() => {
                // Collect all finished attempts, because each pass visits every host.
                for ended in iter::once(ended).chain(iter::from_fn(|| tasks.try_join_next_with_id())) {
                    running.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
                }
            }
        }
    }
}

/// Returns whether an event can change which certificates are needed or when they are due.
fn is_relevant(event: &Event) -> bool {
    fn tls_settings(service: &Service) -> impl Iterator<Item = impl PartialEq> {
        service.routes().iter().map(|one| (&one.host, one.tls, &one.certificate, &one.key))
    }
    if let Event::Put { old: Some(Object::Service(old)), new: Object::Service(new) } = event {
        return tls_settings(old).ne(tls_settings(new));
    }
    event.objects().any(|object| match object {
        Object::Service(service) => !service.routes().is_empty(),
        _ => matches!(object, Object::Certificate(_) | Object::Cluster(_)),
    })
}

async fn relevant_commit(mut commits: Receiver<Box<Commit>>) {
    while let Ok(commit) = commits.recv().await {
        if commit.from_snapshot || commit.events.iter().any(is_relevant) {
            return;
        }
    }
    // Commits were missed, or Raft has stopped.
    sleep(RETRY_INTERVAL).await;
}

impl Issuer {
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

    async fn perform(self, attempt: Attempt) {
        let result = self.obtain(&attempt).await.map_err(Failure::from);
        match &result {
            Ok(issued) => tracing::info!(attempt.host, issued.issuer, "obtained a certificate"),
            Err(failure) => {
                tracing::warn!(
                    attempt.host,
                    error = failure.message,
                    "cannot obtain a certificate"
                );
            }
        }
        self.commit(|store, context, changes| attempt.finish(store, &result, context, changes))
            .await;
    }

    async fn obtain(&self, attempt: &Attempt) -> Result<IssuedCertificate, IssueError> {
        let pem = match &attempt.source {
            Source::Acme(_) => self.order(attempt).await?,
            Source::Internal => self.sign(&attempt.host).await?,
            Source::Secret { chain, key } => {
                let store = self.raft.store();
                let [chain, key] = [*chain, *key].map(|id| {
                    let data = store.payload(id).map_or(&[][..], |secret| &secret.data[..]);
                    String::from_utf8_lossy(data).into_owned()
                });
                let pem = KeyPairPem { chain, key };
                return verify::verify(pem, &attempt.host, SystemTime::now())
                    .map_err(IssueError::Secret);
            }
        };
        verify::verify(pem, &attempt.host, SystemTime::now()).map_err(IssueError::Unusable)
    }
}
