//! The HTTP/1.1 server on a Unix socket.

use shoal_rpc::client::Transport;
use tokio::net::UnixListener;

/// Serves the Docker Engine API with the permissions of `transport`.
pub async fn serve(_listener: UnixListener, _transport: Transport) {}
