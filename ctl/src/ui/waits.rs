//! Tells the user which operation a command waits for.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use shoal_lock::Mutex;
use shoal_proto::api::time::{abs_diff, system_time};
use shoal_proto::v1::{ListOperationsRequest, Operation, OperationKind};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tonic::Status;

use crate::client::{Client, Presence, Wait};
use crate::ui::output;

/// Exit code after Ctrl-C (128 + SIGINT).
pub(crate) const EXIT_INTERRUPTED: u8 = 130;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for a list of operations that only adds to a command's output.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which a rollout's own migration runs before the output names it.
const MIGRATION_WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The lines about waits that this process has printed.
static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
/// The ticket of the latest call that has waited.
static WATCHED_TICKET: Mutex<Option<String>> = Mutex::new(None);
/// Whether the user has pressed Ctrl-C during a wait.
static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);
/// Whether an [`Interruptible`] exists.
static IS_INTERRUPTIBLE: AtomicBool = AtomicBool::new(false);

/// Lets Ctrl-C end the process after a wait, until this guard is dropped. A wait replaces the signal's
/// default action permanently, so the work that follows it, such as an upload, would ignore Ctrl-C.
pub(crate) struct Interruptible(());

impl Interruptible {
    pub(crate) fn begin() -> Self {
        IS_INTERRUPTIBLE.store(true, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for Interruptible {
    fn drop(&mut self) {
        IS_INTERRUPTIBLE.store(false, Ordering::Relaxed);
    }
}

/// Prints what a call waits for, and ends the process after Ctrl-C. Fails the call once it has waited
/// for `timeout`, unless that is zero.
///
/// A request is withdrawn only here, between two attempts, because an attempt in flight may commit.
pub(crate) fn report_call(wait: Wait<'_>, timeout: Duration) -> ControlFlow<()> {
    watch_interrupts(wait);
    if IS_INTERRUPTED.load(Ordering::Relaxed) {
        output::note("stopped waiting; the request was withdrawn, and has changed nothing");
        std::process::exit(EXIT_INTERRUPTED.into());
    }

    let line = output::capitalized(wait.message);
    if is_new(&line) {
        output::note(line);
    }

    let has_expired = !timeout.is_zero() && wait.waited >= timeout;
    if has_expired { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// Starts to watch for Ctrl-C, unless the call has waited before.
fn watch_interrupts(wait: Wait<'_>) {
    let previous = WATCHED_TICKET.lock().replace(wait.ticket.to_owned());
    if previous.as_deref() != Some(wait.ticket)
        && let Ok(interrupts) = signal(SignalKind::interrupt())
    {
        tokio::spawn(handle_interrupts(interrupts, wait.ticket.to_owned(), wait.call.clone()));
    }
}

/// Acknowledges the first Ctrl-C during `call`, and ends the process at the second. After the call,
/// one Ctrl-C ends [`Interruptible`] work.
async fn handle_interrupts(mut interrupts: Signal, ticket: String, call: Presence) {
    if interrupts.recv().await.is_none() {
        return;
    }
    if !call.has_ended() {
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
        output::note("withdrawing the request; press Ctrl-C again to exit at once");
        if interrupts.recv().await.is_none() {
            return;
        }
    }

    // A later call that has waited has its own handler.
    let is_latest = WATCHED_TICKET.lock().as_deref() == Some(ticket.as_str());
    let ends_later_work = is_latest && IS_INTERRUPTIBLE.load(Ordering::Relaxed);
    if !call.has_ended() || ends_later_work {
        output::note("interrupted; the request may still take effect");
        std::process::exit(EXIT_INTERRUPTED.into());
    }
}

fn is_new(line: &str) -> bool {
    PRINTED.lock().insert(line.to_owned())
}

/// Lists the operations of `stack`, or all operations if it is empty.
///
/// # Errors
///
/// Fails without a leader.
pub(crate) async fn operations(client: &Client, stack: &str) -> Result<Vec<Operation>, Status> {
    let request = ListOperationsRequest { stack: stack.to_owned() };
    let mut stacks = client.stacks.clone();
    Ok(stacks.list_operations(request).await?.into_inner().operations)
}

/// Lists like [`operations`], but returns none if the leader does not list them promptly.
pub(crate) async fn known_operations(client: &Client, stack: &str) -> Vec<Operation> {
    let listed = tokio::time::timeout(LOOKUP_TIMEOUT, operations(client, stack)).await;
    listed.ok().and_then(Result::ok).unwrap_or_default()
}

/// Returns a line for each operation that a followed operation waits for, unless it was printed.
pub(crate) async fn new_blockers(
    client: &Client,
    stack: &str,
    is_followed: impl Fn(&Operation) -> bool,
) -> Vec<String> {
    let listed = known_operations(client, stack).await;
    let followed = listed.iter().filter(|operation| is_followed(operation));
    let lines = followed.filter_map(|operation| describe_wait(operation, &listed));
    lines.filter(|line| is_new(line)).collect()
}

/// Passes the lines of [`new_blockers`] to `print` until this future is dropped.
pub(crate) async fn report_blockers(
    client: &Client,
    stack: &str,
    is_followed: impl Fn(&Operation) -> bool,
    print: impl Fn(String),
) -> Infallible {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for line in new_blockers(client, stack, &is_followed).await {
            print(line);
        }
    }
}

fn describe_wait(waiter: &Operation, listed: &[Operation]) -> Option<String> {
    if waiter.waiting_for.is_empty() {
        return None;
    }
    let blocker = listed.iter().find(|operation| operation.id == waiter.waiting_for_id);
    if blocker.is_some_and(|blocker| is_ordinary_step(waiter, blocker)) {
        return None;
    }

    let title = blocker.map_or_else(|| waiter.waiting_for.clone(), Operation::title_with_remedy);
    Some(format!("Waiting for {title}"))
}

/// Returns whether `blocker` is a migration of the rollout `waiter` that does not seem to hang.
fn is_ordinary_step(waiter: &Operation, blocker: &Operation) -> bool {
    let is_rollout = matches!(
        waiter.kind(),
        OperationKind::Deploy | OperationKind::Rollback | OperationKind::ImageUpdate
    );
    let age = blocker.started_at.map(|time| abs_diff(SystemTime::now(), system_time(&time)));
    let is_recent = age.is_some_and(|age| age < MIGRATION_WAIT_TIMEOUT);
    is_rollout && blocker.kind() == OperationKind::Migration && is_recent
}

#[cfg(test)]
mod tests {
    use shoal_proto::api::time::timestamp;

    use super::*;

    #[test]
    fn rollout_names_its_own_migration_only_once_it_takes_long() {
        for (kind, age, expected) in [
            (OperationKind::Deploy, Duration::ZERO, true),
            (OperationKind::Deploy, 2 * MIGRATION_WAIT_TIMEOUT, false),
            (OperationKind::Backup, Duration::ZERO, false),
        ] {
            let waiter = Operation { kind: kind.into(), ..Default::default() };
            let migration = Operation {
                kind: OperationKind::Migration.into(),
                started_at: Some(timestamp(SystemTime::now() - age)),
                ..Default::default()
            };
            assert_eq!(is_ordinary_step(&waiter, &migration), expected, "{kind:?} {age:?}");
        }
    }

    #[test]
    fn wait_names_the_cancel_command_only_of_a_visible_blocker() {
        let listed = [Operation {
            id: "migration-1".into(),
            kind: OperationKind::Migration.into(),
            subject: "service db".into(),
            cancelable: true,
            ..Default::default()
        }];
        let visible = "Waiting for the migration of service db (\"ctl operation cancel \
                       migration-1\" cancels it)";

        for (title, id, expected) in [
            ("", "", None),
            ("the migration of service db", "migration-1", Some(visible)),
            ("an operation", "", Some("Waiting for an operation")),
        ] {
            let waiter = Operation {
                waiting_for: title.into(),
                waiting_for_id: id.into(),
                ..Default::default()
            };
            assert_eq!(describe_wait(&waiter, &listed).as_deref(), expected);
        }
    }
}
