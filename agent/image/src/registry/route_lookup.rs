//! Queries the kernel's route to an address (rtnetlink(7), `RTM_GETROUTE`). Listing interface
//! addresses is not enough, because a `local` route can assign a whole range to the node.

use std::io;
use std::net::IpAddr;

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};

const RTM_NEWROUTE: u16 = 24;
const RTM_GETROUTE: u16 = 26;
const NLM_F_REQUEST: u16 = 1;
const RTA_DST: u16 = 1;
const RTN_LOCAL: u8 = 2;
const RTN_ANYCAST: u8 = 4;
/// Sizes in bytes of `struct nlmsghdr`, `struct rtmsg` and `struct rtattr`.
const HEADER: usize = 16;
const ROUTE: usize = 12;
const ATTRIBUTE: usize = 4;
/// Offsets of `nlmsg_type` and `rtm_type` in a response.
const MESSAGE_TYPE: std::ops::Range<usize> = 4..6;
const ROUTE_TYPE: usize = HEADER + 7;

/// Returns whether packets to `address` are delivered locally.
pub(super) fn is_local(address: IpAddr) -> io::Result<bool> {
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    send(&socket, &encode_request(address.to_canonical()), SendFlags::empty())?;
    // The kernel responds synchronously, with an error message if there is no route.
    let mut response = [0; HEADER + ROUTE];
    recv(&socket, &mut response, RecvFlags::DONTWAIT)?;
    let is_route = response[MESSAGE_TYPE] == RTM_NEWROUTE.to_ne_bytes();
    Ok(is_route && [RTN_LOCAL, RTN_ANYCAST].contains(&response[ROUTE_TYPE]))
}

fn encode_request(address: IpAddr) -> Vec<u8> {
    let (family, bytes) = match address {
        IpAddr::V4(address) => (AddressFamily::INET, address.octets().to_vec()),
        IpAddr::V6(address) => (AddressFamily::INET6, address.octets().to_vec()),
    };
    let attribute = ATTRIBUTE + bytes.len();
    let mut message = ((HEADER + ROUTE + attribute) as u32).to_ne_bytes().to_vec();
    message.extend([RTM_GETROUTE, NLM_F_REQUEST].map(u16::to_ne_bytes).concat());
    message.resize(HEADER, 0);
    message.extend([family.as_raw() as u8, 8 * bytes.len() as u8]);
    message.resize(HEADER + ROUTE, 0);
    message.extend([attribute as u16, RTA_DST].map(u16::to_ne_bytes).concat());
    message.extend(bytes);
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_route_makes_unassigned_address_local() {
        let addresses = ["127.9.9.9", "::ffff:127.9.9.9", "203.0.113.77", "2001:db8::77"];
        let found = addresses.map(|text| is_local(text.parse().unwrap()).unwrap());
        assert_eq!(found, [true, true, false, false]);
    }
}
