//! Batched datagram reception with recvmmsg(2). Keeps the cost low during a query flood, when most
//! packets are read only to be dropped.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg};
use tokio::io::Interest;
use tokio::net::UdpSocket;

const AT_ONCE: usize = 32;
/// Buffer size per datagram in bytes. Longer datagrams are truncated.
const ROOM: usize = 4096;

pub(super) struct Arrivals {
    buffer: Vec<u8>,
    /// Length and sender of each received datagram.
    come: Vec<(usize, SocketAddr)>,
}

impl Default for Arrivals {
    fn default() -> Self {
        Self { buffer: vec![0; AT_ONCE * ROOM], come: Vec::with_capacity(AT_ONCE) }
    }
}

impl Arrivals {
    /// Replaces the batch with the pending datagrams and returns whether more may be pending. The
    /// batch can be empty if another process read them first during a handover.
    pub(super) fn receive(&mut self, socket: &UdpSocket) -> io::Result<bool> {
        let Self { buffer, come } = self;
        come.clear();
        let taken = socket.try_io(Interest::READABLE, || {
            take_in(socket, buffer, come)?;
            // A partial batch means that the socket is drained, so clear its readiness.
            if come.len() < AT_ONCE { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(true) }
        });
        match taken {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            taken => taken,
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&[u8], SocketAddr)> {
        let rooms = self.buffer.chunks(ROOM);
        rooms.zip(&self.come).map(|(room, (length, client))| (&room[..*length], *client))
    }
}

fn take_in(
    socket: &UdpSocket,
    buffer: &mut [u8],
    come: &mut Vec<(usize, SocketAddr)>,
) -> io::Result<()> {
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(AT_ONCE, None);
    let rooms = buffer.chunks_mut(ROOM).map(|room| [IoSliceMut::new(room)]);
    let mut rooms: Vec<[IoSliceMut<'_>; 1]> = rooms.collect();
    let flags = MsgFlags::MSG_DONTWAIT;
    let received = recvmmsg(socket.as_raw_fd(), &mut headers, rooms.iter_mut(), flags, None)?;
    // Use a placeholder for a missing sender, to keep the entries aligned with their buffers.
    let nobody = SocketAddr::from(([0, 0, 0, 0], 0));
    come.extend(received.map(|one| {
        let sender = one.address.as_ref().and_then(crate::proxy::sender);
        (one.bytes, sender.unwrap_or(nobody))
    }));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn receives_all_datagrams_with_senders() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let clients = [
            UdpSocket::bind("127.0.0.1:0").await.unwrap(),
            UdpSocket::bind("127.0.0.2:0").await.unwrap(),
        ];
        let address = socket.local_addr().unwrap();
        let mut sent = Vec::new();
        for number in 0..AT_ONCE + 3 {
            let client = &clients[number % 2];
            let text = vec![7; number];
            client.send_to(&text, address).await.unwrap();
            sent.push((text, client.local_addr().unwrap()));
        }
        let (mut arrivals, mut received) = (Arrivals::default(), Vec::new());
        while received.len() < sent.len() {
            socket.readable().await.unwrap();
            let has_more = arrivals.receive(&socket).unwrap();
            assert_eq!(has_more, arrivals.all().count() == AT_ONCE);
            received.extend(arrivals.all().map(|(query, client)| (query.to_vec(), client)));
        }
        assert_eq!(received, sent);
    }
}
