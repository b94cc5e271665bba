//! Records calls and denials in the cluster's event history and in the agent's log.
//!
//! Events are committed in batches, so calls never wait for them. Identical events in a batch are
//! counted if they also have the same client address, and each user has a quota per batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::store::{DENIED_ACTION, api_event};
use shoal_lock::Mutex;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::audit_client::AuditClient;
use shoal_proto::v1::{Author, HistoryAttribute, HistoryEntry, RecordAuditEventsRequest};
use shoal_rpc::auth::User;
use tonic::Status;

use super::Subject;
use crate::leader_proxy::LeaderProxy;

/// Minimum time between two batches.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Number of attempts to commit a batch, which is then only in the agent's log.
const MAX_ATTEMPTS: usize = 3;
/// Maximum number of distinct calls per user and batch.
const MAX_CALLS: usize = 100;
/// Maximum number of distinct denials per user and batch.
const MAX_DENIALS: usize = 20;

/// The audit events of one manager. Clones share their state.
#[derive(Clone)]
pub(super) struct AuditLog {
    leader: LeaderProxy,
    /// The next batch, or `None` while no flush task runs.
    batch: Arc<Mutex<Option<Batch>>>,
}

/// Events with their counts, by user and by whether they are denials.
#[derive(Default)]
struct Batch(BTreeMap<(String, bool), Vec<(HistoryEntry, u64)>>);

impl Batch {
    /// Adds an event. Beyond the user's quota, only counts it and returns `false`.
    fn add(&mut self, author: &Author, event: HistoryEntry) -> bool {
        let is_denial = event.action == DENIED_ACTION;
        let events = self.0.entry((author.user.clone(), is_denial)).or_default();
        let quota = if is_denial { MAX_DENIALS } else { MAX_CALLS };
        let is_within_quota = events.len() < quota;
        let event = match is_within_quota {
            true => event,
            false => api_event(if is_denial { DENIED_ACTION } else { "call" }, "(others)", []),
        };

        let is_same = |other: &HistoryEntry| {
            (&other.action, &other.name, &other.attributes)
                == (&event.action, &event.name, &event.attributes)
                && (!is_within_quota || other.author.as_ref() == Some(author))
        };
        match events.iter_mut().find(|(other, _)| is_same(other)) {
            Some((other, count)) => {
                *count += 1;
                // The events beyond the quota may come from several addresses.
                if let Some(first) = other.author.as_mut().filter(|first| **first != *author) {
                    first.address.clear();
                }
            }
            None => {
                let time = Some(timestamp(SystemTime::now()));
                let author = Some(author.clone());
                events.push((HistoryEntry { time, author, ..event }, 1));
            }
        }
        is_within_quota
    }

    fn into_events(self) -> Vec<HistoryEntry> {
        let mut events = Vec::new();
        for (mut event, count) in self.0.into_values().flatten() {
            if count > 1 {
                let name = "count".to_owned();
                let value = count.to_string();
                event.attributes.push(HistoryAttribute { name, value });
            }
            events.push(event);
        }
        events.sort_by_key(|event| event.time.map(|time| (time.seconds, time.nanos)));
        events
    }
}

impl AuditLog {
    pub(super) fn new(leader: LeaderProxy) -> Self {
        Self { leader, batch: Arc::default() }
    }

    /// Records an authorized call. Rejects a deployer's call that exceeds the quota, so that it
    /// cannot be hidden in a flood.
    pub(super) fn record_call(
        &self,
        user: &User,
        method: &str,
        subject: &Subject,
    ) -> Result<(), Status> {
        let runs_command = matches!(method, "ExecContainer" | "CreateExec" | "RunContainer");
        let action = if runs_command { "exec" } else { "call" };
        let is_within_quota = self.record(&user.author, event(action, method, subject, ""));
        if is_within_quota || user.is_admin() {
            return Ok(());
        }
        Err(Status::resource_exhausted("too many calls with this token; try again in a second"))
    }

    /// Records the start or the end of a dashboard session. `action` is `login` or `logout`.
    pub(super) fn record_session(&self, author: &Author, action: &str) {
        self.record(author, api_event(action, "dashboard", []));
    }

    pub(super) fn record_denial(
        &self,
        author: &Author,
        method: &str,
        subject: &Subject,
        error: &str,
    ) {
        self.record(author, event(DENIED_ACTION, method, subject, error));
    }

    /// Adds an event to the next batch, and starts the flush task if none runs. Returns whether the
    /// event is within the user's quota.
    fn record(&self, author: &Author, event: HistoryEntry) -> bool {
        let start_flushing = || {
            shoal_spawn::task(self.clone().flush());
            Batch::default()
        };
        self.batch.lock().get_or_insert_with(start_flushing).add(author, event)
    }

    /// Takes the next batch. If it is empty, the flush task must exit.
    fn take_events(&self) -> Option<Vec<HistoryEntry>> {
        let mut batch = self.batch.lock();
        let taken = batch.take().filter(|batch| !batch.0.is_empty())?;
        *batch = Some(Batch::default());
        Some(taken.into_events())
    }

    async fn flush(self) {
        let mut client = AuditClient::new(self.leader.clone());
        while let Some(events) = self.take_events() {
            events.iter().for_each(log);
            for _ in 0..MAX_ATTEMPTS {
                let request = RecordAuditEventsRequest { events: events.clone() };
                let result = client.record_audit_events(request).await;
                tokio::time::sleep(FLUSH_INTERVAL).await;
                let Err(status) = result else { break };
                tracing::warn!(error = status.message(), "cannot commit audit events");
            }
        }
    }
}

fn event(action: &str, method: &str, subject: &Subject, error: &str) -> HistoryEntry {
    let details = subject.attributes.iter().map(|(name, value)| (*name, value.as_str()));
    api_event(action, &subject.name, details.chain([("method", method), ("error", error)]))
}

fn log(event: &HistoryEntry) {
    let Author { user, address, .. } = event.author.clone().unwrap_or_default();
    let details: BTreeMap<_, _> =
        event.attributes.iter().map(|attribute| (&attribute.name, &attribute.value)).collect();
    tracing::info!(user, address, action = event.action, name = event.name, ?details, "audit");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_kept_apart_within_the_quota() {
        let mut batch = Batch::default();
        for number in 0..1000 {
            let author = Author { address: number.to_string(), ..Author::default() };
            batch.add(&author, api_event(DENIED_ACTION, "", []));
        }
        let authors = batch.into_events().into_iter().filter_map(|event| event.author);
        let addresses: Vec<String> = authors.map(|author| author.address).collect();
        assert_eq!(addresses.len(), MAX_DENIALS + 1);
        assert_eq!((&*addresses[1], &*addresses[MAX_DENIALS]), ("1", ""));
    }

    #[test]
    fn flood_of_denials_is_counted_and_displaces_no_other_event() {
        let author = |user: &str| Author { user: user.to_owned(), ..Author::default() };
        let mut batch = Batch::default();
        for number in 0..MAX_DENIALS + 1000 {
            batch.add(&author("a"), api_event(DENIED_ACTION, &number.to_string(), []));
        }
        assert!(batch.add(&author("a"), api_event("exec", "web", [])));
        assert!(batch.add(&author("b"), api_event(DENIED_ACTION, "web", [])));
        let events = batch.into_events();
        assert_eq!(events.len(), MAX_DENIALS + 3);
        let others = events.iter().find(|event| event.name == "(others)").unwrap();
        assert_eq!(others.attributes[0].value, "1000");
    }
}
