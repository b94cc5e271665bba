//! The requests that wait on the leader. This module reads no clock and no store.
//!
//! Entries expire when the table is next used, so it needs no timer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::conflict::{Action, Request, WAIT_TIMEOUT};
use shoal_proto::api::time::abs_diff;
use shoal_proto::v1::{NodeSpec, Operation, ServiceSpec};

/// Maximum number of waiting requests per user.
pub(super) const MAX_WAITERS: usize = 64;
/// Time for which a request keeps its place between two calls.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which the end of a request is kept, so that a slow client cannot revive it.
const ENDING_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which an admitted deploy goes before the requests that have waited behind it.
const PRECEDENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of hexadecimal digits in a ticket.
const TICKET_LEN: usize = 12;

/// The value of the metadata with which a client repeats a waiting call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::api) struct Ticket {
    pub(super) id: String,
    /// The time that the client has already waited, at most [`WAIT_TIMEOUT`].
    pub(super) waited: Duration,
}

impl Ticket {
    /// Creates the ticket of a call that has none.
    pub(super) fn new(random: impl std::fmt::LowerHex) -> Self {
        let mut id = format!("{random:0TICKET_LEN$x}");
        id.truncate(TICKET_LEN);
        Self { id, waited: Duration::ZERO }
    }

    /// Parses `TICKET,SECONDS`.
    pub(in crate::api) fn parse(text: &str) -> Option<Self> {
        let (id, seconds) = text.split_once(',')?;
        let waited = Duration::from_secs(seconds.parse().ok()?).min(WAIT_TIMEOUT);
        let is_valid = id.len() == TICKET_LEN && id.bytes().all(|digit| digit.is_ascii_hexdigit());
        is_valid.then(|| Self { id: id.to_owned(), waited })
    }
}

/// The key of a request. It includes the user, so that nobody can use another user's ticket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::api) struct Caller {
    pub(super) user: String,
    pub(super) ticket: String,
}

/// The spec on which an update is based.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::api) enum Basis {
    Service(Arc<ServiceSpec>),
    Node(Box<NodeSpec>),
}

/// A request as of its latest attempt.
#[derive(Debug, Clone)]
pub(in crate::api) struct Waiter {
    pub(super) requests: Vec<Request>,
    pub(in crate::api) operation: Operation,
    /// When the client first made the request.
    pub(super) since: SystemTime,
    /// Whether only admins may call the request's RPC.
    pub(in crate::api) needs_admin: bool,
    pub(super) basis: Option<Basis>,
}

/// The reason why a waiting request fails.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Ending {
    /// A user has canceled it. The text is a sentence such as "canceled by ann".
    Canceled(String),
    /// It would undo this later request.
    Replaced(Box<Operation>),
}

#[derive(Debug, Clone, PartialEq)]
enum State {
    /// It waits for the operation with this title and ID.
    Waiting {
        title: String,
        id: String,
    },
    /// It has waited, and its client now changes volumes before it asks for the commit.
    Admitted,
    /// Its turn has come, so it can no longer be canceled.
    Committing,
    Ended(Ending),
}

struct Entry {
    waiter: Waiter,
    state: State,
    /// When its last call was answered. `None` while a call is held.
    answered_at: Option<SystemTime>,
    /// Shared with the calls that are in their handlers.
    calls: Arc<()>,
    /// Whether its last call was answered with an admission. An upload may precede the next call.
    is_suspended: bool,
}

impl Entry {
    fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting { .. })
    }

    /// Returns whether the request has waited, and has neither ended nor begun to commit.
    fn is_pending(&self) -> bool {
        self.is_waiting() || self.state == State::Admitted
    }

    fn is_silent_for(&self, period: Duration, now: SystemTime) -> bool {
        self.answered_at.is_some_and(|answered_at| abs_diff(now, answered_at) >= period)
    }

    fn has_expired(&self, now: SystemTime) -> bool {
        let timeout = if self.is_suspended {
            WAIT_TIMEOUT
        } else if self.is_waiting() {
            REPEAT_TIMEOUT
        } else {
            ENDING_TIMEOUT
        };
        Arc::strong_count(&self.calls) == 1 && self.is_silent_for(timeout, now)
    }
}

/// The requests that wait or are being committed.
#[derive(Default)]
pub(in crate::api) struct Waiters {
    entries: BTreeMap<Caller, Entry>,
}

impl Waiters {
    /// Returns the waiting requests, each with what it waits for.
    pub(in crate::api) fn list(&mut self, now: SystemTime) -> Vec<Operation> {
        self.expire(now);
        let mut operations = Vec::new();
        for entry in self.entries.values() {
            let State::Waiting { title, id } = &entry.state else { continue };
            operations.push(Operation {
                waiting_for: title.clone(),
                waiting_for_id: id.clone(),
                ..entry.waiter.operation.clone()
            });
        }
        operations
    }

    /// Returns the first waiting request that `is_selected` accepts.
    pub(in crate::api) fn find(
        &mut self,
        now: SystemTime,
        is_selected: impl Fn(&Operation) -> bool,
    ) -> Option<(Caller, Waiter)> {
        self.expire(now);
        let mut waiting = self.entries.iter().filter(|(_, entry)| entry.is_waiting());
        let (caller, entry) = waiting.find(|(_, entry)| is_selected(&entry.waiter.operation))?;
        Some((caller.clone(), entry.waiter.clone()))
    }

    /// Makes a request fail at its next attempt.
    pub(in crate::api) fn cancel(&mut self, caller: &Caller, reason: &str) {
        if let Some(entry) = self.entries.get_mut(caller) {
            entry.state = State::Ended(Ending::Canceled(reason.to_owned()));
        }
    }

    /// Returns when a known request was first made.
    pub(super) fn since(&self, caller: &Caller) -> Option<SystemTime> {
        self.entries.get(caller).map(|entry| entry.waiter.since)
    }

    /// Returns the spec on which a known request is based.
    pub(super) fn basis(&self, caller: &Caller) -> Option<Basis> {
        self.entries.get(caller)?.waiter.basis.clone()
    }

    /// Returns a guard that keeps a known request from expiring.
    pub(super) fn attend(&self, caller: &Caller) -> Option<Arc<()>> {
        self.entries.get(caller).map(|entry| Arc::clone(&entry.calls))
    }

    /// Returns the description of a request that must fail, and the reason.
    pub(super) fn ending(&self, caller: &Caller) -> Option<(Operation, Ending)> {
        let entry = self.entries.get(caller)?;
        let State::Ended(ending) = &entry.state else { return None };
        Some((entry.waiter.operation.clone(), ending.clone()))
    }

    /// Records that a request waits for `blocker`. Returns `false` if its user has too many others.
    pub(super) fn queue(
        &mut self,
        caller: &Caller,
        waiter: Waiter,
        blocker: &Operation,
        now: SystemTime,
    ) -> bool {
        self.expire(now);
        let of_user = self.entries.keys().filter(|other| other.user == caller.user);
        if !self.entries.contains_key(caller) && of_user.count() >= MAX_WAITERS {
            return false;
        }

        let state = State::Waiting { title: blocker.title(), id: blocker.id.clone() };
        self.enter(caller, waiter, state);
        true
    }

    /// Records that a request is being committed, or returns the request that goes first. Only a
    /// request that has waited lets others go first. `is_free` tells whether requests need not wait.
    pub(super) fn start(
        &mut self,
        caller: &Caller,
        waiter: &Waiter,
        now: SystemTime,
        is_free: impl Fn(&[Request]) -> bool,
    ) -> Option<Operation> {
        self.expire(now);
        let has_waited = self.entries.get(caller).is_some_and(Entry::is_pending);
        for (key, other) in self.entries.iter().filter(|(key, _)| has_waited && *key != caller) {
            let is_earlier = (other.waiter.since, key) < (waiter.since, caller);
            let is_ahead = is_earlier && shares_target(&other.waiter, waiter);
            let goes_first = match other.state {
                State::Waiting { .. } => is_ahead && is_free(&other.waiter.requests),
                // Its client may have died.
                State::Admitted if other.is_silent_for(PRECEDENCE_TIMEOUT, now) => false,
                State::Admitted => is_ahead && is_free(&other.waiter.requests),
                // A repair may already have ended the blocker, in a commit before its own.
                State::Committing => is_ahead || replaces(&other.waiter, waiter),
                State::Ended(_) => false,
            };
            if goes_first {
                return Some(other.waiter.operation.clone());
            }
        }

        self.enter(caller, waiter.clone(), State::Committing);
        None
    }

    /// Removes a request that has been committed, and ends the earlier ones that would undo it.
    pub(super) fn finish(&mut self, caller: &Caller) {
        let removed = self.entries.remove(caller);
        let Some(done) = removed.filter(|entry| entry.state == State::Committing) else { return };

        let operation = Operation { cancelable: false, ..done.waiter.operation.clone() };
        for entry in self.entries.values_mut() {
            if entry.is_pending() && replaces(&done.waiter, &entry.waiter) {
                entry.state = State::Ended(Ending::Replaced(Box::new(operation.clone())));
            }
        }
    }

    /// Keeps the place of a request whose turn has come under the key `admitted`, until its client
    /// [resumes](Self::resume) it.
    pub(super) fn suspend(&mut self, caller: &Caller, admitted: Caller, now: SystemTime) {
        let Some(mut entry) = self.entries.remove(caller) else { return };
        entry.state = State::Admitted;
        entry.answered_at = Some(now);
        entry.is_suspended = true;
        entry.waiter.operation.cancelable = false;
        self.entries.insert(admitted, entry);
    }

    /// Gives `caller` the place, or the ending, of the request that was suspended as `admitted`.
    pub(super) fn resume(&mut self, admitted: &Caller, caller: &Caller) {
        if let Some(entry) = self.entries.remove(admitted) {
            self.entries.insert(caller.clone(), entry);
        }
    }

    /// Keeps the place of a request until its client should have repeated the call.
    pub(super) fn expect_repeat(&mut self, caller: &Caller, now: SystemTime) {
        if let Some(entry) = self.entries.get_mut(caller) {
            entry.answered_at = Some(now);
        }
    }

    pub(super) fn remove(&mut self, caller: &Caller) {
        self.entries.remove(caller);
    }

    /// Adds or updates an entry. A request that has ended stays so.
    fn enter(&mut self, caller: &Caller, waiter: Waiter, state: State) {
        let (state, calls) = match self.entries.remove(caller) {
            Some(Entry { state: ended @ State::Ended(_), calls, .. }) => (ended, calls),
            Some(Entry { calls, .. }) => (state, calls),
            None => (state, Arc::default()),
        };
        let entry = Entry { waiter, state, answered_at: None, calls, is_suspended: false };
        self.entries.insert(caller.clone(), entry);
    }

    fn expire(&mut self, now: SystemTime) {
        self.entries.retain(|_, entry| !entry.has_expired(now));
    }
}

fn pairs<'a>(
    left: &'a Waiter,
    right: &'a Waiter,
) -> impl Iterator<Item = (&'a Request, &'a Request)> {
    let requests = left.requests.iter();
    requests.flat_map(move |request| std::iter::repeat(request).zip(&right.requests))
}

fn shares_stack(left: &Request, right: &Request) -> bool {
    !left.scope.stacks.is_disjoint(&right.scope.stacks)
}

fn shares_target(left: &Waiter, right: &Waiter) -> bool {
    pairs(left, right)
        .any(|(left, right)| shares_stack(left, right) || left.scope.overlaps(&right.scope))
}

/// Returns whether `waiting` was requested before `later`, and would undo it.
fn replaces(later: &Waiter, waiting: &Waiter) -> bool {
    waiting.since <= later.since
        && pairs(later, waiting).any(|(later, waiting)| is_undone_by(later, waiting))
}

fn is_undone_by(later: &Request, waiting: &Request) -> bool {
    use Action::{Deploy, Remove, Restore, Rollback, Start, Stop, Update};

    let overlaps = later.scope.overlaps(&waiting.scope);
    match (later.action, waiting.action) {
        // A deploy also resets the services that it did not change when it began to wait.
        (Deploy | Rollback | Restore | Remove, Deploy) => shares_stack(later, waiting) || overlaps,
        (Deploy | Rollback | Restore | Remove | Stop, Deploy | Update | Start) => overlaps,
        _ => false,
    }
}

#[cfg(test)]
mod tests;
