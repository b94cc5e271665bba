//! Connects to an agent.

use std::io::ErrorKind;

use shoal_proto::MAX_HEADER_BYTES;
use tokio::net::UnixStream;
use tonic::Status;
use tonic::transport::Endpoint;
use tower::ServiceExt as _;

use super::{Client, ReadConsistency, Transport};

/// Failure to connect to an agent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The host is not a `unix://` URL.
    #[error("invalid host {host:?}: expected a Unix socket such as unix:///run/shoal/shoal.sock")]
    InvalidHost {
        /// The host as given.
        host: String,
    },
    /// No process listens on the socket.
    #[error(
        "cannot connect to the agent at {host}; is it running? start it with \"agent\" as root, \
         or \"systemctl start shoal\""
    )]
    NotRunning {
        /// The socket's URL.
        host: String,
    },
    /// The user may not open the socket.
    #[error(
        "permission denied while connecting to {host}; run as root or join the socket's group \
         (agent --group)"
    )]
    PermissionDenied {
        /// The socket's URL.
        host: String,
    },
    /// Connecting failed for another reason.
    #[error("cannot connect to {host}")]
    Io {
        /// The socket's URL.
        host: String,
        /// The error from `connect(2)`.
        source: std::io::Error,
    },
    /// The HTTP/2 connection could not be established.
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
}

/// Connects to the agent at `host`, a `unix://` URL.
///
/// # Errors
/// Fails if `host` is not a Unix socket URL or the socket cannot be reached.
pub async fn connect(url: &str, freshness: ReadConsistency) -> Result<Client, ConnectError> {
    let host = url.to_owned();
    let Some(path) = url.strip_prefix("unix://") else {
        return Err(ConnectError::InvalidHost { host });
    };
    UnixStream::connect(path).await.map_err(|source| match source.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => ConnectError::NotRunning { host },
        ErrorKind::PermissionDenied => ConnectError::PermissionDenied { host },
        _ => ConnectError::Io { host, source },
    })?;
    let endpoint = Endpoint::from_shared(url.to_owned())?;
    let channel = endpoint.http2_max_header_list_size(MAX_HEADER_BYTES).connect().await?;
    let transport = Transport::from_fn(move |request| {
        let response = channel.clone().oneshot(request);
        async move { response.await.map_err(|error| Status::from_error(error.into())) }
    });
    Ok(Client { is_remote: false, ..Client::new(freshness.apply(transport)) })
}
