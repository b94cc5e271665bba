//! Where questions by UDP wait at a gateway's address: each sender's in one of several sockets
//! (docs/decisions/0026). Nobody else's socket ever gets among them.
//!
//! With `SO_REUSEPORT` the kernel lets others of the same user join, who may then choose what comes to them
//! (socket(7)), and a container's root is the host's. So they belong to a number that nobody has. A container on the
//! host's network sees it in the list of sockets, and may take any number unless it lacks `SETUID`: hence the bars.
//! The kernel compares a newcomer with the first that it finds, of IPv4 the newest and of IPv6 the oldest. Both are
//! there only to refuse.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::IpTransparent;
use rustix::fs::fchown;
use rustix::net::connect;
use rustix::net::sockopt::{set_socket_recv_buffer_size_force, set_socket_reuseport};

use super::{Place, Socket};
use crate::proxy::{privileges, reuseport};

/// Room for questions that come at once, in bytes; the usual has it for some two hundred.
const QUESTIONS: usize = 1 << 20;
/// Who asks without end is in the way of few. A prime, so that addresses which were given one after the other, or every
/// second one, are in different ones.
const QUEUES: u8 = 17;
/// With the bars, which are the first and the last.
pub(super) const COUNT: u8 = QUEUES + 2;
/// A port from which nothing is sent (RFC 863).
const DISCARD: u16 = 9;

/// All of an address.
///
/// # Errors
/// Somebody else has a socket there, whatever that lets in.
pub(super) fn open(place: Place) -> io::Result<Vec<Socket>> {
    let owner = privileges::unknown_user();
    let listen = |joins: bool| {
        place.listen(|socket| {
            place.prepare_for_names(socket)?;
            // A host that is a container itself may have no right to it, and has the usual room then;
            let _ = set_socket_recv_buffer_size_force(socket, QUESTIONS);
            // nor may it have such numbers.
            let _ = fchown(socket, Some(owner), None);
            set_socket_reuseport(socket, joins)
        })
    };
    let first = listen(false)?;
    // Before there are others: the kernel would give its number among them to the last.
    let first_is_aside = set_aside(&first, place);
    set_socket_reuseport(&first, true)?;
    let queues = (0..QUEUES).map(|_| listen(true)).collect::<io::Result<Vec<Socket>>>()?;
    let last = listen(true)?;
    // A kernel that can't spreads each sender's over all of them.
    let _ = reuseport::by_sender(&first, place.address, QUEUES);
    let last_is_aside = set_aside(&last, place);
    for (bar, is_aside) in [(&first, first_is_aside), (&last, last_is_aside)] {
        match is_aside {
            Ok(()) => set_socket_reuseport(bar, false)?,
            // It would have all questions.
            Err(error) => {
                tracing::warn!(%place, %error, "containers on the host's network may answer names there");
            }
        }
    }
    Ok([first].into_iter().chain(queues).chain([last]).collect())
}

/// No question comes to it from now on: it has a peer, who asks none.
fn set_aside(socket: &Socket, place: Place) -> rustix::io::Result<()> {
    let host: IpAddr = match place.address {
        SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    };
    // The host may not have the gateway's address yet, and would refuse to send from there (ip(7)).
    let _ = setsockopt(socket, IpTransparent, &true);
    let connected = connect(socket, &SocketAddr::new(host, DISCARD));
    let _ = setsockopt(socket, IpTransparent, &false);
    connected
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use rustix::fs::fstat;
    use rustix::net::sockopt::set_socket_reuseaddr;
    use rustix::process::Uid;

    use super::*;
    use crate::model::desired::Protocol;

    /// At an address that only this test uses.
    fn gateway(last: u8) -> Place {
        let free = UdpSocket::bind(SocketAddr::from(([127, 9, 8, last], 0))).unwrap();
        Place::at(Protocol::Udp, free.local_addr().unwrap())
    }

    /// As a container does that may be whoever it likes.
    fn intrude(place: Place, user: u32, shares_address: bool) -> io::Result<Socket> {
        place.listen(|socket| {
            let _ = fchown(socket, Some(Uid::from_raw(user)), None);
            set_socket_reuseaddr(socket, shares_address)?;
            set_socket_reuseport(socket, true)
        })
    }

    #[test]
    fn questions_wait_by_who_asks() {
        let place = gateway(1);
        let all = open(place).unwrap();
        assert_eq!(all.len(), usize::from(COUNT));
        for asker in 1..=QUEUES {
            for _ in 0..3 {
                let asker = UdpSocket::bind(SocketAddr::from(([127, 0, 0, asker], 0))).unwrap();
                asker.send_to(&[7], place.address).unwrap();
            }
        }
        for queue in &all[1..=usize::from(QUEUES)] {
            let queue = UdpSocket::from(queue.file.try_clone().unwrap());
            queue.set_nonblocking(false).unwrap();
            queue.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            let askers = [(); 3].map(|()| queue.recv_from(&mut [0]).unwrap().1.ip());
            assert_eq!(askers, [askers[0]; 3]);
        }
    }

    #[test]
    fn nobody_gets_among_them_whoever_he_is() {
        let six = Place::at(Protocol::Udp, (Ipv6Addr::LOCALHOST, gateway(2).address.port()));
        for place in [gateway(3), six] {
            let all = match open(place) {
                // The host has IPv4 alone.
                Err(_) if place == six => continue,
                all => all.unwrap(),
            };
            for user in [0, fstat(&all[1]).unwrap().st_uid] {
                for shares_address in [false, true] {
                    let error = intrude(place, user, shares_address).unwrap_err();
                    assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
                }
            }
        }
    }

    #[test]
    fn who_was_there_before_is_not_joined() {
        let place = gateway(4);
        let squatter = intrude(place, 0, true).unwrap();
        assert_eq!(open(place).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(squatter);
        open(place).unwrap();
    }
}
