//! The open sessions of one socket.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use http::HeaderMap;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use shoal_rpc::client::Transport;
use shoal_rpc::sanitize::sanitize_response;
use shoal_spawn::sync::Modify as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_util::io::{ReaderStream, StreamReader};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::{Request, Status, Streaming};

use super::connection::{Session, task_failed};
use super::messages::BytesMessage;

const ID_HEADER: &str = "x-docker-expose-session-uuid";
const SHARED_KEY_HEADER: &str = "x-docker-expose-session-sharedkey";
const MAX_SESSIONS: usize = 1024;
/// How long a build waits for its session, which the client opens concurrently.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
/// HTTP/2 flow control windows. A stalled call must not use up the connection's window.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
const MAX_FRAME_BYTES: u32 = 64 << 10;
const TUNNEL_BUFFER_BYTES: usize = 32 << 10;

/// Any connection. Boxing it avoids a second copy of the HTTP/2 client's code.
trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// The open sessions by ID. Clones share state.
#[derive(Clone, Default)]
pub(crate) struct Sessions(watch::Sender<BTreeMap<String, Session>>);

/// Closes and forgets a session when dropped.
struct Registration<'a> {
    sessions: &'a Sessions,
    id: String,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.sessions.0.modify(|open| {
            if let Some(session) = open.remove(&self.id) {
                session.closed.cancel();
            }
        });
    }
}

impl Sessions {
    /// Offers the session that `headers` names to builds, until the client closes `io`.
    pub(crate) async fn serve(
        &self,
        headers: &HeaderMap,
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<(), Status> {
        let id = header(headers, ID_HEADER);
        if id.is_empty() {
            return Err(Status::invalid_argument(format!("the session has no {ID_HEADER}")));
        }
        let (transport, connection) = connect(Box::new(io)).await?;
        let shared_key = header(headers, SHARED_KEY_HEADER);
        let session = Session { transport, shared_key, closed: CancellationToken::new() };
        let _registration = self.register(id, session)?;
        connection.await;
        Ok(())
    }

    /// Serves `Control.Session`, which carries a session's connection in a gRPC stream.
    pub(crate) fn tunnel(
        &self,
        request: Request<Streaming<BytesMessage>>,
    ) -> BoxStream<'static, Result<BytesMessage, Status>> {
        let (metadata, _, incoming) = request.into_parts();
        let incoming = incoming.map_ok(|message| message.data).map_err(io::Error::other);
        let (writer, outgoing) = tokio::io::duplex(TUNNEL_BUFFER_BYTES);
        let io = tokio::io::join(StreamReader::new(incoming), writer);

        let sessions = self.clone();
        let headers = metadata.into_headers();
        let served = shoal_spawn::task(async move { sessions.serve(&headers, io).await });
        let served = AbortOnDropHandle::new(served);
        let mut outgoing = ReaderStream::with_capacity(outgoing, TUNNEL_BUFFER_BYTES);
        Box::pin(async_stream::try_stream! {
            while let Some(Ok(data)) = outgoing.next().await {
                yield BytesMessage { data };
            }
            served.await.unwrap_or_else(task_failed)?;
        })
    }

    /// Waits for the session `id`.
    pub(crate) async fn get(&self, id: &str) -> Result<Session, Status> {
        let mut changes = self.0.subscribe();
        let attached = async {
            let open = changes.wait_for(|open| open.contains_key(id)).await.ok()?;
            open.get(id).cloned()
        };
        let session = tokio::time::timeout(ATTACH_TIMEOUT, attached).await.ok().flatten();
        session.ok_or_else(|| Status::failed_precondition(format!("no active session for {id}")))
    }

    fn register(&self, id: String, session: Session) -> Result<Registration<'_>, Status> {
        let mut result = Ok(());
        self.0.modify(|open| {
            if open.contains_key(&id) {
                result = Err(Status::already_exists(format!("session {id} is already open")));
            } else if open.len() >= MAX_SESSIONS {
                result = Err(Status::resource_exhausted("too many open build sessions"));
            } else {
                open.insert(id.clone(), session);
            }
        });
        result.map(|()| Registration { sessions: self, id })
    }
}

/// Starts an HTTP/2 client. Also returns a future that drives it until the connection is closed.
fn connect(
    io: Box<dyn Io>,
) -> BoxFuture<'static, Result<(Transport, BoxFuture<'static, ()>), Status>> {
    let handshake = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(MAX_FRAME_BYTES)
        .handshake::<_, Body>(TokioIo::new(io));
    let connected = handshake.map_err(lost).map_ok(|(sender, connection)| {
        let transport = Transport::from_fn(move |request| {
            let mut sender = sender.clone();
            async move {
                let response = sender.send_request(request).await.map_err(lost)?;
                Ok(sanitize_response(response.map(Body::new)))
            }
        });
        // Clients end a session by closing the connection without notice, so that is no error.
        (transport, connection.map(drop).boxed())
    });
    connected.boxed()
}

fn header(headers: &HeaderMap, name: &str) -> String {
    String::from_utf8_lossy(headers.get(name).map(|value| value.as_bytes()).unwrap_or_default())
        .into_owned()
}

fn lost(error: hyper::Error) -> Status {
    Status::aborted(format!("lost the connection to the client: {error}"))
}
