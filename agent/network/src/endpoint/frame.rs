//! Byte offsets in an Ethernet frame (RFC 894), and the field values that filters match.

pub(super) const DESTINATION_MAC: u32 = 0;
pub(super) const SOURCE_MAC: u32 = 6;
pub(super) const ETHER_TYPE: u32 = 12;
pub(super) const PAYLOAD: u32 = 14;

pub(super) const ARP: u32 = 0x0806;
pub(super) const ARP_OPERATION: u32 = PAYLOAD + 6;
pub(super) const ARP_SENDER_MAC: u32 = PAYLOAD + 8;
pub(super) const ARP_SENDER: u32 = PAYLOAD + 14;
pub(super) const ARP_TARGET: u32 = PAYLOAD + 24;
pub(super) const ARP_REQUEST: u32 = 1;
pub(super) const ARP_REPLY: u32 = 2;

pub(super) const IPV4: u32 = 0x0800;
pub(super) const IPV4_FRAGMENT: u32 = PAYLOAD + 6;
/// The bits of the field at [`IPV4_FRAGMENT`] that hold the fragment's offset (RFC 791).
pub(super) const FRAGMENT_OFFSET_MASK: u32 = 0x1fff;
pub(super) const IPV4_PROTOCOL: u32 = PAYLOAD + 9;
pub(super) const IPV4_SOURCE: u32 = PAYLOAD + 12;
pub(super) const IPV4_DESTINATION: u32 = PAYLOAD + 16;
/// Start of the payload of a packet without options.
pub(super) const IPV4_PAYLOAD: u32 = PAYLOAD + 20;

pub(super) const IPV6: u32 = 0x86dd;
pub(super) const IPV6_NEXT_HEADER: u32 = PAYLOAD + 6;
pub(super) const IPV6_HOP_LIMIT: u32 = PAYLOAD + 7;
pub(super) const IPV6_SOURCE: u32 = PAYLOAD + 8;
pub(super) const IPV6_DESTINATION: u32 = PAYLOAD + 24;
pub(super) const IPV6_PAYLOAD: u32 = PAYLOAD + 40;

pub(super) const ICMP: u32 = 1;
pub(super) const TCP: u32 = 6;
pub(super) const UDP: u32 = 17;
pub(super) const ICMPV6: u32 = 58;

/// ICMPv6 message types (RFC 4861).
pub(super) const NEIGHBOR_SOLICITATION: u32 = 135;
pub(super) const NEIGHBOR_ADVERTISEMENT: u32 = 136;
