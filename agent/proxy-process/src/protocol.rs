//! Control protocol between the agent and the proxy, over a Unix socket.
//!
//! As in the shim protocol, a frame is a type byte, a four-byte length and a payload. Each
//! listening socket is passed in its own frame (`SCM_RIGHTS`). [`HAND_OVER`], [`DRAIN`] and their
//! responses are stable across versions. Other frames are exchanged only between identical
//! binaries.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// Success response to every frame except [`SOCKET`].
pub const OK: u8 = 0;
/// Frame that carries a socket or another file descriptor.
pub const SOCKET: u8 = b'S';
/// Request for all listening sockets. They are sent before the response.
pub const HAND_OVER: u8 = b'H';
/// Request to stop listening and to exit once all client connections have closed.
pub const DRAIN: u8 = b'F';

const HEADER_LEN: usize = 5;
/// Maximum payload size in bytes, well above any cluster's configuration.
const MAX_PAYLOAD_LEN: u32 = 256 << 20;

/// A received frame.
#[derive(Debug)]
pub struct Frame {
    /// The frame type.
    pub kind: u8,
    /// The payload, whose format depends on the type.
    pub payload: Vec<u8>,
    /// The descriptor of a [`SOCKET`] frame.
    pub socket: Option<OwnedFd>,
}

fn head(kind: u8, length: u32) -> [u8; HEADER_LEN] {
    let [a, b, c, d] = length.to_le_bytes();
    [kind, a, b, c, d]
}

/// Sends a frame. Returns an error if the peer has disconnected.
pub async fn send(stream: &mut UnixStream, kind: u8, payload: &[u8]) -> io::Result<()> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    // The header is written and read separately, because reading past it could discard a socket
    // that follows.
    stream.write_all(&head(kind, length)).await?;
    stream.write_all(payload).await
}

/// Sends a [`SOCKET`] frame. Returns an error if the peer has disconnected.
pub async fn send_socket(stream: &UnixStream, socket: impl AsFd) -> io::Result<()> {
    let sockets = [socket.as_fd()];
    let send = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&sockets));
        let head = head(SOCKET, 0);
        Ok(sendmsg(stream, &[IoSlice::new(&head)], &mut control, SendFlags::NOSIGNAL)?)
    };
    match stream.async_io(Interest::WRITABLE, send).await? {
        HEADER_LEN => Ok(()),
        _ => Err(ErrorKind::WriteZero.into()),
    }
}

/// Reads the next frame. Returns an error if the peer has disconnected.
pub async fn receive(stream: &mut UnixStream) -> io::Result<Frame> {
    let shared: &UnixStream = stream;
    let (head, socket) = shared.async_io(Interest::READABLE, || receive_head(shared)).await?;
    let [kind, length @ ..] = head;
    let length = u32::from_le_bytes(length);
    if length > MAX_PAYLOAD_LEN {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut payload = vec![0; length as usize];
    stream.read_exact(&mut payload).await?;
    Ok(Frame { kind, payload, socket })
}

fn receive_head(stream: &UnixStream) -> io::Result<([u8; HEADER_LEN], Option<OwnedFd>)> {
    let mut head = [0; HEADER_LEN];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut parts = [IoSliceMut::new(&mut head)];
    let received = recvmsg(stream, &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let socket = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    match received.bytes {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        HEADER_LEN => Ok((head, socket)),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[tokio::test]
    async fn round_trips_frames_and_sockets() {
        let (mut sender, mut other) = UnixStream::pair().unwrap();
        let sockets = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let large = vec![7; 1 << 20];
        let sent = async {
            send(&mut sender, DRAIN, b"first").await.unwrap();
            for socket in &sockets {
                send_socket(&sender, socket).await.unwrap();
            }
            send(&mut sender, OK, &large).await.unwrap();
            drop(sender);
        };
        let received = async {
            let first = receive(&mut other).await.unwrap();
            assert_eq!((first.kind, first.payload.as_slice()), (DRAIN, &b"first"[..]));
            for socket in &sockets {
                let frame = receive(&mut other).await.unwrap();
                assert_eq!(frame.kind, SOCKET);
                let received = UdpSocket::from(frame.socket.unwrap());
                assert_eq!(received.local_addr().unwrap(), socket.local_addr().unwrap());
            }
            assert_eq!(receive(&mut other).await.unwrap().payload, large);
            let end = receive(&mut other).await.unwrap_err();
            assert_eq!(end.kind(), ErrorKind::UnexpectedEof);
        };
        tokio::join!(sent, received);
    }

    #[tokio::test]
    async fn rejects_malformed_frames() {
        for bytes in [&[DRAIN, 0xff, 0xff, 0xff, 0xff][..], &[DRAIN, 1]] {
            let (mut sender, mut other) = UnixStream::pair().unwrap();
            sender.write_all(bytes).await.unwrap();
            assert_eq!(receive(&mut other).await.unwrap_err().kind(), ErrorKind::InvalidData);
        }
    }
}
