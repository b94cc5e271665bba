//! Tracks the TXT records of DNS-01 challenges. A record is stored before it is created and
//! forgotten after it is deleted, so any leader can clean up after an order.

use std::time::{Duration, SystemTime};

use shoal_proto::api::time::{system_time, timestamp};
use shoal_proto::v1::{DnsChallenge, DnsChallengeRecord};

use super::{account, has_same_endpoint, name_of};
use crate::clock_random::Context;
use crate::ingress::certificates::{Attempt, Failure};
use crate::store::{Changes, Store};

/// How long an unanswered request, such as that of a former leader, may still create its record.
const LATE_REQUEST_PERIOD: Duration = Duration::from_secs(300);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15 * 60);
/// Age at which a record that cannot be deleted is forgotten, with its copy of the credentials.
const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
/// Maximum number of records per host and endpoint.
const MAX_RECORDS: usize = 16;

/// The records of one host that are to be deleted, unless an order for the host is running.
#[derive(Debug, Clone)]
pub struct Cleanup {
    /// Host name or wildcard.
    pub host: String,
    /// Name of the provider of the newest record.
    pub provider: String,
    /// The records, with the current credentials of their providers.
    pub challenges: Vec<DnsChallenge>,
    /// When the cleanup is due.
    pub due_at: SystemTime,
}

fn provider_name(challenge: &DnsChallenge) -> &str {
    challenge.account.as_ref().map_or("", name_of)
}

fn has_same_server(first: &DnsChallenge, second: &DnsChallenge) -> bool {
    let both = first.account.as_ref().zip(second.account.as_ref());
    both.is_some_and(|(first, second)| has_same_endpoint(first, second))
}

fn is_same(first: &DnsChallenge, second: &DnsChallenge) -> bool {
    first.name == second.name && first.value == second.value && has_same_server(first, second)
}

/// Records that a TXT record may exist from now on. Returns `false` if it must not be created,
/// because the order is obsolete or too many earlier records remain.
pub fn track(
    store: &Store,
    attempt: &Attempt,
    challenge: &DnsChallenge,
    context: &Context<'_>,
    changes: &mut Changes,
) -> bool {
    let Some(mut record) = attempt.record(store).cloned() else { return false };
    let all = &mut record.dns_challenges;
    // A CA may offer the same challenge again.
    all.retain(|other| !is_same(other, challenge));
    if all.iter().filter(|other| has_same_server(other, challenge)).count() >= MAX_RECORDS {
        return false;
    }
    all.push(DnsChallenge { created_at: Some(context.stamp()), ..challenge.clone() });
    changes.update(context, record);
    true
}

/// Returns whether a request to create the same record is unanswered.
#[must_use]
pub fn is_unanswered(store: &Store, attempt: &Attempt, challenge: &DnsChallenge) -> bool {
    let mut all = attempt.record(store).into_iter().flat_map(|record| &record.dns_challenges);
    all.any(|other| !other.confirmed && is_same(other, challenge))
}

/// Returns the tracked records without credentials.
#[must_use]
pub fn list(store: &Store) -> Vec<DnsChallengeRecord> {
    let public = |challenge: &DnsChallenge| DnsChallengeRecord {
        name: challenge.name.clone(),
        value: challenge.value.clone(),
        provider: provider_name(challenge).to_owned(),
        error: challenge.error.clone(),
    };
    store.certificates().flat_map(|record| &record.dns_challenges).map(public).collect()
}

/// Returns the pending cleanups. A copy of a cluster leaves the records to the original.
#[must_use]
pub fn cleanups(store: &Store, now: SystemTime) -> Vec<Cleanup> {
    if store.is_paused() {
        return Vec::new();
    }

    let due_at = |challenge: &DnsChallenge| {
        challenge.next_cleanup.as_ref().map_or(now, system_time).max(now)
    };
    let refresh = |old: &DnsChallenge| {
        let new =
            DnsChallenge { account: account(store, provider_name(old)).cloned(), ..old.clone() };
        if has_same_server(old, &new) { new } else { old.clone() }
    };

    let cleanups = store.certificates().filter_map(|record| {
        Some(Cleanup {
            due_at: record.dns_challenges.iter().map(due_at).min()?,
            host: record.status.host.clone(),
            provider: provider_name(record.dns_challenges.last()?).to_owned(),
            challenges: record.dns_challenges.iter().map(refresh).collect(),
        })
    });
    cleanups.collect()
}

impl Cleanup {
    /// Records the results, which are in the order of the records.
    pub fn finish(
        &self,
        store: &Store,
        results: &[Result<(), Failure>],
        context: &Context<'_>,
        changes: &mut Changes,
    ) {
        let Some(old) = store.certificate_by_host(&self.host) else { return };
        let mut record = (**old).clone();
        record.dns_challenges.retain_mut(|stored| {
            let found = self
                .challenges
                .iter()
                .zip(results)
                .find(|(challenge, _)| is_same(challenge, stored));
            let Some((_, result)) = found else { return true };

            let created_at = stored.created_at.as_ref().map_or(self.due_at, system_time);
            let age = self.due_at.duration_since(created_at).unwrap_or_default();
            let delay = (age / 2).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
            stored.next_cleanup = Some(timestamp(context.now + delay));
            stored.error = result.as_ref().err().map(Failure::printable).unwrap_or_default();
            // Keep a deleted record while a late request could create it again.
            match result {
                Ok(()) => !stored.confirmed && age < LATE_REQUEST_PERIOD,
                Err(_) => age < MAX_AGE,
            }
        });
        changes.update(context, record);
    }
}
