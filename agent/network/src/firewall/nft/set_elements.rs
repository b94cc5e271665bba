//! Changes a set's elements over netlink, in one transaction and without a process: about a
//! hundred times quicker than a script, and the rules stay in place. The messages are those of
//! linux/netfilter/nf_tables.h.

use std::io;

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE};
use netlink_packet_netfilter::NetfilterSubsystem;
use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList,
    SetElementMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_sys::Socket;

use crate::kernel::netlink::{count_acks, netfilter_request, netfilter_socket, receive};
use crate::model::firewall::Family;

/// Of one message: an attribute's length is 16 bits.
const MOST: usize = 1000;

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
            None => netfilter_socket()?,
        };
        // After an error its answers may not have been read to the end: it is not kept.
        change(&mut socket, set, remove, add)?;
        self.0 = Some(socket);
        Ok(())
    }
}

fn change(
    socket: &mut Socket,
    set: Set<'_>,
    remove: &[Vec<u8>],
    add: &[Vec<u8>],
) -> io::Result<()> {
    let (family, subsystem) = (set.family.number(), u8::from(NetfilterSubsystem::NfTables).into());
    let mut batch = vec![netfilter_request(0, subsystem, 0, ControlMessage::BatchBegin)];
    for keys in remove.chunks(MOST) {
        let message = NfTablesMessage::DeleteSetElement(elements(set, keys));
        batch.push(netfilter_request(family, 0, NLM_F_ACK, message));
    }
    for keys in add.chunks(MOST) {
        let message = NfTablesMessage::NewSetElement(elements(set, keys));
        batch.push(netfilter_request(family, 0, NLM_F_ACK | NLM_F_CREATE, message));
    }
    let mut pending_acks = batch.len() - 1;
    batch.push(netfilter_request(0, subsystem, 0, ControlMessage::BatchEnd));
    socket.send(&batch.concat(), 0)?;
    while pending_acks > 0 {
        pending_acks = pending_acks.saturating_sub(count_acks(&receive(socket)?)?);
    }
    Ok(())
}

fn elements(set: Set<'_>, keys: &[Vec<u8>]) -> SetElementMessage {
    let keys = keys.iter().cloned().map(DataAttribute::Value).map(SetElementAttribute::Key);
    SetElementMessage {
        attributes: vec![
            SetElementList::Table(set.table.to_owned()),
            SetElementList::Set(set.name.to_owned()),
            SetElementList::Elements(keys.map(|key| ListAttribute::Element(vec![key])).collect()),
        ],
    }
}
