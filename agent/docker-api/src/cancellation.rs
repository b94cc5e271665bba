//! Gives in-process calls the cancellation that HTTP/2 provides on a connection.

use futures_util::StreamExt as _;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use shoal_rpc::client::Transport;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

/// Returns a transport on which dropping a call or its response fails the call's request stream.
///
/// Native handlers outlive their callers, and would otherwise wait forever for a truncated upload.
pub(crate) fn cancel_on_drop(inner: Transport) -> Transport {
    Transport::from_fn(move |request| {
        let dropped = CancellationToken::new();
        let guard = dropped.clone().drop_guard();
        let response = inner.send(request.map(|body| fail_when(body, dropped)));
        async move {
            let hold_guard = move |status: Status| {
                let _guard = &guard;
                status
            };
            Ok(response.await.map(|body| Body::new(body.map_err(hold_guard))))
        }
    })
}

/// Fails `body` once `dropped` is canceled, after the frames that are already available.
fn fail_when(body: Body, dropped: CancellationToken) -> Body {
    let mut frames = BodyStream::new(body);
    Body::new(StreamBody::new(async_stream::stream! {
        loop {
            let frame = tokio::select! {
                biased;
                frame = tokio::task::unconstrained(frames.next()) => frame,
                () = dropped.cancelled() => break,
            };
            let Some(frame) = frame else { return };
            yield frame;
        }
        // tonic would treat `CANCELLED` as the regular end of a request stream.
        yield Err(Status::aborted("the client disconnected"));
    }))
}
