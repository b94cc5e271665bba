//! Confines a panic to the call in which it occurs (docs/internals/panics.md).
//!
//! After [`abort_outside_calls`], a panic aborts the process unless it occurs within [`catch`] or
//! [`catch_future`]. Use those only around a request handler or a call to a peer, where someone
//! receives the failure. Around a loop, they would let the loop end unnoticed.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::pin::Pin;
use std::process;
use std::task::{Context, Poll};

use tonic::Status;

thread_local! {
    /// Whether this thread is running the code of a call.
    static IS_IN_CALL: Cell<bool> = const { Cell::new(false) };
}

/// A call has panicked. The panic's message goes only to stderr, because it may contain secrets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the call failed because of a bug in Shoal; report the panic in the agent's log")]
pub struct Panicked;

impl From<Panicked> for Status {
    fn from(panicked: Panicked) -> Self {
        Self::internal(panicked.to_string())
    }
}

/// Makes every panic outside a call abort the process, after its message is printed. A program must
/// call this first.
pub fn abort_outside_calls() {
    let print = panic::take_hook();
    let original_pid = process::id();

    panic::set_hook(Box::new(move |info| {
        print(info);

        // A forked child inherits its parent's scope, but must never return into the parent's code.
        let is_fork = process::id() != original_pid;
        if is_fork || !is_in_call() {
            process::abort();
        }
    }));
}

/// Returns whether a panic at this point would fail a call instead of aborting the process.
#[must_use]
pub fn is_in_call() -> bool {
    IS_IN_CALL.get()
}

/// Runs `work` as part of a call.
///
/// # Errors
/// Fails if `work` panics.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panicked> {
    let was_in_call = IS_IN_CALL.replace(true);
    // Locks abort the process if a panic unwinds through them, so no half-changed state survives.
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_IN_CALL.set(was_in_call);

    result.map_err(|_| Panicked)
}

/// Runs `future` as part of a call. The tasks and threads that it starts are not part of the call.
pub fn catch_future<F: Future>(future: F) -> CatchFuture<F> {
    CatchFuture(Box::pin(future))
}

/// The future that [`catch_future`] returns.
#[must_use = "futures do nothing unless they are polled"]
pub struct CatchFuture<F>(Pin<Box<F>>);

impl<F: Future> Future for CatchFuture<F> {
    type Output = Result<F::Output, Panicked>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match catch(|| self.0.as_mut().poll(context)) {
            Ok(polled) => polled.map(Ok),
            Err(panicked) => Poll::Ready(Err(panicked)),
        }
    }
}
