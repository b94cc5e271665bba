//! Slow work that a step starts and a later step records, such as an ACME order.

use std::task::{Context, Poll};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

/// The jobs of a loop. They run concurrently between its steps, and are canceled with the loop.
pub(crate) struct Jobs<T> {
    running: FuturesUnordered<BoxFuture<'static, T>>,
    /// The results. A loop removes them once it has committed them, so a failed commit loses none.
    pub(crate) finished: Vec<T>,
}

impl<T> Jobs<T> {
    pub(crate) fn new() -> Self {
        Self { running: FuturesUnordered::new(), finished: Vec::new() }
    }

    pub(crate) fn start(&mut self, job: impl Future<Output = T> + Send + 'static) {
        self.running.push(Box::pin(job));
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Advances all jobs. Returns `Ready` if that has added to [`Self::finished`].
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut outcome = Poll::Pending;
        while self.is_running()
            && let Poll::Ready(Some(result)) = self.running.poll_next_unpin(context)
        {
            self.finished.push(result);
            outcome = Poll::Ready(());
        }
        outcome
    }
}
