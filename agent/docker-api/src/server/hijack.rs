//! Takes a connection over from HTTP for attach, exec and BuildKit's API.
//!
//! hyper's upgrades are not sufficient, because dockerd also hijacks the connection after a `200`
//! response if the request has no `Upgrade` header.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use shoal_lock::Mutex;
use shoal_proto::panic_scope::catch_future;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;

use super::Peer;
use crate::response::Framing;

/// How long output is held back for the client to read the response headers.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection whose response headers have been sent.
pub(crate) struct RawConnection {
    pub(crate) stream: UnixStream,
    /// Input that arrived together with the request.
    pub(crate) early_input: Bytes,
    pub(crate) peer: Peer,
}

/// A response that passes the connection to `session`.
pub(crate) struct Hijack {
    pub(crate) content_type: &'static str,
    pub(crate) session: Box<dyn FnOnce(RawConnection) -> BoxFuture<'static, ()> + Send>,
}

/// The response extension that carries a [`Hijack`], which is neither `Clone` nor `Sync`.
type Slot = Arc<Mutex<Option<Hijack>>>;

impl IntoResponse for Hijack {
    fn into_response(self) -> Response {
        axum::Extension(Slot::new(Mutex::new(Some(self)))).into_response()
    }
}

impl Hijack {
    pub(super) fn take(response: &mut Response) -> Option<Self> {
        response.extensions_mut().remove::<Slot>()?.lock().take()
    }

    pub(super) async fn run(
        self,
        mut stream: UnixStream,
        early_input: Bytes,
        upgrade: Option<&str>,
    ) -> io::Result<()> {
        let status = match upgrade {
            Some(protocol) => format!("101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: {protocol}"),
            None => "200 OK".to_owned(),
        };
        // Without an upgrade, dockerd calls even a multiplexed stream raw.
        let content_type = upgrade.map_or(Framing::Raw.content_type(), |_| self.content_type);
        let head = format!("HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\n\r\n");
        let peer = Peer::new(&stream)?;
        peer.next_edge().await;
        stream.write_all(head.as_bytes()).await?;
        // docker-py reads the headers through a buffer and the stream from the bare socket, so it
        // loses output that arrives together with the headers.
        let _ = tokio::time::timeout(HEADER_READ_TIMEOUT, peer.next_edge()).await;

        let connection = RawConnection { stream, early_input, peer };
        let session = self.session;
        catch_future(async move { session(connection).await }).await.map_err(io::Error::other)
    }
}
