//! Tables of the kernel's whose entries come and go, by a socket that blocks (netlink(7)).

use std::io;

use netlink_sys::Socket;

use crate::firewall::nft::{ERROR, acknowledged};

/// `NLM_F_DUMP` of linux/netlink.h.
pub(crate) const DUMP: u16 = 0x300;
pub(crate) const DONE: u16 = 3;
/// Bytes of `nlmsghdr`.
pub(crate) const HEADER: usize = 16;
/// What the kernel puts into one datagram of a dump at the most.
const PART: usize = 64 << 10;

/// Shows each entry that the query asks for, without its header.
pub(crate) fn each(socket: &Socket, query: &[u8], mut look: impl FnMut(&[u8])) -> io::Result<()> {
    socket.send(query, 0)?;
    let mut part = Vec::with_capacity(PART);
    loop {
        part.clear();
        socket.recv(&mut part, 0)?;
        if take_part(&part, &mut look)? {
            return Ok(());
        }
    }
}

/// Gives the order to remove an entry, which may have gone meanwhile.
pub(crate) fn remove(socket: &Socket, order: &[u8]) -> io::Result<()> {
    socket.send(order, 0)?;
    let mut answer = Vec::with_capacity(PART);
    socket.recv(&mut answer, 0)?;
    match acknowledged(&answer) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map(drop),
    }
}

/// Shows what a datagram has of them; true after the last.
pub(crate) fn take_part(mut part: &[u8], look: &mut impl FnMut(&[u8])) -> io::Result<bool> {
    while let [a, b, c, d, low, high, ..] = *part {
        let length = u32::from_ne_bytes([a, b, c, d]) as usize;
        let Some(one) = part.get(..length).filter(|_| length >= HEADER) else { break };
        match u16::from_ne_bytes([low, high]) {
            DONE => return Ok(true),
            ERROR => return acknowledged(one).map(|_| true),
            _ => look(&one[HEADER..]),
        }
        part = part.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}
