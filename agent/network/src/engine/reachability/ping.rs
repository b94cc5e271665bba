//! ICMP echo probes (RFC 792). The peer's kernel replies without an agent, and common firewalls
//! allow it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt,
};
use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
use tokio::net::UdpSocket;
use tokio::time::timeout;

const REQUEST: u8 = 8;
const REPLY: u8 = 0;
/// Combined size of the IPv4 and ICMP headers in bytes.
const HEADERS: usize = 28;
/// Limit of the receive queue, which must hold a full-size reply from each of 5,000 peers.
const RECEIVE_BUFFER_BYTES: usize = 8 << 20;

/// The ID of all probes outside the overlay. Each ID takes a conntrack entry on both hosts for 30
/// seconds, so a new one per round would fill the table that every cleanup has to read.
static DIRECT_ID: LazyLock<[u8; 2]> = LazyLock::new(random_id);

/// Settings for an ICMP echo probe.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Echo {
    /// Total packet size in bytes.
    pub(crate) size: u32,
    pub(crate) attempts: u16,
    /// Time to wait for replies after each attempt.
    pub(crate) pause: Duration,
}

impl Echo {
    /// Pings the hosts and returns those that reply. Each request carries the host's routing mark,
    /// or 0 for none. A host without a local route counts as replying, because its state is
    /// unknown.
    ///
    /// # Errors
    ///
    /// Returns an error if the raw socket cannot be opened or configured.
    pub(crate) async fn ping(
        self,
        hosts: &BTreeMap<Ipv4Addr, u32>,
    ) -> io::Result<BTreeSet<Ipv4Addr>> {
        Ok(self.exchange(hosts).await?.into_keys().collect())
    }

    /// Pings the hosts like [`Self::ping`], and returns the round-trip times of those that reply.
    ///
    /// # Errors
    ///
    /// Returns an error if the raw socket cannot be opened or configured.
    pub(crate) async fn round_trips(
        self,
        hosts: &BTreeMap<Ipv4Addr, u32>,
    ) -> io::Result<BTreeMap<Ipv4Addr, Duration>> {
        let replied = self.exchange(hosts).await?.into_iter();
        Ok(replied.filter_map(|(host, time)| Some((host, time?))).collect())
    }

    /// Returns the time from each host's first request to its reply, or `None` if it has no route.
    async fn exchange(
        self,
        hosts: &BTreeMap<Ipv4Addr, u32>,
    ) -> io::Result<BTreeMap<Ipv4Addr, Option<Duration>>> {
        let mut replied = BTreeMap::new();
        if hosts.is_empty() {
            return Ok(replied);
        }

        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = socket(AddressFamily::Inet, SockType::Raw, flags, SockProtocol::Icmp)?;
        // Never fragment, and ignore the cached path MTU.
        set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
        // Replies queue up while requests are sent. Without the privilege, retries make up for losses.
        let _ = setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER_BYTES);
        // A raw socket uses the same datagram calls as a UDP socket.
        let socket = UdpSocket::from_std(socket.into())?;

        // An overlay probe must not share a conntrack entry with a direct one, because the entry
        // selects the path of the reply.
        let is_direct = hosts.values().all(|mark| *mark == 0);
        let id = if is_direct { *DIRECT_ID } else { random_id() };
        let mut sent = BTreeMap::new();

        for number in 0..self.attempts {
            let request = request(id, number, self.size);
            for (host, mark) in hosts {
                if replied.contains_key(host) {
                    continue;
                }
                if !is_direct {
                    setsockopt(&socket, sockopt::Mark, mark)?;
                }
                sent.entry(*host).or_insert_with(Instant::now);
                if let Err(error) = socket.send_to(&request, (*host, 0)).await
                    && matches!(
                        error.kind(),
                        ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown
                    )
                {
                    replied.insert(*host, None);
                }
            }

            let all_replies = async {
                while replied.len() < hosts.len() {
                    let host = reply(&socket, id).await;
                    if let Some(start) = sent.get(&host) {
                        replied.entry(host).or_insert(Some(start.elapsed()));
                    }
                }
            };
            if timeout(self.pause, all_replies).await.is_ok() {
                break;
            }
        }
        Ok(replied)
    }
}

/// Returns an ID that distinguishes the replies to a probe from other ICMP traffic.
fn random_id() -> [u8; 2] {
    (RandomState::new().hash_one(0) as u16).to_be_bytes()
}

/// Waits for the next echo reply with this ID and returns its source.
async fn reply(socket: &UdpSocket, id: [u8; 2]) -> Ipv4Addr {
    let mut buffer = [0; 256];
    loop {
        // A raw socket receives all ICMP packets.
        if let Ok((length, from)) = socket.recv_from(&mut buffer).await
            && let IpAddr::V4(host) = from.ip()
            && is_reply(&buffer[..length], id)
        {
            return host;
        }
    }
}

/// Builds an echo request that is padded to an IP packet of `size` bytes.
fn request(id: [u8; 2], number: u16, size: u32) -> Vec<u8> {
    let [high, low] = number.to_be_bytes();
    let mut packet = vec![REQUEST, 0, 0, 0, id[0], id[1], high, low];
    packet.resize((size as usize).saturating_sub(HEADERS) + packet.len(), 0);

    // The checksum is the inverted one's complement sum of the 16-bit words (RFC 1071).
    let words = packet
        .chunks(2)
        .map(|word| u32::from(word[0]) << 8 | u32::from(word.get(1).copied().unwrap_or_default()));
    let sum: u32 = words.sum();
    let sum = (sum & 0xffff) + (sum >> 16);
    let sum = !((sum & 0xffff) + (sum >> 16)) as u16;
    packet[2..4].copy_from_slice(&sum.to_be_bytes());
    packet
}

/// Returns whether `packet`, which starts with an IP header (raw(7)), is an echo reply with this
/// ID.
fn is_reply(packet: &[u8], id: [u8; 2]) -> bool {
    // The low four bits of the first byte hold the length of the IP header in 32-bit words.
    let header = packet.first().map_or(0, |first| usize::from(first & 0x0f) * 4);
    matches!(packet.get(header..), Some([REPLY, 0, _, _, a, b, ..]) if [*a, *b] == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn loopback_replies_to_ping() {
        let hosts = BTreeMap::from([(Ipv4Addr::LOCALHOST, 0), (Ipv4Addr::new(127, 0, 0, 9), 0)]);
        for size in [64, 1400] {
            let echo = Echo { size, attempts: 3, pause: Duration::from_secs(1) };
            match echo.ping(&hosts).await {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                replied => assert!(replied.unwrap().iter().eq(hosts.keys())),
            }
        }
    }

    #[test]
    fn encodes_request_and_matches_reply_id() {
        assert_eq!(request([0x12, 0x34], 1, 0), [8, 0, 0xe5, 0xca, 0x12, 0x34, 0, 1]);
        assert_eq!(request([0x12, 0x34], 1, 1450).len(), 1430);
        let mut packet = vec![0x45; 20];
        packet.extend([REPLY, 0, 0, 0, 0x12, 0x34, 0, 1]);
        assert!(is_reply(&packet, [0x12, 0x34]));
        assert!(!is_reply(&packet, [0x12, 0x35]) && !is_reply(&packet[..24], [0x12, 0x34]));
        assert!(!is_reply(&[], [0, 0]));
    }
}
