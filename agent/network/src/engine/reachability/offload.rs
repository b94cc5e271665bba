//! Whether a device leaves the checksums of what it sends to the hardware below it, as `ethtool -K` sets it. The
//! messages are those of linux/ethtool_netlink.h, by generic netlink (linux/genetlink.h).

use std::io;

use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_GENERIC;

use crate::firewall::nft::{
    ACKNOWLEDGE, NESTED, REQUEST, acknowledged, attribute_into, attributes, message,
};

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
const ANSWER: usize = 8 << 10;

/// # Errors
/// The kernel refuses.
pub(super) fn set(device: u32, by_hardware: bool) -> io::Result<()> {
    let mut socket = Socket::new(NETLINK_GENERIC)?;
    socket.bind_auto()?;
    let ethtool = family(&socket)?;
    let [mut header, mut bit, mut bits, mut wanted, mut body, mut order] =
        [(); 6].map(|()| Vec::new());
    attribute_into(&mut header, DEVICE, &device.to_ne_bytes());
    attribute_into(&mut bit, BIT_NAME, b"tx-checksum-ip-generic\0");
    if by_hardware {
        attribute_into(&mut bit, BIT_IS_SET, &[]);
    }
    attribute_into(&mut bits, BIT | NESTED, &bit);
    attribute_into(&mut wanted, BITS | NESTED, &bits);
    attribute_into(&mut body, HEADER | NESTED, &header);
    attribute_into(&mut body, WANTED | NESTED, &wanted);
    message(&mut order, ethtool, REQUEST | ACKNOWLEDGE, SET_FEATURES, 0, &body);
    socket.send(&order, 0)?;
    // What has changed is told first.
    while acknowledged(&receive(&socket)?)? == 0 {}
    Ok(())
}

fn family(socket: &Socket) -> io::Result<u16> {
    let (mut name, mut query) = (Vec::new(), Vec::new());
    attribute_into(&mut name, FAMILY_NAME, b"ethtool\0");
    message(&mut query, CONTROL, REQUEST, GET_FAMILY, 0, &name);
    socket.send(&query, 0)?;
    let answer = receive(socket)?;
    acknowledged(&answer)?;
    let mut found = attributes(answer.get(HEADERS..).unwrap_or_default());
    let id = found.find(|(kind, _)| *kind == FAMILY_ID).map(|(_, id)| id);
    let id = id.and_then(|id| id.try_into().ok()).map(u16::from_ne_bytes);
    id.ok_or_else(|| io::Error::other("this kernel knows no ethtool"))
}

fn receive(socket: &Socket) -> io::Result<Vec<u8>> {
    let mut answer = Vec::with_capacity(ANSWER);
    socket.recv(&mut answer, 0)?;
    Ok(answer)
}
