//! Outgoing TLS connections to other nodes.

mod channel;

use std::time::Duration;

use shoal_proto::{MAX_HEADER_BYTES, NodeId};
use tonic::transport::{ClientTlsConfig, Error};

pub use self::channel::{Channel, Endpoint};
use crate::identity::node_name;

/// Minimum timeout for the TLS handshake. tonic's connect timeout ends with the TCP handshake, which
/// the kernel of a frozen node still completes, and pings only begin afterwards.
const MIN_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Flow control window of a connection whose streams may stay unread, as behind a pager. The window
/// of each stream still limits the buffered data. With the default of a few megabytes, unread streams
/// block the other calls, and h2 ends the connection once about 10,000 small frames are unread.
pub const LARGE_WINDOW_BYTES: u32 = 64 << 20;

/// HTTP/2 frame size of a connection that carries archives. The default of 16 KiB costs a system call
/// and a wakeup on each side for every such piece.
pub const LARGE_FRAME_BYTES: u32 = 256 << 10;

/// Timeouts that determine how quickly a connection detects an unreachable node.
#[derive(Debug, Clone, Copy)]
pub struct Dialer {
    /// Timeout for establishing the TCP connection.
    pub connect_timeout: Duration,
    /// Interval between HTTP/2 pings.
    pub ping_interval: Duration,
    /// Time after which an unanswered ping closes the connection.
    pub ping_timeout: Duration,
    /// Whether to ping while no request is in flight.
    pub ping_while_idle: bool,
}

impl Dialer {
    /// Creates a dialer that uses `timeout` for everything and does not ping while idle.
    #[must_use]
    pub const fn with_timeout(timeout: Duration) -> Self {
        Self {
            connect_timeout: timeout,
            ping_interval: timeout,
            ping_timeout: timeout,
            ping_while_idle: false,
        }
    }

    /// Returns an endpoint for the server at `address`, whose certificate must satisfy `tls`.
    ///
    /// # Errors
    /// Fails if `address` is not `HOST:PORT` or `tls` is invalid.
    pub fn endpoint(&self, address: &str, tls: ClientTlsConfig) -> Result<Endpoint, Error> {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("https://{address}"))?
            .tls_config(tls.timeout(self.connect_timeout.max(MIN_HANDSHAKE_TIMEOUT)))?
            .initial_connection_window_size(LARGE_WINDOW_BYTES)
            // Late frames of canceled calls count as errors, over the connection's whole lifetime.
            .http2_max_local_error_reset_streams(None)
            .http2_max_header_list_size(MAX_HEADER_BYTES)
            .connect_timeout(self.connect_timeout)
            .http2_keep_alive_interval(self.ping_interval)
            .keep_alive_timeout(self.ping_timeout)
            .keep_alive_while_idle(self.ping_while_idle)
            .tcp_nodelay(true);
        Ok(Endpoint(endpoint))
    }
}

/// Returns an endpoint that accepts only the certificate of `node`, whatever its role.
///
/// # Errors
/// Fails if `address` is not `HOST:PORT` or `tls` is invalid.
pub fn node_endpoint(address: &str, node: NodeId, tls: ClientTlsConfig) -> Result<Endpoint, Error> {
    const DIALER: Dialer = Dialer::with_timeout(Duration::from_secs(2));
    DIALER.endpoint(address, tls.domain_name(node_name(node)))
}

/// Explains why a connection to the node at `address` has failed. The text follows the node's name.
/// A restore erases the address of each node until it reconnects.
#[must_use]
pub fn describe_unreachable(address: &str, error: &Error) -> String {
    if address.is_empty() {
        return "has not connected since the cluster was restored; if it does not reconnect after \
                \"ctl cluster resume\", restart its agent with --join and a manager's address"
            .to_owned();
    }
    format!("cannot be reached at {address}: {}", root_cause(error))
}

/// Returns the message of the innermost source of `error`. Tonic's own says only "transport error".
#[must_use]
pub fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_node_without_an_address_is_explained_by_the_restore() {
        let error = node_endpoint("not an address", NodeId::from_bits(1), ClientTlsConfig::new());
        let Err(error) = error else { panic!("the address is invalid") };

        for (address, start) in [
            ("", "has not connected since the cluster was restored;"),
            ("10.0.0.2:7000", "cannot be reached at 10.0.0.2:7000: "),
        ] {
            let text = describe_unreachable(address, &error);
            assert!(text.starts_with(start), "{text}");
        }
    }
}
