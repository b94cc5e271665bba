//! PROXY protocol version 2 headers, which pass the client address to a backend (HAProxy's
//! proxy-protocol.txt, section 2.2).

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// Version 2, command PROXY.
const VERSION_AND_COMMAND: u8 = 0x21;
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;

/// Encodes the header for a connection from `client` to the local address `local`.
pub(super) fn header(client: SocketAddr, local: SocketAddr) -> Vec<u8> {
    let (family, addresses) = match (client.ip().to_canonical(), local.ip().to_canonical()) {
        (IpAddr::V4(client), IpAddr::V4(local)) => {
            (TCP4, [client.octets(), local.octets()].concat())
        }
        (client, local) => (TCP6, [to_ipv6(client).octets(), to_ipv6(local).octets()].concat()),
    };
    let ports = [client.port().to_be_bytes(), local.port().to_be_bytes()].concat();
    // The length covers two addresses and two ports.
    let length: u16 = if family == TCP4 { 12 } else { 36 };
    let mut header = SIGNATURE.to_vec();
    header.extend([VERSION_AND_COMMAND, family]);
    header.extend(length.to_be_bytes());
    header.extend(addresses);
    header.extend(ports);
    header
}

fn to_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(client: &str, local: &str) -> Vec<u8> {
        header(client.parse().unwrap(), local.parse().unwrap())
    }

    const SIGNATURE: &[u8] =
        &[0x0d, 0x0a, 0x0d, 0x0a, 0x00, 0x0d, 0x0a, 0x51, 0x55, 0x49, 0x54, 0x0a];

    #[test]
    fn encodes_ipv4_as_tcp4() {
        let header = encode("192.0.2.7:50000", "198.51.100.1:443");
        let (signature, rest) = header.split_at(12);
        assert_eq!(signature, SIGNATURE);
        assert_eq!(
            rest,
            [0x21, 0x11, 0, 12, 192, 0, 2, 7, 198, 51, 100, 1, 0xc3, 0x50, 0x01, 0xbb]
        );
    }

    #[test]
    fn encodes_ipv6_as_tcp6() {
        let header = encode("[2001:db8::7]:50000", "[2001:db8::1]:443");
        let (signature, rest) = header.split_at(12);
        assert_eq!(signature, SIGNATURE);
        let address = |last: u8| [0x20, 0x01, 0x0d, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, last];
        let ports = [0xc3, 0x50, 0x01, 0xbb];
        let wanted = [&[0x21, 0x21, 0, 36][..], &address(7), &address(1), &ports].concat();
        assert_eq!(rest, wanted);
    }

    /// IPv4 clients of a dual-stack socket have IPv4-mapped addresses.
    #[test]
    fn encodes_ipv4_mapped_as_tcp4() {
        let mapped = encode("[::ffff:192.0.2.7]:50000", "[::ffff:198.51.100.1]:443");
        assert_eq!(mapped, encode("192.0.2.7:50000", "198.51.100.1:443"));
    }
}
