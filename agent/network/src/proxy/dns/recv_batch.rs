//! Batched datagram reception with recvmmsg(2). Keeps the cost low during a query flood, when most
//! packets are read only to be dropped.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg};
use tokio::io::Interest;
use tokio::net::UdpSocket;

const BATCH_SIZE: usize = 32;
/// Buffer size per datagram in bytes. Longer datagrams are truncated.
const MAX_DATAGRAM_LEN: usize = 4096;

pub(super) struct RecvBatch {
    buffer: Vec<u8>,
    /// Length and sender of each received datagram.
    entries: Vec<(usize, SocketAddr)>,
}

impl Default for RecvBatch {
    fn default() -> Self {
        Self {
            buffer: vec![0; BATCH_SIZE * MAX_DATAGRAM_LEN],
            entries: Vec::with_capacity(BATCH_SIZE),
        }
    }
}

impl RecvBatch {
    /// Replaces the batch with the pending datagrams and returns whether more may be pending. The
    /// batch can be empty if another process read them first during a handover.
    pub(super) fn receive(&mut self, socket: &UdpSocket) -> io::Result<bool> {
        let Self { buffer, entries } = self;
        entries.clear();
        let result = socket.try_io(Interest::READABLE, || {
            recv_batch(socket, buffer, entries)?;
            // A partial batch means that the socket is drained, so clear its readiness.
            if entries.len() < BATCH_SIZE {
                Err(io::ErrorKind::WouldBlock.into())
            } else {
                Ok(true)
            }
        });
        match result {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            result => result,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], SocketAddr)> {
        let slots = self.buffer.chunks(MAX_DATAGRAM_LEN);
        slots.zip(&self.entries).map(|(slot, (length, client))| (&slot[..*length], *client))
    }
}

fn recv_batch(
    socket: &UdpSocket,
    buffer: &mut [u8],
    entries: &mut Vec<(usize, SocketAddr)>,
) -> io::Result<()> {
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(BATCH_SIZE, None);
    let slots = buffer.chunks_mut(MAX_DATAGRAM_LEN).map(|slot| [IoSliceMut::new(slot)]);
    let mut slots: Vec<[IoSliceMut<'_>; 1]> = slots.collect();
    let flags = MsgFlags::MSG_DONTWAIT;
    let received = recvmmsg(socket.as_raw_fd(), &mut headers, slots.iter_mut(), flags, None)?;
    // Use a placeholder for a missing sender, to keep the entries aligned with their buffers.
    let unspecified = SocketAddr::from(([0, 0, 0, 0], 0));
    entries.extend(received.map(|datagram| {
        let sender = datagram.address.as_ref().and_then(crate::proxy::to_socket_addr);
        (datagram.bytes, sender.unwrap_or(unspecified))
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
        for number in 0..BATCH_SIZE + 3 {
            let client = &clients[number % 2];
            let text = vec![7; number];
            client.send_to(&text, address).await.unwrap();
            sent.push((text, client.local_addr().unwrap()));
        }
        let (mut batch, mut received) = (RecvBatch::default(), Vec::new());
        while received.len() < sent.len() {
            socket.readable().await.unwrap();
            let has_more = batch.receive(&socket).unwrap();
            assert_eq!(has_more, batch.iter().count() == BATCH_SIZE);
            received.extend(batch.iter().map(|(query, client)| (query.to_vec(), client)));
        }
        assert_eq!(received, sent);
    }
}
