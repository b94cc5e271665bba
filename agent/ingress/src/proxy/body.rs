//! Streamed request and response bodies.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use shoal_rpc::limit::concurrency::bytes_with_permit;
use tokio::time::Instant;

use super::activity::RequestActivity;
use super::client_limits::Slot;
use super::endpoint::Lease;
use super::rejection::Rejection;

/// The progress of a request body.
#[derive(Clone, Copy)]
pub(super) enum Upload {
    /// The proxy has waited for more of the body since this time.
    WaitingForClient(Instant),
    /// The task has had everything that it asked for since this time.
    WaitingForTask(Instant),
    Failed(Rejection),
}

/// A request body on its way to a task. The default is empty.
#[derive(Default)]
pub(super) struct RequestBody {
    stream: Option<(Incoming, Arc<Mutex<Upload>>)>,
    remaining_bytes: u64,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, max_bytes: Option<u64>) -> Result<Self, Rejection> {
        let remaining_bytes = max_bytes.unwrap_or(u64::MAX);
        if body.size_hint().lower() > remaining_bytes {
            return Err(Rejection::BodyTooLarge);
        }
        let upload = || Arc::new(Mutex::new(Upload::WaitingForTask(Instant::now())));
        Ok(Self { stream: (!body.is_end_stream()).then(|| (body, upload())), remaining_bytes })
    }

    /// Returns the body's progress, unless the body is empty.
    pub(super) fn upload(&self) -> Option<Arc<Mutex<Upload>>> {
        self.stream.as_ref().map(|(_, upload)| upload.clone())
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Rejection;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Rejection>>> {
        let Self { stream: Some((body, upload)), remaining_bytes } = self.get_mut() else {
            return Poll::Ready(None);
        };
        let polled = Pin::new(body).poll_frame(context);
        let mut upload = upload.lock();
        if let (Poll::Pending, Upload::WaitingForTask(_)) = (&polled, *upload) {
            *upload = Upload::WaitingForClient(Instant::now());
        }
        let frame = ready!(polled).map(|frame| {
            let frame = frame.or(Err(Rejection::Malformed))?;
            let length = frame.data_ref().map_or(0, Bytes::len) as u64;
            *remaining_bytes =
                remaining_bytes.checked_sub(length).ok_or(Rejection::BodyTooLarge)?;
            Ok(frame)
        });
        *upload = match &frame {
            Some(Err(rejection)) => Upload::Failed(*rejection),
            _ => Upload::WaitingForTask(Instant::now()),
        };
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.stream.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.stream.as_ref().map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}

/// The source of a response body.
pub(super) enum Content {
    /// Text from the proxy itself, until it has been sent.
    Text(Option<Bytes>),
    /// A task's response, and the connection that it arrives on.
    Task { body: Incoming, _lease: Lease },
}

impl Content {
    pub(super) fn text(status: StatusCode, text: String) -> Response<Self> {
        let mut response = Response::new(Self::Text(Some(text.into())));
        *response.status_mut() = status;
        let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        response
    }
}

/// A response body on its way to the client.
pub(super) struct ResponseBody {
    content: Content,
    activity: RequestActivity,
    /// Every chunk shares the slot. HTTP/2 drops the body as soon as its last chunk is queued, and
    /// the client decides how long that chunk stays in memory (CVE-2019-9511).
    slot: Option<Arc<Slot>>,
}

impl ResponseBody {
    pub(super) fn new(content: Content, mut activity: RequestActivity, slot: Option<Slot>) -> Self {
        activity.set_waiting_for_task(false);
        Self { content, activity, slot: slot.map(Arc::new) }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let polled = match &mut self.content {
            Content::Text(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Content::Task { body, .. } => Pin::new(body).poll_frame(context),
        };
        self.activity.set_waiting_for_task(polled.is_pending());
        polled.map_ok(|frame| frame.map_data(|data| bytes_with_permit(data, self.slot.clone())))
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Text(text) => text.is_none(),
            Content::Task { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Text(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Content::Task { body, .. } => body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::super::client_limits::ClientLimits;
    use super::*;

    #[tokio::test]
    async fn unsent_data_counts_against_the_client() {
        let client = Arc::new(ClientLimits::default()).admit([192, 0, 2, 1].into(), false).unwrap();
        let mut slots: Vec<_> = std::iter::from_fn(|| client.for_request()).collect();
        let activity = RequestActivity::start(Arc::default());
        let mut body = ResponseBody::new(Content::Text(Some("text".into())), activity, slots.pop());
        let unsent = body.frame().await;
        drop(body);
        assert!(client.for_request().is_none());
        drop(unsent);
        assert!(client.for_request().is_some());
    }
}
