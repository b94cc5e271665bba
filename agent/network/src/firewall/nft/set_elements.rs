//! Changes a set's elements over netlink, in one transaction and without a process: about a
//! hundred times quicker than a script, and the rules stay in place. The messages are those of
//! linux/netfilter/nf_tables.h.

use std::io;

use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_NETFILTER;

use crate::model::firewall::Family;

/// `NLMSG_ERROR` of linux/netlink.h: also the form of an acknowledgement.
pub(crate) const ERROR: u16 = 2;
pub(crate) const REQUEST: u16 = 0x1;
pub(crate) const ACKNOWLEDGE: u16 = 0x4;
const CREATE: u16 = 0x400;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
pub(super) const NFTABLES: u16 = 10;
const NEW_ELEMENTS: u16 = NFTABLES << 8 | 12;
const DELETE_ELEMENTS: u16 = NFTABLES << 8 | 14;
pub(crate) const NESTED: u16 = 0x8000;
/// Of one message: an attribute's length is 16 bits.
const MOST: usize = 1000;
/// Answers are short; the kernel puts several into one datagram at the most.
const ANSWER: usize = 8 << 10;

/// The connection to the kernel. It is kept: closing one makes the kernel wait until what earlier
/// changes have taken out is freed, which takes longer than all the rest of a container's start.
#[derive(Default)]
pub(crate) struct Connection(Option<Socket>);

/// A set of a table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Set<'a> {
    pub(crate) table: &'a str,
    pub(crate) name: &'a str,
    pub(crate) family: Family,
}

impl Connection {
    /// Takes elements out of the set and puts others in. An element is its key's bytes; each part
    /// of a concatenation is padded to four.
    ///
    /// # Errors
    /// The kernel refuses, for instance because the set is not there or lacks an element to take
    /// out. Nothing has changed then.
    pub(crate) fn change(
        &mut self,
        set: Set<'_>,
        remove: &[Vec<u8>],
        add: &[Vec<u8>],
    ) -> io::Result<()> {
        let mut socket = match self.0.take() {
            Some(socket) => socket,
            None => connect()?,
        };
        // After an error its answers may not have been read to the end: it is not kept.
        change(&mut socket, set, remove, add)?;
        self.0 = Some(socket);
        Ok(())
    }
}

pub(crate) fn connect() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    // The kernel has done the work when a send returns: all answers are there.
    socket.set_non_blocking(true)?;
    Ok(socket)
}

fn change(
    socket: &mut Socket,
    set: Set<'_>,
    remove: &[Vec<u8>],
    add: &[Vec<u8>],
) -> io::Result<()> {
    let mut batch = Vec::new();
    message(&mut batch, BATCH_BEGIN, REQUEST, 0, NFTABLES, &[]);
    let mut wanted = 0;
    for (kind, flags, keys) in
        [(DELETE_ELEMENTS, REQUEST, remove), (NEW_ELEMENTS, REQUEST | CREATE, add)]
    {
        for keys in keys.chunks(MOST) {
            message(
                &mut batch,
                kind,
                flags | ACKNOWLEDGE,
                set.family.number(),
                0,
                &elements(set, keys),
            );
            wanted += 1;
        }
    }
    message(&mut batch, BATCH_END, REQUEST, 0, NFTABLES, &[]);
    socket.send(&batch, 0)?;
    let mut buffer = Vec::with_capacity(ANSWER);
    while wanted > 0 {
        buffer.clear();
        socket.recv(&mut buffer, 0)?;
        wanted -= acknowledged(&buffer)?.min(wanted);
    }
    Ok(())
}

/// How many messages an answer acknowledges.
pub(crate) fn acknowledged(mut answer: &[u8]) -> io::Result<usize> {
    let mut count = 0;
    while let [a, b, c, d, low, high, ..] = *answer {
        let length = u32::from_ne_bytes([a, b, c, d]) as usize;
        let Some(message) = answer.get(..length).filter(|_| length >= 16) else { break };
        if u16::from_ne_bytes([low, high]) == ERROR
            && let Some(code) = message.get(16..20)
        {
            let code = i32::from_ne_bytes([code[0], code[1], code[2], code[3]]);
            if code != 0 {
                return Err(io::Error::from_raw_os_error(-code));
            }
            count += 1;
        }
        answer = answer.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(count)
}

fn elements(set: Set<'_>, keys: &[Vec<u8>]) -> Vec<u8> {
    let mut list = Vec::new();
    for key in keys {
        let value = attribute(1, key);
        attribute_into(&mut list, 1 | NESTED, &attribute(1 | NESTED, &value));
    }
    let text = |text: &str| [text.as_bytes(), b"\0"].concat();
    let mut body = attribute(1, &text(set.table));
    attribute_into(&mut body, 2, &text(set.name));
    attribute_into(&mut body, 3 | NESTED, &list);
    body
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + value.len().next_multiple_of(4));
    attribute_into(&mut bytes, kind, value);
    bytes
}

pub(crate) fn attribute_into(bytes: &mut Vec<u8>, kind: u16, value: &[u8]) {
    bytes.extend(((4 + value.len()) as u16).to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}

/// The attributes of a message's body: kind and value.
pub(crate) fn attributes(mut body: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    const KIND: u16 = 0x3fff;
    std::iter::from_fn(move || {
        let [a, b, c, d, ..] = *body else { return None };
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = body.get(4..length)?;
        body = body.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & KIND, value))
    })
}

/// A netlink header, netfilter's own, and the attributes.
pub(crate) fn message(
    batch: &mut Vec<u8>,
    kind: u16,
    flags: u16,
    family: u8,
    resource: u16,
    body: &[u8],
) {
    batch.extend(((20 + body.len()) as u32).to_ne_bytes());
    batch.extend(kind.to_ne_bytes());
    batch.extend(flags.to_ne_bytes());
    // Sequence number and port: one batch is under way on a socket, and the kernel fills the port.
    batch.extend([0; 8]);
    batch.extend([family, 0]);
    batch.extend(resource.to_be_bytes());
    batch.extend(body);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_counted_or_its_error_returned() {
        let answer = |code: i32| {
            let mut bytes = 36u32.to_ne_bytes().to_vec();
            bytes.extend(ERROR.to_ne_bytes());
            bytes.resize(16, 0);
            bytes.extend((-code).to_ne_bytes());
            bytes.resize(36, 0);
            bytes
        };
        assert_eq!(acknowledged(&[answer(0), answer(0)].concat()).unwrap(), 2);
        let error = acknowledged(&[answer(0), answer(2)].concat()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert_eq!(acknowledged(&[1, 2, 3]).unwrap(), 0);
    }

    #[test]
    fn attributes_are_padded_and_say_their_own_length() {
        assert_eq!(attribute(1, b"abcde"), [9, 0, 1, 0, b'a', b'b', b'c', b'd', b'e', 0, 0, 0]);
    }
}
