//! Connections to managers that fail quickly if the host is unreachable, but not if it is slow.
//!
//! The kernel of a busy manager still acknowledges TCP segments. Frequent pings provide the
//! segments, and `TCP_USER_TIMEOUT` (tcp(7)) closes the connection if they are not acknowledged.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd as _;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use shoal_manager::ca::Credentials;
use shoal_proto::v1::dispatcher_client::DispatcherClient;
use shoal_proto::v1::{FindLeaderRequest, FindLeaderResponse};
use shoal_rpc::dial::{Channel, Dialer, Endpoint};
use tonic::Status;
use tonic::transport::Uri;
use tower::ServiceExt as _;

/// Time in which the manager's kernel must respond. Short enough to find the next leader well
/// within its grace period for nodes.
const HOST_TIMEOUT: Duration = Duration::from_millis(700);
/// Time in which the manager's process must answer a TLS handshake or a ping.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(15);
const DIALER: Dialer = Dialer {
    connect_timeout: PROCESS_TIMEOUT,
    ping_interval: Duration::from_millis(500),
    ping_timeout: PROCESS_TIMEOUT,
    ping_while_idle: true,
};

/// One TCP connection to a manager. Dropping it fails the calls that are still in flight, so that
/// their callers retry with the next leader.
pub(super) struct Connection {
    pub(super) channel: Channel,
    /// The manager's endpoint, for separate log connections.
    pub(super) endpoint: Endpoint,
    socket: TcpStream,
}

impl Connection {
    pub(super) async fn open(address: &str, credentials: &Credentials) -> anyhow::Result<Self> {
        let endpoint = DIALER.endpoint(address, credentials.current().client_config())?;
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(HOST_TIMEOUT));
        tcp.set_tcp_user_timeout(Some(HOST_TIMEOUT));
        let stream = tcp.oneshot(endpoint.uri().clone()).await?;

        // Keep a duplicate of the socket, so that `drop` can shut it down.
        let socket = TcpStream::from(stream.inner().as_fd().try_clone_to_owned()?);
        // The connector yields the stream only once, so that the channel cannot reconnect.
        let mut stream = Some(stream);
        let connector = tower::service_fn(move |_: Uri| {
            std::future::ready(
                stream.take().ok_or_else(|| io::Error::other("the session has ended")),
            )
        });
        let channel = endpoint.connect_with_connector(connector).await?;
        Ok(Self { channel, endpoint, socket })
    }

    /// Returns the leader that the manager knows.
    pub(super) async fn find_leader(
        &self,
        previous: Option<FindLeaderResponse>,
    ) -> Result<FindLeaderResponse, Status> {
        let mut client = DispatcherClient::new(self.channel.clone());
        Ok(client.find_leader(FindLeaderRequest { previous }).await?.into_inner())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // The manager may have closed the connection already.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}
