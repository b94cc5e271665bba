//! A packet socket (packet(7)) for the frames about one address on one interface.

use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::task::{Context, Poll};

use nix::sys::socket::{LinkAddr, bind};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::io::unix::AsyncFd;

use super::frame;

pub(super) struct Neighbors(AsyncFd<Socket>);

impl Neighbors {
    pub(super) fn open(address: IpAddr, link: &LinkAddr) -> io::Result<Self> {
        let protocol = Protocol::from(i32::from(frame::ether_type(address).to_be()));
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))?;
        let filter = frame::filter(address).into_iter();
        let filter =
            filter.map(|one| SockFilter::new(one.operation, 0, one.if_false, one.argument));
        socket.attach_filter(&filter.collect::<Vec<_>>())?;
        bind(socket.as_raw_fd(), link)?;
        // Until now, the socket has received unfiltered frames from all interfaces.
        while receive(&socket).is_ok() {}
        Ok(Self(AsyncFd::new(socket)?))
    }

    /// Sends a frame. A failure counts as packet loss, because all frames are repeated.
    pub(super) fn send(&self, frame: &[u8]) {
        let _ = self.0.get_ref().send(frame);
    }

    pub(super) fn poll_frame(&self, context: &mut Context<'_>) -> Poll<Vec<u8>> {
        while let Poll::Ready(Ok(mut ready)) = self.0.poll_read_ready(context) {
            // The socket reports one error when its interface goes down.
            if let Ok(Ok(frame)) = ready.try_io(|socket| receive(socket.get_ref())) {
                return Poll::Ready(frame);
            }
        }
        Poll::Pending
    }
}

fn receive(mut socket: &Socket) -> io::Result<Vec<u8>> {
    let mut frame = [0; frame::MAX_LEN];
    let length = socket.read(&mut frame)?;
    Ok(frame[..length].to_vec())
}
