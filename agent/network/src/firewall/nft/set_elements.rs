//! Updates set elements over netlink in one transaction (linux/netfilter/nf_tables.h). This is
//! about 100 times faster than running `nft` and leaves the rules in place.

use std::io;

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE};
use netlink_packet_netfilter::NetfilterSubsystem;
use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList,
    SetElementMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_sys::Socket;

use crate::kernel::netlink::{count_acks, netfilter_request, receive};
use crate::model::firewall::Family;

/// Maximum number of elements per message, because attribute lengths have 16 bits.
const MAX_ELEMENTS_PER_MESSAGE: usize = 1000;

/// Identifier of an nftables set.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Set<'a> {
    pub(crate) table: &'a str,
    pub(crate) name: &'a str,
    pub(crate) family: Family,
}

/// Atomically removes and adds set elements. Elements are raw keys, with each part of a concatenation
/// padded to four bytes.
///
/// # Errors
///
/// Returns an error if the kernel rejects the batch, for example because the set or an element to
/// remove does not exist. The set is then unchanged.
pub(super) fn change(
    socket: &Socket,
    set: Set<'_>,
    remove: &[Vec<u8>],
    add: &[Vec<u8>],
) -> io::Result<()> {
    let (family, subsystem) = (set.family.number(), u8::from(NetfilterSubsystem::NfTables).into());
    let mut batch = vec![netfilter_request(0, subsystem, 0, ControlMessage::BatchBegin)];
    for keys in remove.chunks(MAX_ELEMENTS_PER_MESSAGE) {
        let message = NfTablesMessage::DeleteSetElement(elements(set, keys));
        batch.push(netfilter_request(family, 0, NLM_F_ACK, message));
    }
    for keys in add.chunks(MAX_ELEMENTS_PER_MESSAGE) {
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
