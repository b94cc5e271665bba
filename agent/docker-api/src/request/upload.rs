//! Streams a request body into a client-streaming call.

use axum::body::Body;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use tokio::sync::oneshot;

use crate::error::ApiError;

/// Returns the chunks of `body`, and a future that completes only if the body is truncated.
///
/// The chunks of a truncated body never end, so the native API cannot mistake them for a complete
/// upload. The caller must cancel its call when the future completes.
pub(crate) fn upload(
    body: Body,
) -> (BoxStream<'static, Vec<u8>>, impl Future<Output = ApiError> + Send + 'static) {
    let (fail, failed) = oneshot::channel::<axum::Error>();
    let chunks = async_stream::stream! {
        let mut body = body.into_data_stream();
        let error = loop {
            match body.next().await {
                Some(Ok(chunk)) => yield Vec::from(chunk),
                Some(Err(error)) => break error,
                None => return,
            }
        };
        let _ = fail.send(error);
        std::future::pending::<()>().await;
    };
    let failure = async move {
        match failed.await {
            Ok(error) => ApiError::from(error),
            Err(_) => std::future::pending().await,
        }
    };
    (chunks.boxed(), failure)
}
