//! The number of the last change to any of the host's rules (NFT_MSG_GETGEN of
//! linux/netfilter/nf_tables.h): who changed something is not told, but that nobody did is.

use std::io;

use netlink_packet_core::{NlasIterator, Parseable};
use netlink_packet_netfilter::nftables::{GenAttribute, GenMessage, NfTablesMessage};

use crate::kernel::netlink::{count_acks, frames, netfilter_request, netfilter_socket, receive};

/// Size of `struct nfgenmsg` in bytes.
const NETFILTER_HEADER_LEN: usize = 4;

/// The number as it is now.
///
/// # Errors
/// The kernel does not tell.
pub(crate) fn generation() -> io::Result<u32> {
    let socket = netfilter_socket()?;
    let message = NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() });
    socket.send(&netfilter_request(0, 0, 0, message), 0)?;
    let response = receive(&socket)?;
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
