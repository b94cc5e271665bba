//! Resolves a container's neighbors to MAC addresses that are derived from their IP addresses.
//!
//! The result does not depend on where the neighbor runs, so neighbor caches never become stale.
//! Containers never see each other's requests, so they cannot forge the responses.

use std::net::IpAddr;

use super::is_within;
use crate::endpoint::frame::{
    ARP, ARP_OPERATION, ARP_REPLY, ARP_SENDER, ARP_SENDER_MAC, DESTINATION_MAC, ETHER_TYPE, ICMPV6,
    IPV6_DESTINATION, IPV6_PAYLOAD, IPV6_SOURCE, NEIGHBOR_ADVERTISEMENT, SOURCE_MAC,
};
use crate::endpoint::guard;
use crate::endpoint::veth::ROUTER;
use crate::kernel::ebpf::Arg::{Buffer, Frame, Number, Saved};
use crate::kernel::ebpf::Test::{Is, IsNot};
use crate::kernel::ebpf::Value::{Digest, Half, Meta, Returned, Word};
use crate::kernel::ebpf::{self, Field, Helper, Program};
use crate::kernel::tc::{DROP, NEXT, PASS};

/// The first two bytes of a derived MAC address.
const IPV4_PREFIX: u16 = 0x0242;
const IPV6_PREFIX: u16 = 0x0246;

/// Layout of a solicitation or advertisement with a link-layer address (RFC 4861, section 4.3).
const CHECKSUM: u32 = IPV6_PAYLOAD + 2;
const TARGET: u32 = IPV6_PAYLOAD + 8;
const OPTION: u32 = IPV6_PAYLOAD + 24;
const END: u32 = IPV6_PAYLOAD + 32;
/// The flags "router", "solicited" and "override".
const ADVERTISEMENT_FLAGS: u8 = 0xe0;
/// Type and length of the "target link-layer address" option.
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];

/// Returns the first two and the last four bytes of the MAC address that `address` resolves to.
pub(super) fn mac(address: IpAddr) -> (u16, u32) {
    match address {
        IpAddr::V4(address) => (IPV4_PREFIX, address.into()),
        IpAddr::V6(address) => (IPV6_PREFIX, ebpf::digest(address.octets())),
    }
}

/// Builds a program that puts the derived MAC address into the host's proxy ARP replies.
pub(super) fn arp_rewriter() -> Vec<u64> {
    Program::build(|p| {
        p.when(&[Is(Half(ETHER_TYPE), ARP), Is(Half(ARP_OPERATION), ARP_REPLY)], |p| {
            p.write(ARP_SENDER_MAC, &IPV4_PREFIX.to_be_bytes());
            p.copy(ARP_SENDER, ARP_SENDER_MAC + 2, 4);
        });
        p.exit(NEXT);
    })
}

/// Turns a neighbor solicitation into its advertisement and sends that back. The kernel cannot proxy
/// neighbor discovery for a whole subnet.
pub(super) fn advertise(p: &mut Program) {
    p.when(&is_within(TARGET, IpAddr::V6(ROUTER).into()), |p| p.exit(PASS));
    // Duplicate address detection has no source address, and must get no response.
    p.when(&[Is(Word(IPV6_SOURCE), 0)], |p| p.exit(DROP));
    p.when(&[IsNot(Meta(Field::Length), END)], |p| p.exit(DROP));

    p.write(OPTION, &[TARGET_MAC_OPTION, IPV6_PREFIX.to_be_bytes()].concat());
    p.write_word(OPTION + 4, Digest(TARGET));
    p.copy(SOURCE_MAC, DESTINATION_MAC, 6);
    p.copy(OPTION + 2, SOURCE_MAC, 6);
    p.copy(IPV6_SOURCE, IPV6_DESTINATION, 16);
    p.copy(TARGET, IPV6_SOURCE, 16);

    // While the addresses and the message are summed, the checksum field holds the rest of the
    // pseudo-header (RFC 8200, section 8.1).
    let kind = NEIGHBOR_ADVERTISEMENT as u8;
    let rest = (END - IPV6_PAYLOAD + ICMPV6) as u8;
    p.write(IPV6_PAYLOAD, &[kind, 0, 0, rest, ADVERTISEMENT_FLAGS, 0, 0, 0]);

    let length = END - IPV6_SOURCE;
    let none = Number(0);
    p.read(IPV6_SOURCE, length);
    p.call(Helper::ChecksumDiff, &[none, none, Buffer, Number(length), none]);
    p.save(Returned);
    p.write(CHECKSUM, &[0xff, 0xff]);
    p.call(Helper::ReplaceChecksum, &[Frame, Number(CHECKSUM), none, Saved, none]);

    guard::vouch(p);
    p.save(Meta(Field::IngressDevice));
    p.redirect(Saved);
}
