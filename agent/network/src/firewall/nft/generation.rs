//! Reads the nftables ruleset generation (NFT_MSG_GETGEN in linux/netfilter/nf_tables.h). An
//! unchanged generation proves that no rule on the host has changed.

use std::io;

use netlink_packet_core::{NlasIterator, Parseable};
use netlink_packet_netfilter::nftables::{GenAttribute, GenMessage, NfTablesMessage};
use netlink_sys::Socket;

use crate::kernel::netlink::{count_acks, frames, netfilter_request, receive};

/// Size of `struct nfgenmsg` in bytes.
const NETFILTER_HEADER_LEN: usize = 4;

/// Returns the current ruleset generation.
///
/// # Errors
///
/// Returns an error if the netlink request fails.
pub(crate) fn generation(socket: &Socket) -> io::Result<u32> {
    let message = NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() });
    socket.send(&netfilter_request(0, 0, 0, message), 0)?;
    let response = receive(socket)?;
    count_acks(&response)?;
    // Parse the attributes separately: the thread name among them need not be valid UTF-8.
    let payload = frames(&response).find_map(|frame| frame.payload().get(NETFILTER_HEADER_LEN..));
    NlasIterator::new(payload.unwrap_or_default())
        .find_map(|attribute| match GenAttribute::parse(&attribute.ok()?) {
            Ok(GenAttribute::Id(id)) => Some(id),
            _ => None,
        })
        .ok_or_else(|| io::Error::other("the kernel did not report the nftables generation ID"))
}
