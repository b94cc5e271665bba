//! Whether a device leaves the checksums of what it sends to the hardware below it, as `ethtool -K` sets it. The
//! messages are those of linux/ethtool_netlink.h, by generic netlink (linux/genetlink.h).

use std::io;

use netlink_packet_core::{DefaultNla, NLM_F_ACK, NlasIterator, parse_u16};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_GENERIC;

use crate::kernel::netlink::{count_acks, encode, nested, receive, request};

/// `GENL_ID_CTRL` and its `CTRL_CMD_GETFAMILY`: which number ethtool has.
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
/// netlink's header and generic netlink's.
const HEADERS: usize = 20;

/// # Errors
/// The kernel refuses.
pub(super) fn set(device: u32, by_hardware: bool) -> io::Result<()> {
    let mut socket = Socket::new(NETLINK_GENERIC)?;
    socket.bind_auto()?;
    let ethtool = family(&socket)?;
    let mut bit = vec![DefaultNla::new(BIT_NAME, b"tx-checksum-ip-generic\0".to_vec())];
    if by_hardware {
        bit.push(DefaultNla::new(BIT_IS_SET, Vec::new()));
    }
    let attributes = [
        nested(HEADER, &[DefaultNla::new(DEVICE, device.to_ne_bytes().to_vec())]),
        nested(WANTED, &[nested(BITS, &[nested(BIT, &bit)])]),
    ];
    socket.send(&request(ethtool, NLM_F_ACK, &payload(SET_FEATURES, &attributes)), 0)?;
    // What has changed is told first.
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
    id.ok_or_else(|| io::Error::other("this kernel knows no ethtool"))
}

/// Encodes `struct genlmsghdr` followed by `attributes`.
fn payload(command: u8, attributes: &[DefaultNla]) -> Vec<u8> {
    [vec![command, 0, 0, 0], encode(&attributes)].concat()
}
