//! The leader's loop that posts commit statuses. It is separate from the syncs, which never wait for
//! it.

mod forge_api;

use std::collections::BTreeMap;
use std::task::{self, Poll};
use std::time::Duration;

use shoal_core::git_source::commit_status::{self, Attempt};
use shoal_core::ingress::dashboard::public_url;
use shoal_core::store::{Changes, GitSource, Object, Store};
use shoal_proto::GitSourceId;
use shoal_proto::backoff::doubled;
use shoal_proto::v1::CommitStatus;
use tokio::task::JoinSet;

use self::forge_api::ForgeApi;
use crate::loops::{Loop, Now, Step};
use crate::raft::Commit;

/// Maximum number of sources that post at once.
const MAX_JOBS: usize = 8;
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// Number of failed attempts in a row, about half an hour's worth, after which the statuses of earlier
/// commits are dropped. Such a commit may no longer exist.
const MAX_BACKLOG_FAILURES: u32 = 12;

/// The inputs of an attempt. A change ends the wait for a retry.
#[derive(PartialEq)]
struct Subject {
    api: ForgeApi,
    latest: Option<CommitStatus>,
}

impl Subject {
    fn of(store: &Store, source: &GitSource) -> Option<Self> {
        let api = ForgeApi::of(source, public_url(store).as_deref())?;
        Some(Self { api, latest: commit_status::current(source) })
    }
}

/// The progress of a source that has statuses to post.
struct Delivery {
    subject: Subject,
    phase: Phase,
    /// Number of failed attempts in a row.
    failures: u32,
}

enum Phase {
    /// The next attempt starts at this uptime.
    Waiting(Duration),
    Posting,
    /// The result has yet to be committed.
    Ended(Attempt),
}

#[derive(Default)]
pub(crate) struct StatusLoop {
    deliveries: BTreeMap<GitSourceId, Delivery>,
    jobs: JoinSet<(GitSourceId, Attempt)>,
}

impl StatusLoop {
    /// Returns the change that records one ended attempt. Schedules the next attempt of each source
    /// that already reflects its result.
    fn record(&mut self, store: &Store, now: &Now<'_>) -> Changes {
        let mut changes = Changes::default();
        for (id, delivery) in &mut self.deliveries {
            let Phase::Ended(attempt) = &delivery.phase else { continue };
            if let Some(old) = store.git_source_by_id(*id)
                && Subject::of(store, old).is_some_and(|new| new.api == delivery.subject.api)
            {
                let mut new = GitSource::clone(old);
                commit_status::record(&mut new, attempt);
                if new != **old {
                    changes.update(&now.context, new);
                    break;
                }
            }

            delivery.failures = if attempt.failed.is_empty() { 0 } else { delivery.failures + 1 };
            delivery.phase = Phase::Waiting(now.uptime + retry_delay(delivery.failures));
        }
        changes
    }

    /// Starts the attempts that are due, and forgets the sources that have nothing to post.
    fn start_attempts(&mut self, store: &Store, uptime: Duration) {
        self.deliveries.retain(|id, delivery| {
            let source = store.git_source_by_id(*id);
            !matches!(delivery.phase, Phase::Waiting(_))
                || source.is_some_and(|source| !commit_status::due(source).is_empty())
        });

        for source in store.git_sources() {
            let statuses = commit_status::due(source);
            if statuses.is_empty() || self.jobs.len() >= MAX_JOBS {
                continue;
            }
            let Some(subject) = Subject::of(store, source) else { continue };
            let failures = match self.deliveries.get(&source.id) {
                None => 0,
                Some(delivery) if delivery.is_due(&subject, uptime) => delivery.failures,
                Some(_) => continue,
            };

            let (id, api) = (source.id, subject.api.clone());
            let backlog = source.status.forge.iter().flat_map(|forge| &forge.backlog);
            let expiring = backlog.filter(|_| failures >= MAX_BACKLOG_FAILURES).cloned().collect();
            self.jobs.spawn(async move { (id, post_all(&api, statuses, expiring).await) });
            self.deliveries.insert(id, Delivery { subject, phase: Phase::Posting, failures });
        }
    }

    /// Returns the uptime of the next retry. An attempt that waits for a running job needs no timer.
    fn next_retry(&self, uptime: Duration) -> Option<Duration> {
        let times = self.deliveries.values().filter_map(|delivery| match delivery.phase {
            Phase::Waiting(at) => Some(at),
            Phase::Posting | Phase::Ended(_) => None,
        });
        times.filter(|at| *at > uptime).min()
    }
}

impl Delivery {
    fn is_due(&self, subject: &Subject, uptime: Duration) -> bool {
        matches!(self.phase, Phase::Waiting(at) if at <= uptime || self.subject != *subject)
    }
}

fn retry_delay(failures: u32) -> Duration {
    match failures.checked_sub(1) {
        None => Duration::ZERO,
        Some(earlier) => doubled(FIRST_RETRY_DELAY, earlier, MAX_RETRY_DELAY),
    }
}

/// Posts `statuses` in turn. For those in `expiring`, this is the last attempt.
async fn post_all(
    api: &ForgeApi,
    statuses: Vec<CommitStatus>,
    expiring: Vec<CommitStatus>,
) -> Attempt {
    let mut attempt = Attempt::default();
    for status in statuses {
        let Err(error) = api.post(&status).await else {
            attempt.settled.push(status);
            continue;
        };

        if expiring.contains(&status) {
            attempt.settled.push(status);
        } else {
            attempt.failed.push(status);
            if attempt.error.is_empty() {
                attempt.error = error.to_string();
            }
        }
    }
    attempt
}

impl Loop for StatusLoop {
    fn step(&mut self, store: &Store, now: &mut Now<'_>) -> Step {
        let changes = self.record(store, now);
        self.start_attempts(store, now.uptime);
        // The step after the commit moves on from the recorded attempt.
        let again = (!changes.is_empty()).then_some(now.uptime);
        Step::new(changes, again.or(self.next_retry(now.uptime)))
    }

    fn observe(&mut self, commit: &Commit) -> bool {
        commit.touches(
            |object| matches!(object, Object::GitSource(source) if source.status.forge.is_some()),
        )
    }

    fn poll_jobs(&mut self, context: &mut task::Context<'_>) -> Poll<()> {
        let mut has_ended = false;
        while let Poll::Ready(Some(ended)) = self.jobs.poll_join_next(context) {
            if let Ok((id, attempt)) = ended
                && let Some(delivery) = self.deliveries.get_mut(&id)
            {
                delivery.phase = Phase::Ended(attempt);
                has_ended = true;
            }
        }
        if has_ended { Poll::Ready(()) } else { Poll::Pending }
    }
}
