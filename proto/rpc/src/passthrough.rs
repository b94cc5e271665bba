//! The exchange with which an ingress proxy hands a client's TLS connection to a manager's node port
//! (docs/internals/ingress.md#the-dashboards-domain).
//!
//! The proxy sends a [`Header`]. The manager responds with [`READY`] or [`NO_LEADER`], or closes the
//! connection. All further bytes are the client's.

use std::io;
use std::net::{IpAddr, Ipv6Addr};

use ring::hmac;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

/// The first byte of a header. It is not a TLS record type (RFC 8446, section 5.1).
const MARKER: u8 = b'S';
/// The response of a manager that can serve all calls.
pub const READY: u8 = b'R';
/// The response of a manager that should be used only if no other manager is ready.
pub const NO_LEADER: u8 = b'N';

/// A client's address with an HMAC. The source address of the connection proves nothing, because
/// containers share it with their node.
#[derive(Debug, Default)]
pub struct Header {
    client: [u8; 16],
    tag: [u8; 32],
}

fn hmac_key(key: &str) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes())
}

impl Header {
    /// Returns the encoded header for `client`.
    #[must_use]
    pub fn encode(client: IpAddr, key: &str) -> Vec<u8> {
        let client = match client {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        };
        [&[MARKER][..], &client, hmac::sign(&hmac_key(key), &client).as_ref()].concat()
    }

    /// Takes the header from `stream`, if it starts with one, and leaves all other bytes unread.
    ///
    /// # Errors
    /// Fails if the connection ends within the header.
    pub async fn read(stream: &mut TcpStream) -> io::Result<Option<Self>> {
        let (mut first, mut header) = ([0], Self::default());
        stream.peek(&mut first).await?;
        if first != [MARKER] {
            return Ok(None);
        }
        stream.read_exact(&mut first).await?;
        stream.read_exact(&mut header.client).await?;
        stream.read_exact(&mut header.tag).await?;
        Ok(Some(header))
    }

    /// Returns the client's address if the header was created with `key`.
    #[must_use]
    pub fn verify(&self, key: &str) -> Option<IpAddr> {
        hmac::verify(&hmac_key(key), &self.client, &self.tag).ok()?;
        Some(Ipv6Addr::from(self.client).to_canonical())
    }
}
