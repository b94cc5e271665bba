//! Keeps timers and cancellation off the path of a request.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::task::{Context, Poll, Wake, Waker};

/// Runs `future`, but polls it only when it has asked to be woken.
///
/// A connection's task is polled three times per request. A `select!` would poll each of its rare
/// branches as often, and those take locks.
pub(super) async fn poll_when_woken<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut last: Option<Arc<Flag>> = None;
    poll_fn(|context| {
        let is_asleep =
            |flag: &Arc<Flag>| !flag.is_woken.load(Acquire) && flag.task.will_wake(context.waker());
        if last.as_ref().is_some_and(is_asleep) {
            return Poll::Pending;
        }
        let flag = Arc::new(Flag { task: context.waker().clone(), is_woken: false.into() });
        last = Some(flag.clone());
        future.as_mut().poll(&mut Context::from_waker(&flag.into()))
    })
    .await
}

struct Flag {
    task: Waker,
    is_woken: AtomicBool,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn polls_again_only_after_a_wakeup_or_in_another_task() {
        let wakers = RefCell::new(Vec::new());
        let mut future = pin!(poll_when_woken(poll_fn(|context| {
            wakers.borrow_mut().push(context.waker().clone());
            Poll::<()>::Pending
        })));
        let mut count_polls = |task: &Waker| {
            assert!(future.as_mut().poll(&mut Context::from_waker(task)).is_pending());
            wakers.borrow().len()
        };
        let flag = Arc::new(Flag { task: Waker::noop().clone(), is_woken: false.into() });
        let task = Waker::from(flag.clone());
        assert_eq!([count_polls(&task), count_polls(&task)], [1, 1]);
        wakers.borrow()[0].wake_by_ref();
        assert!(flag.is_woken.load(Acquire));
        assert_eq!([count_polls(&task), count_polls(&task)], [2, 2]);
        assert_eq!(count_polls(Waker::noop()), 3);
    }
}
