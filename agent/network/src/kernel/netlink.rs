//! Synchronous netlink requests, acknowledgments and table dumps (netlink(7)).

use std::io;

use netlink_packet_core::{
    DefaultNla, Emitable, ErrorBuffer, NLA_F_NESTED, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR,
    NetlinkBuffer, NetlinkHeader, NetlinkSerializable, Nla, ParseableParametrized,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;

/// Upper bound on the size of a datagram from the kernel, in bytes.
const MAX_DATAGRAM: usize = 64 << 10;

/// One received netlink message.
pub(crate) type Frame<'a> = NetlinkBuffer<&'a [u8]>;

/// Opens a nonblocking netfilter socket. The kernel handles a request during `send`, so the
/// responses are ready when that call returns.
pub(crate) fn netfilter_socket() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.set_non_blocking(true)?;
    Ok(socket)
}

/// A netfilter socket that stays open between requests. Closing any netfilter socket blocks until the
/// kernel has freed the nftables objects that were just deleted, which takes about 15 ms.
#[derive(Debug, Default)]
pub(crate) struct NetfilterConnection(Option<Socket>);

impl NetfilterConnection {
    /// Runs `exchange` on the socket, which is opened on first use.
    pub(crate) fn with_socket<T>(
        &mut self,
        exchange: impl FnOnce(&Socket) -> io::Result<T>,
    ) -> io::Result<T> {
        let socket = self.0.take().map_or_else(netfilter_socket, Ok)?;
        // Drop the socket on error, because it may hold unread responses.
        let result = exchange(&socket)?;
        self.0 = Some(socket);
        Ok(result)
    }
}

/// Serializes a header, a message or attributes.
pub(crate) fn encode(value: &impl Emitable) -> Vec<u8> {
    let mut bytes = vec![0; value.buffer_len()];
    value.emit(&mut bytes);
    bytes
}

/// Creates an attribute that contains `children`.
pub(crate) fn nested(kind: u16, children: &[impl Nla]) -> DefaultNla {
    DefaultNla::new(kind | NLA_F_NESTED, encode(&children))
}

/// Encodes a request. It has no sequence number, because each socket has one request in flight.
pub(crate) fn request(message_type: u16, flags: u16, payload: &[u8]) -> Vec<u8> {
    let mut header = NetlinkHeader::default();
    header.length = (header.buffer_len() + payload.len()) as u32;
    header.message_type = message_type;
    header.flags = NLM_F_REQUEST | flags;
    [&encode(&header), payload].concat()
}

/// Encodes a netfilter request. `family` and `resource` are the fields of `struct nfgenmsg`.
pub(crate) fn netfilter_request(
    family: u8,
    resource: u16,
    flags: u16,
    message: impl Into<NetfilterMessageInner>,
) -> Vec<u8> {
    let message = NetfilterMessage::new(NetfilterHeader::new(family.into(), 0, resource), message);
    request(NetlinkSerializable::message_type(&message), flags, &encode(&message))
}

/// Decodes a netfilter message, or returns `None` if it is malformed.
pub(crate) fn parse_netfilter(frame: &Frame<'_>) -> Option<NetfilterMessageInner> {
    Some(NetfilterMessage::parse_with_param(frame.payload(), frame.message_type()).ok()?.inner)
}

/// Receives one datagram.
pub(crate) fn receive(socket: &Socket) -> io::Result<Vec<u8>> {
    let mut datagram = Vec::with_capacity(MAX_DATAGRAM);
    socket.recv(&mut datagram, 0)?;
    Ok(datagram)
}

/// Iterates over the messages in a datagram, up to the first malformed message.
pub(crate) fn frames(mut datagram: &[u8]) -> impl Iterator<Item = Frame<'_>> {
    std::iter::from_fn(move || {
        let frame = NetlinkBuffer::new_checked(datagram).ok()?;
        // Messages are aligned to four bytes.
        datagram =
            datagram.get((frame.length() as usize).next_multiple_of(4)..).unwrap_or_default();
        Some(frame)
    })
}

/// Counts the acknowledgments in a datagram, or returns the first error that it reports.
pub(crate) fn count_acks(datagram: &[u8]) -> io::Result<usize> {
    let mut acks = frames(datagram).filter(|frame| frame.message_type() == NLMSG_ERROR);
    acks.try_fold(0, |count, frame| check_ack(&frame).map(|()| count + 1))
}

/// Fails if an `NLMSG_ERROR` message holds an error, which is a negated errno.
fn check_ack(frame: &Frame<'_>) -> io::Result<()> {
    let code = ErrorBuffer::new_checked(frame.payload()).map_err(io::Error::other)?.code();
    code.map_or(Ok(()), |code| Err(io::Error::from_raw_os_error(-code.get())))
}

/// Sends a dump request on a blocking socket and calls `visit` for each table entry.
pub(crate) fn dump_table(
    socket: &Socket,
    request: &[u8],
    mut visit: impl FnMut(&Frame<'_>),
) -> io::Result<()> {
    socket.send(request, 0)?;
    while !visit_entries(&receive(socket)?, &mut visit)? {}
    Ok(())
}

/// Calls `visit` for each entry in one datagram of a dump. Returns whether the dump is complete.
pub(crate) fn visit_entries(
    datagram: &[u8],
    visit: &mut impl FnMut(&Frame<'_>),
) -> io::Result<bool> {
    for frame in frames(datagram) {
        match frame.message_type() {
            NLMSG_DONE => return Ok(true),
            NLMSG_ERROR => return check_ack(&frame).map(|()| true),
            _ => visit(&frame),
        }
    }
    Ok(false)
}

/// Sends a request that deletes a table entry. Succeeds if the entry no longer exists.
pub(crate) fn delete_entry(socket: &Socket, request: &[u8]) -> io::Result<()> {
    socket.send(request, 0)?;
    match count_acks(&receive(socket)?) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_acks_or_returns_the_first_error() {
        let ack =
            |code: i32| request(NLMSG_ERROR, 0, &[&(-code).to_ne_bytes()[..], &[0; 16]].concat());
        assert_eq!(count_acks(&[ack(0), ack(0)].concat()).unwrap(), 2);
        let error = count_acks(&[ack(0), ack(2)].concat()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert_eq!(count_acks(&[1, 2, 3]).unwrap(), 0);
    }

    #[test]
    fn attributes_are_padded_and_nested() {
        let attribute = DefaultNla::new(1, b"abcde".to_vec());
        assert_eq!(encode(&attribute), [9, 0, 1, 0, b'a', b'b', b'c', b'd', b'e', 0, 0, 0]);
        assert_eq!(encode(&nested(2, &[attribute]))[..4], [16, 0, 2, 0x80]);
    }
}
