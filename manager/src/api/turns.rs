//! Applies the table of conflicts to requests, and holds a request while it waits for its turn.
//!
//! A waiting request has changed nothing and exists only in the leader's memory. Its changes are
//! decided again for each attempt.

mod waiters;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use shoal_core::clock_random::Context;
use shoal_core::conflict::admission::{self, Replacement};
use shoal_core::conflict::{self, RECHECK_INTERVAL, Request, Turn, WAIT_TIMEOUT};
use shoal_core::operation::control;
use shoal_core::store::{Changes, Store};
use shoal_proto::StatusExt as _;
use shoal_proto::api::time::timestamp;
use shoal_proto::v1::{ErrorReason, Operation, RemedyKind};
use shoal_rpc::client::Presence;
use tokio::time::Instant;
use tonic::Status;

pub(super) use self::waiters::{Basis, Ticket, Waiters};
use self::waiters::{Caller, Ending, MAX_WAITERS, Waiter};
use super::Api;
use super::error::shutting_down;
use super::operations::FOREIGN_OPERATION;
use crate::leader_proxy::SILENT_WAIT_TIMEOUT;
use crate::raft::ProposeError;
use crate::random;

/// The result of judging a request's changes.
pub(super) enum Admission {
    /// The changes may commit.
    Granted,
    /// The request replaces other operations, and must be decided on the state after their end.
    Replacing,
    /// The request must wait.
    Delayed(Delay),
}

/// A request's wait for `blocker`.
pub(super) struct Delay {
    blocker: Box<Operation>,
    requests: Vec<Request>,
}

/// A request's place among the waiters. Dropping it gives up the place, unless the client has been
/// told to repeat its call.
pub(super) struct Place<'a> {
    api: &'a Api,
    caller: Caller,
    /// When the client first made the request.
    since: SystemTime,
    /// When this call arrived.
    arrived_at: Instant,
    has_waited: bool,
    is_kept: bool,
}

impl Api {
    /// Returns the place of the request, which is among the waiters only once it is delayed.
    pub(super) fn place(&self) -> Place<'_> {
        let ticket = self.intent.ticket.clone().unwrap_or_else(|| Ticket::new(random::bits()));
        let caller = self.ticket_holder(&ticket);
        if !self.intent.admission_ticket.is_empty() {
            let admitted =
                Caller { ticket: self.intent.admission_ticket.clone(), ..caller.clone() };
            self.shared.waiters.lock().resume(&admitted, &caller);
        }

        let known_since = self.shared.waiters.lock().since(&caller);
        let known_basis = self.shared.waiters.lock().basis(&caller);
        if let Some(basis) = known_basis {
            self.intent.basis.get_or_init(|| basis);
        }

        Place {
            api: self,
            caller,
            since: known_since.unwrap_or_else(|| SystemTime::now() - ticket.waited),
            arrived_at: Instant::now(),
            has_waited: known_since.is_some() || !ticket.waited.is_zero(),
            is_kept: false,
        }
    }

    /// Returns whether a request that expects version `expected` of an object, or 0 for any, may
    /// change it at version `found`. The version may advance during a wait if `spec` stays the same.
    pub(super) fn is_current(&self, expected: u64, found: u64, spec: Basis) -> bool {
        if expected == found {
            self.intent.basis.get_or_init(|| spec);
            return true;
        }
        expected == 0 || self.intent.basis.get() == Some(&spec)
    }

    /// Returns a guard that keeps the call's ticket from expiring. A handler may ask a registry or a
    /// backup repository for a long time before it decides.
    pub(super) fn keep_ticket(&self) -> Option<Arc<()>> {
        let caller = self.ticket_holder(self.intent.ticket.as_ref()?);
        self.shared.waiters.lock().attend(&caller)
    }

    /// Returns a note for a plan whose `changes` would meet another operation now.
    pub(super) fn turn_note(&self, store: &Store, changes: &Changes) -> Option<String> {
        let requests = admission::requests(store, changes, self.intent.call.origin);
        let (effect, other) = match conflict::turn(store, &requests, SystemTime::now()) {
            Turn::Proceed => return None,
            Turn::Replace(activities) => ("cancel", activities.into_iter().next()?.operation),
            Turn::Wait(activity) => ("wait for", activity.operation),
            Turn::Refuse(activity) => ("be refused because of", activity.operation),
        };

        let is_visible = self.may_see(store, &other);
        let title = if is_visible { other.title() } else { FOREIGN_OPERATION.to_owned() };
        Some(format!("at present, this change would {effect} {title}"))
    }

    fn ticket_holder(&self, ticket: &Ticket) -> Caller {
        let user = self.author().map(|author| author.user.clone()).unwrap_or_default();
        Caller { user, ticket: ticket.id.clone() }
    }

    /// Returns an error that concerns `other`. `message` gets its title and the way to cancel it.
    pub(super) fn conflict(
        &self,
        store: &Store,
        reason: ErrorReason,
        other: &Operation,
        message: impl FnOnce(String) -> String,
    ) -> Status {
        let (id, title) = match self.may_see(store, other) {
            true => (other.id.as_str(), other.title_with_remedy()),
            false => ("", FOREIGN_OPERATION.to_owned()),
        };
        let status = Status::failed_precondition(message(title));
        let cancel = RemedyKind::CancelOperation.with_command(id, "");
        let may_cancel = other.cancelable && !id.is_empty();
        status
            .with_object(reason, "operation", id)
            .with_optional_remedy(may_cancel.then_some(cancel))
    }
}

impl Place<'_> {
    /// Fails if the request was canceled or replaced while it waited.
    pub(super) fn check_open(&self, store: &Store) -> Result<(), Status> {
        let ending = self.api.shared.waiters.lock().ending(&self.caller);
        ending.map_or(Ok(()), |(own, ending)| Err(self.ending_status(store, &own, &ending)))
    }

    /// Judges `changes`, and withdraws them unless they may commit. Adds the operations that they
    /// replace to `replacement`, if that is still empty.
    pub(super) fn admit(
        &self,
        store: &Store,
        replacement: &mut Replacement,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Result<Admission, Status> {
        let intent = &self.api.intent;
        let mut requests = admission::requests(store, changes, intent.call.origin);
        requests.extend(intent.volume_writes.as_ref().map(|writes| writes.request(store)));
        if requests.is_empty() || intent.is_cancel {
            return Ok(Admission::Granted);
        }

        let waiter = self.waiter(store, requests, changes);
        let replaced = match admission::admit_as(store, &waiter.requests, context.now, changes) {
            Turn::Proceed => Vec::new(),
            Turn::Replace(activities) => activities,
            Turn::Wait(other) => {
                return self.queue(store, waiter, other.operation, context, changes);
            }
            Turn::Refuse(other) => return Err(self.refusal(store, &waiter, &other.operation)),
        };

        let is_free = |requests: &[Request]| !must_wait(store, requests, context.now);
        let waiters = &self.api.shared.waiters;
        let predecessor = waiters.lock().start(&self.caller, &waiter, context.now, is_free);
        self.check_open(store)?;
        if let Some(predecessor) = predecessor {
            return self.queue(store, waiter, predecessor, context, changes);
        }

        let Some(first) = replaced.first() else { return Ok(Admission::Granted) };
        if replacement.is_empty() {
            let reason = format!("replaced by {}", waiter.operation.title());
            control::replace(&replaced, &reason, context, replacement);
            if !replacement.is_empty() {
                *changes = Changes::default();
                return Ok(Admission::Replacing);
            }
        }
        self.queue(store, waiter, first.operation.clone(), context, changes)
    }

    /// Records that the request has been committed, which fails the waiters that would undo it.
    pub(super) fn finish(self) {
        self.api.shared.waiters.lock().finish(&self.caller);
    }

    /// Keeps the place of an admitted deploy that has waited, and returns the ticket with which its
    /// commit takes that place. Returns an empty string for a deploy that has not waited.
    pub(super) fn keep_for_commit(self) -> String {
        if !self.has_waited {
            return String::new();
        }

        // The client's own ticket may also serve the calls that it makes before the commit.
        let ticket = Ticket::new(random::bits());
        let admitted = self.api.ticket_holder(&ticket);
        self.api.shared.waiters.lock().suspend(&self.caller, admitted, SystemTime::now());
        ticket.id
    }

    /// Waits until the request should be decided again. `store` is the state after its last attempt.
    /// Fails if the wait has expired, or if the client has left or must repeat its call.
    pub(super) async fn wait(&mut self, delay: Delay, store: Store) -> Result<(), Status> {
        let Delay { blocker, requests } = delay;
        self.has_waited = true;

        if self.api.intent.ticket.is_none() {
            if self.arrived_at.elapsed() >= SILENT_WAIT_TIMEOUT {
                return Err(self.expiry(&store, &blocker, SILENT_WAIT_TIMEOUT));
            }
            self.hold(&requests, store.version()).await?;
            if self.api.intent.presence.as_ref().is_some_and(Presence::has_ended) {
                return Err(Status::cancelled("the client disconnected while its request waited"));
            }
            return Ok(());
        }

        if self.since.elapsed().is_ok_and(|waited| waited >= WAIT_TIMEOUT) {
            return Err(self.expiry(&store, &blocker, WAIT_TIMEOUT));
        }

        // The call is not held: if this leader died meanwhile, its outcome would be unknown.
        // A call also outlives its client. Only a new one shows that the user still wants the change.
        self.is_kept = true;
        let message = |title: String| format!("waiting for {title}");
        Err(self.api.conflict(&store, ErrorReason::Waiting, &blocker, message))
    }

    /// Waits for a commit after `version` that lets `requests` proceed, or for the next recheck.
    async fn hold(&self, requests: &[Request], version: u64) -> Result<(), Status> {
        let raft = &self.api.shared.raft;
        let may_proceed = |store: &Store| {
            store.version() > version && !must_wait(store, requests, SystemTime::now())
        };
        tokio::select! {
            is_running = raft.store_until(may_proceed) => {
                if is_running { Ok(()) } else { Err(shutting_down()) }
            }
            () = raft.deposed() => Err(ProposeError::NotLeader { leader: None }.into()),
            () = tokio::time::sleep(RECHECK_INTERVAL) => Ok(()),
        }
    }

    fn waiter(&self, store: &Store, requests: Vec<Request>, changes: &Changes) -> Waiter {
        let described = control::describe_requests(store, &requests, changes);
        let kind = described.kind().to_string().replace(' ', "-");
        let operation = Operation {
            id: format!("{kind}-{}", self.caller.ticket),
            author: self.caller.user.clone(),
            started_at: Some(timestamp(self.since)),
            progress: "queued".to_owned(),
            cancelable: true,
            ..described
        };
        let intent = &self.api.intent;
        let basis = intent.basis.get().cloned();
        Waiter { requests, operation, since: self.since, needs_admin: intent.needs_admin, basis }
    }

    /// Withdraws `changes`, and enters the request among the waiters.
    fn queue(
        &self,
        store: &Store,
        waiter: Waiter,
        blocker: Operation,
        context: &Context<'_>,
        changes: &mut Changes,
    ) -> Result<Admission, Status> {
        *changes = Changes::default();
        let requests = waiter.requests.clone();
        if self.api.shared.waiters.lock().queue(&self.caller, waiter, &blocker, context.now) {
            return Ok(Admission::Delayed(Delay { blocker: Box::new(blocker), requests }));
        }

        let message = |title: String| {
            format!("cannot wait for {title}: {MAX_WAITERS} of your requests are already waiting")
        };
        Err(self.api.conflict(store, ErrorReason::OperationConflict, &blocker, message))
    }

    fn refusal(&self, store: &Store, waiter: &Waiter, other: &Operation) -> Status {
        let own = &waiter.operation;
        let message = |title: String| {
            format!("the {} of {} cannot start during {title}", own.kind(), own.subject)
        };
        self.api.conflict(store, ErrorReason::OperationConflict, other, message)
    }

    fn expiry(&self, store: &Store, blocker: &Operation, limit: Duration) -> Status {
        let seconds = limit.as_secs();
        let message = |title: String| {
            format!("timed out after {seconds} s of waiting for {title}; nothing has changed")
        };
        self.api.conflict(store, ErrorReason::OperationConflict, blocker, message)
    }

    fn ending_status(&self, store: &Store, own: &Operation, ending: &Ending) -> Status {
        let message = |reason: &str| {
            format!(
                "the waiting {} of {} was {reason}; it has changed nothing",
                own.kind(),
                own.subject
            )
        };
        let reason = ErrorReason::OperationConflict;
        match ending {
            Ending::Canceled(sentence) => {
                self.api.conflict(store, reason, own, |_| message(sentence))
            }
            Ending::Replaced(other) => self
                .api
                .conflict(store, reason, other, |title| message(&format!("replaced by {title}"))),
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut waiters = self.api.shared.waiters.lock();
        match self.is_kept {
            true => waiters.expect_repeat(&self.caller, SystemTime::now()),
            false => waiters.remove(&self.caller),
        }
    }
}

fn must_wait(store: &Store, requests: &[Request], now: SystemTime) -> bool {
    matches!(conflict::turn(store, requests, now), Turn::Wait(_))
}
