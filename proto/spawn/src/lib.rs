//! Starts tokio tasks without compiling tokio's task machinery again for each call site
//! (docs/internals/compiling.md#generic-code), shares state between tasks, and aligns their timers.
//! It may depend on `shoal-proto` and `shoal-lock` only.
//!
//! These functions box their work. Where a task starts for each proxied request or packet, call
//! tokio directly and save the allocation.

mod opaque_arc;
pub mod sync;
pub mod timer;

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use shoal_proto::panic_scope::{self, Panicked};
use tokio::task::{JoinError, JoinHandle};

pub use opaque_arc::OpaqueArc;

type AnyOutput = Box<dyn Any + Send>;

/// Runs `future` in a new task, like [`tokio::spawn`].
pub fn task<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let future: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    tokio::spawn(future)
}

/// Runs `work` on a thread that may block, like [`tokio::task::spawn_blocking`].
///
/// If a call starts the work and awaits it, a panic in the work continues in that call. Any other
/// panic aborts the process (docs/internals/panics.md).
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    let call = panic_scope::is_in_call().then(Arc::<CallLink>::default);
    let handle = spawn_boxed(Box::new(move || Box::new(work())), call.clone());
    Blocking { handle, call, output: PhantomData }
}

fn spawn_boxed(
    work: Box<dyn FnOnce() -> AnyOutput + Send>,
    call: Option<Arc<CallLink>>,
) -> JoinHandle<Result<AnyOutput, Panicked>> {
    tokio::task::spawn_blocking(move || match call {
        Some(call) => {
            panic_scope::catch(work).inspect_err(|_| call.has_panicked.store(true, Relaxed))
        }
        None => Ok(work()),
    })
}

/// Connects blocking work to the call that started it. Aborts the process if the work has panicked
/// and the call never waited for it, because nobody would learn of the failure.
#[derive(Debug, Default)]
struct CallLink {
    has_panicked: AtomicBool,
    is_awaited: AtomicBool,
}

impl Drop for CallLink {
    fn drop(&mut self) {
        if *self.has_panicked.get_mut() && !*self.is_awaited.get_mut() {
            std::process::abort();
        }
    }
}

/// The pending result of [`blocking`]. Dropping it does not stop the work.
#[derive(Debug)]
pub struct Blocking<T> {
    handle: JoinHandle<Result<AnyOutput, Panicked>>,
    call: Option<Arc<CallLink>>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(call) = &self.call {
            call.is_awaited.store(true, Relaxed);
        }

        Poll::Ready(match ready!(Pin::new(&mut self.handle).poll(context)) {
            Ok(Ok(output)) => Ok(*output.downcast().expect("the work returned a T")),
            // The caller may hold a lock for the work, so the panic must unwind through it too.
            Ok(Err(Panicked)) => panic!("the blocking work of this call has panicked"),
            Err(error) => Err(error),
        })
    }
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn blocking_work_returns_its_result_or_its_panic() {
        assert_eq!(super::blocking(|| "done").await.unwrap(), "done");
        assert!(super::blocking::<()>(|| panic!("failed")).await.unwrap_err().is_panic());
    }
}
