//! Toggles TX checksum offload on an interface, like `ethtool -K`, over generic netlink
//! (linux/ethtool_netlink.h, linux/genetlink.h).

use std::io;

use netlink_packet_core::{DefaultNla, NLM_F_ACK, NlasIterator, parse_u16};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_GENERIC;

use crate::kernel::netlink::{count_acks, encode, nested, receive, request};

/// `GENL_ID_CTRL` and `CTRL_CMD_GETFAMILY`, used to look up the ethtool family ID.
const CONTROL: u16 = 0x10;
const GET_FAMILY: u8 = 3;
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
const SET_FEATURES: u8 = 12;
const HEADER: u16 = 1;
const DEVICE: u16 = 1;
const WANTED: u16 = 3;
const BITS: u16 = 3;
const BIT: u16 = 1;
const BIT_NAME: u16 = 2;
const BIT_IS_SET: u16 = 3;
/// Combined size of the netlink and generic netlink headers in bytes.
const HEADERS: usize = 20;

/// Enables or disables TX checksum offload.
///
/// # Errors
///
/// Returns an error if the kernel rejects the request.
pub(super) fn set_tx_checksum(device: u32, enabled: bool) -> io::Result<()> {
    let mut socket = Socket::new(NETLINK_GENERIC)?;
    socket.bind_auto()?;
    let ethtool = family(&socket)?;
    let mut bit = vec![DefaultNla::new(BIT_NAME, b"tx-checksum-ip-generic\0".to_vec())];
    if enabled {
        bit.push(DefaultNla::new(BIT_IS_SET, Vec::new()));
    }
    let attributes = [
        nested(HEADER, &[DefaultNla::new(DEVICE, device.to_ne_bytes().to_vec())]),
        nested(WANTED, &[nested(BITS, &[nested(BIT, &bit)])]),
    ];
    socket.send(&request(ethtool, NLM_F_ACK, &payload(SET_FEATURES, &attributes)), 0)?;
    // A reply listing the changed features precedes the acknowledgement.
    while count_acks(&receive(&socket)?)? == 0 {}
    Ok(())
}

fn family(socket: &Socket) -> io::Result<u16> {
    let name = DefaultNla::new(FAMILY_NAME, b"ethtool\0".to_vec());
    socket.send(&request(CONTROL, 0, &payload(GET_FAMILY, &[name])), 0)?;
    let response = receive(socket)?;
    count_acks(&response)?;
    let id = NlasIterator::new(response.get(HEADERS..).unwrap_or_default())
        .flatten()
        .find(|attribute| attribute.kind() == FAMILY_ID)
        .and_then(|attribute| parse_u16(attribute.value()).ok());
    id.ok_or_else(|| io::Error::other("the kernel does not support ethtool netlink"))
}

/// Encodes `struct genlmsghdr` followed by `attributes`.
fn payload(command: u8, attributes: &[DefaultNla]) -> Vec<u8> {
    [vec![command, 0, 0, 0], encode(&attributes)].concat()
}
