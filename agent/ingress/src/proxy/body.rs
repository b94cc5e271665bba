//! Streamed request and response bodies.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, Version, header};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use shoal_lock::Mutex;
use shoal_rpc::limit::concurrency::bytes_with_permit;
use tokio::time::Instant;

use super::activity::RequestActivity;
use super::backlog::BodyBacklog;
use super::budget::Charge;
use super::compression::Compressed;
use super::endpoint::Lease;
use super::headers;
use super::rejection::Rejection;

/// Response chunks up to this size do not raise the request's memory charge.
const SMALL_CHUNK_BYTES: usize = 1 << 10;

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
    backlog: Option<BodyBacklog>,
    /// Further fields to remove from the trailers.
    pub(super) identity_headers: Option<super::IdentityHeaders>,
}

impl RequestBody {
    pub(super) fn new(body: Incoming, backlog: impl FnOnce() -> BodyBacklog) -> Self {
        if body.is_end_stream() {
            return Self::default();
        }
        let upload = Arc::new(Mutex::new(Upload::WaitingForTask(Instant::now())));
        Self {
            stream: Some((body, upload)),
            remaining_bytes: u64::MAX,
            backlog: Some(backlog()),
            identity_headers: None,
        }
    }

    /// Rejects the body now if its declared length exceeds `max_bytes`, and otherwise once it does.
    pub(super) fn limit(mut self, max_bytes: Option<u64>) -> Result<Self, Rejection> {
        self.remaining_bytes = max_bytes.unwrap_or(u64::MAX);
        if self.size_hint().lower() > self.remaining_bytes {
            return Err(Rejection::BodyTooLarge);
        }
        Ok(self)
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
        let Self {
            stream: Some((body, upload)),
            remaining_bytes,
            backlog: Some(backlog),
            identity_headers,
        } = self.get_mut()
        else {
            return Poll::Ready(None);
        };
        if backlog.is_evicted(context) {
            return Poll::Ready(Some(Err(Rejection::Overloaded)));
        }

        let polled = Pin::new(body).poll_frame(context);
        let mut upload = upload.lock();
        if let (Poll::Pending, Upload::WaitingForTask(_)) = (&polled, *upload) {
            *upload = Upload::WaitingForClient(Instant::now());
        }
        // Without a frame, none of the body is buffered.
        if !matches!(polled, Poll::Ready(Some(_))) {
            backlog.drain();
        }

        let frame = ready!(polled).map(|frame| {
            let mut frame = frame.or(Err(Rejection::Malformed))?;
            if let Some(trailers) = frame.trailers_mut() {
                headers::rewrite_trailers(trailers);
                identity_headers.iter().for_each(|names| names.remove_from(trailers));
            }
            let length = frame.data_ref().map_or(0, Bytes::len);
            backlog.consume(length);
            *remaining_bytes =
                remaining_bytes.checked_sub(length as u64).ok_or(Rejection::BodyTooLarge)?;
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
    /// A task's response that the proxy compresses.
    Compressed(Box<Compressed<Content>>),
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

impl Body for Content {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Text(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Task { body, .. } => Pin::new(body).poll_frame(context).map_err(io::Error::other),
            Self::Compressed(body) => Pin::new(&mut **body).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Text(text) => text.is_none(),
            Self::Task { body, .. } => body.is_end_stream(),
            Self::Compressed(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Text(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Self::Task { body, .. } => body.size_hint(),
            Self::Compressed(_) => SizeHint::default(),
        }
    }
}

/// A response body on its way to the client.
pub(super) struct ResponseBody {
    content: Content,
    activity: RequestActivity,
    /// Every chunk shares the charge. HTTP/2 drops the body as soon as its last chunk is queued,
    /// and the client decides how long that chunk stays in memory (CVE-2019-9511).
    charge: Arc<Charge>,
    /// The charge for the request alone.
    request_bytes: usize,
    /// How many chunks the buffers between the task and the client can hold.
    max_chunks: usize,
}

impl ResponseBody {
    /// Creates the body. `version` is that of the connection to the task.
    pub(super) fn new(
        content: Content,
        version: Version,
        mut activity: RequestActivity,
        charge: Arc<Charge>,
    ) -> Self {
        activity.set_waiting_for_task(false);
        // HTTP/2 chunks are smaller, and the flow control window holds 16 of them.
        let max_chunks = if version == Version::HTTP_2 { 24 } else { 4 };
        Self { content, activity, request_bytes: charge.extra_bytes(), charge, max_chunks }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let polled = Pin::new(&mut self.content).poll_frame(context);
        self.activity.set_waiting_for_task(polled.is_pending());
        let attach_charge = |data: Bytes| {
            // Buffers grow with the largest chunk. The minimum charge covers small chunks.
            let bytes = self.request_bytes + data.len() * self.max_chunks;
            if data.len() > SMALL_CHUNK_BYTES && bytes > self.charge.extra_bytes() {
                self.charge.set_extra_bytes(bytes);
            }
            bytes_with_permit(data, self.charge.clone())
        };
        polled.map_ok(|frame| frame.map_data(attach_charge))
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use tokio_util::sync::CancellationToken;

    use super::super::budget::Budget;
    use super::*;

    #[tokio::test]
    async fn unsent_data_counts_against_the_client() {
        let account = Budget::new(10).open([192, 0, 2, 1].into(), false, CancellationToken::new());
        let charge = Arc::new(account.charge(0));
        let (held, activity) = (Arc::downgrade(&charge), RequestActivity::start(Arc::default()));
        let content = Content::Text(Some(vec![0; 10_000].into()));
        let mut body = ResponseBody::new(content, Version::HTTP_11, activity, charge);
        let unsent = body.frame().await;
        drop(body);
        assert!(held.upgrade().unwrap().extra_bytes() >= 10_000);
        drop(unsent);
        assert!(held.upgrade().is_none());
    }
}
