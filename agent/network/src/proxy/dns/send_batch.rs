//! Batched sending of UDP responses.
//!
//! Consecutive responses to one client are sent as a single GSO packet (`UDP_SEGMENT` in udp(7),
//! Linux 4.18), so they traverse routing and the firewall once and wake the client once. This is
//! common: libc queries A and AAAA together, and busy clients have many queries in flight.

use std::io::IoSlice;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmsg};
use parking_lot::Mutex;
use rustix::net::{SendFlags, sendto};
use tokio::net::UdpSocket;

use super::locked;

/// Sender for responses to forwarded queries. Batches responses that become ready at the same time.
pub(super) struct DeferredReplies {
    pub(super) socket: UdpSocket,
    ready: Mutex<Vec<(SocketAddr, Vec<u8>)>>,
}

impl DeferredReplies {
    pub(super) fn new(socket: UdpSocket) -> Self {
        Self { socket, ready: Mutex::default() }
    }

    /// Queues a response. Returns once it has been sent or another task is about to send it.
    pub(super) async fn send(&self, client: SocketAddr, response: Vec<u8>) {
        let is_first = {
            let mut ready = locked(&self.ready);
            ready.push((client, response));
            ready.len() == 1
        };
        if !is_first {
            return;
        }
        // Let other ready tasks add their responses to the batch.
        tokio::task::yield_now().await;
        let ready = std::mem::take(&mut *locked(&self.ready));
        let mut replies = SendBatch::new(&self.socket);
        ready.iter().for_each(|(client, response)| replies.add(*client, response));
        replies.send();
    }
}

/// A batch of responses to one client.
pub(super) struct SendBatch<'a> {
    socket: &'a UdpSocket,
    client: SocketAddr,
    /// Concatenated responses.
    bytes: Vec<u8>,
    /// Size of each response in bytes. Only the last may be shorter.
    size: usize,
}

impl<'a> SendBatch<'a> {
    pub(super) fn new(socket: &'a UdpSocket) -> Self {
        let unspecified = SocketAddr::from(([0, 0, 0, 0], 0));
        Self { socket, client: unspecified, bytes: Vec::new(), size: 0 }
    }

    pub(super) fn add(&mut self, client: SocketAddr, response: &[u8]) {
        let is_next = client == self.client
            && response.len() <= self.size
            && self.bytes.len().is_multiple_of(self.size);
        if !is_next {
            self.send();
            (self.client, self.size) = (client, response.len());
        }
        self.bytes.extend(response);
    }

    /// Sends the batch. Errors are ignored because DNS clients retry.
    pub(super) fn send(&mut self) {
        if self.bytes.len() <= self.size || !self.send_segmented() {
            for response in self.bytes.chunks(self.size.max(1)) {
                let _ = sendto(self.socket, response, SendFlags::DONTWAIT, &self.client);
            }
        }
        self.bytes.clear();
    }

    /// Sends the batch as one GSO packet. Returns `false` on failure, for example if the kernel or
    /// the route does not support it.
    fn send_segmented(&self) -> bool {
        let Ok(size) = u16::try_from(self.size) else { return false };
        let (parts, to) = ([IoSlice::new(&self.bytes)], SockaddrStorage::from(self.client));
        let each = [ControlMessage::UdpGsoSegments(&size)];
        let socket = self.socket.as_raw_fd();
        sendmsg(socket, &parts, &each, MsgFlags::MSG_DONTWAIT, Some(&to)).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn sends_all_deferred_responses() {
        let client = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let to = client.local_addr().unwrap();
        let late = DeferredReplies::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        for _ in 0..2 {
            tokio::join!(late.send(to, vec![1; 9]), late.send(to, vec![2; 9]));
            let came = [(); 2].map(|()| {
                let mut buffer = [0; 16];
                (client.recv(&mut buffer).unwrap(), buffer[0])
            });
            assert_eq!(came, [(9, 1), (9, 2)]);
        }
    }

    #[tokio::test]
    async fn preserves_order_per_client() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let clients = [(); 2].map(|()| {
            let client = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            client
        });
        // (client, length): equal, shorter and longer responses, interleaved with another client's.
        let sent = [(0, 60), (0, 60), (0, 44), (0, 44), (0, 70), (1, 70), (1, 30), (0, 30)];
        let mut replies = SendBatch::new(&socket);
        for (number, (client, length)) in (0..).zip(sent) {
            replies.add(clients[client].local_addr().unwrap(), &vec![number; length]);
        }
        replies.send();
        for (number, (client, length)) in (0..).zip(sent) {
            let mut buffer = [0; 512];
            let received = clients[client].recv(&mut buffer).unwrap();
            assert_eq!(buffer[..received], vec![number; length]);
        }
    }
}
