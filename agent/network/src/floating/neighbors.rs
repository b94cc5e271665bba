//! A packet socket (packet(7)) for the frames about one address on one interface.

use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::task::{Context, Poll, ready};

use nix::sys::socket::{LinkAddr, bind};
use socket2::{Domain, Protocol, SockFilter, SockRef, Socket, Type};
use tokio::io::ReadBuf;
use tokio::net::UdpSocket;

use super::frame;

/// Tokio's UDP type works for any datagram socket, as long as no call involves an address.
pub(super) struct Neighbors(UdpSocket);

impl Neighbors {
    pub(super) fn open(address: IpAddr, link: &LinkAddr) -> io::Result<Self> {
        let protocol = Protocol::from(i32::from(frame::ether_type(address).to_be()));
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
        let filter = frame::filter(address).into_iter();
        let filter = filter.map(|instruction| {
            SockFilter::new(instruction.operation, 0, instruction.if_false, instruction.argument)
        });
        socket.attach_filter(&filter.collect::<Vec<_>>())?;
        bind(socket.as_raw_fd(), link)?;
        // Until now, the socket has received unfiltered frames from all interfaces.
        while (&socket).read(&mut [0]).is_ok_and(|length| length > 0) {}
        Ok(Self(UdpSocket::from_std(socket.into())?))
    }

    /// Sends a frame. A failure counts as packet loss, because all frames are repeated.
    pub(super) fn send(&self, frame: &[u8]) {
        let _ = SockRef::from(&self.0).send(frame);
    }

    pub(super) fn poll_frame(&self, context: &mut Context<'_>) -> Poll<Vec<u8>> {
        let mut bytes = [0; frame::MAX_LEN];
        let mut buffer = ReadBuf::new(&mut bytes);
        // The socket reports one error when its interface goes down.
        while ready!(self.0.poll_recv(context, &mut buffer)).is_err() {}
        Poll::Ready(buffer.filled().to_vec())
    }
}
