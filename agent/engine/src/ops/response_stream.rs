//! Streaming responses that a separate task produces.

use std::future::ready;

use futures_util::{StreamExt as _, stream};
use shoal_proto::panic_scope::catch_future;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{OpError, OpStream};

/// Runs `work` in a new task, and returns the `messages` that it sends. If `work` panics, the stream
/// ends with an error, so that the client cannot take a part for the whole.
pub(super) fn spawn<T: Send + 'static>(
    work: impl Future<Output = ()> + Send + 'static,
    messages: mpsc::Receiver<Result<T, OpError>>,
) -> OpStream<T> {
    let task = shoal_spawn::task(catch_future(work));
    let failure = stream::once(task).filter_map(|ended| {
        ready(match ended {
            Ok(Ok(())) => None,
            Ok(Err(panicked)) => Some(Err(OpError::Panicked(panicked))),
            Err(error) => Some(Err(OpError::Join(error))),
        })
    });

    Box::pin(ReceiverStream::new(messages).chain(failure))
}
