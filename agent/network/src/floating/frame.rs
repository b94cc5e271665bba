//! Ethernet frames that probe and announce an address: ARP (RFC 5227) and neighbor discovery
//! (RFC 4861).
//!
//! An announcement ends with a stamp: the generation of the assignment and its HMAC. Other hosts
//! ignore it, as the padding of an ARP frame or as an unknown option.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ring::hmac;

use crate::kernel::bpf::{self, Instruction, JUMP_EQ, LOAD_BYTE, LOAD_WORD};

pub(super) type Mac = [u8; 6];

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOLICITED_FLAG: u8 = 0x40;
const OVERRIDE_FLAG: u8 = 0x20;
/// Header of the option with the target's link-layer address.
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
/// Header and padding of the option with the stamp. The type is experimental (RFC 4727).
const STAMP_OPTION: [u8; 8] = [253, 3, 0, 0, 0, 0, 0, 0];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

// Offsets from the start of a frame.
const SOURCE_MAC: usize = 6;
const ARP_SENDER: usize = 28;
const ARP_TARGET: usize = 38;
const ARP_STAMP: usize = 42;
const NEXT_HEADER: usize = 20;
const ICMP_TYPE: usize = 54;
const ICMP_FLAGS: usize = 58;
const ICMP_TARGET: usize = 62;
const ICMP_STAMP: usize = 94;
/// Number of bytes of a frame that are read.
pub(super) const MAX_LEN: usize = 128;

/// A frame in which a host uses the address.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sighting {
    pub(super) mac: Mac,
    /// Whether the frame was sent to all hosts without a request.
    pub(super) is_announcement: bool,
    /// The generation, if a node of this cluster has stamped the frame.
    pub(super) generation: Option<u64>,
}

/// Returns the EtherType of the frames about `address`.
pub(super) fn ether_type(address: IpAddr) -> u16 {
    if address.is_ipv4() { ARP } else { IPV6 }
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

/// Builds a socket filter for the frames in which a host uses `address`.
pub(super) fn filter(address: IpAddr) -> Vec<Instruction> {
    let mut fields = Vec::new();
    match address {
        IpAddr::V4(v4) => fields.push((LOAD_WORD, ARP_SENDER, v4.to_bits())),
        IpAddr::V6(v6) => {
            fields.push((LOAD_BYTE, NEXT_HEADER, u32::from(ICMPV6)));
            fields.push((LOAD_BYTE, ICMP_TYPE, u32::from(ADVERTISEMENT)));
            // Compare the target address in four 32-bit words.
            for at in [0_usize, 4, 8, 12] {
                fields.push((LOAD_WORD, ICMP_TARGET + at, (v6.to_bits() >> (96 - 8 * at)) as u32));
            }
        }
    }
    let steps =
        fields.into_iter().flat_map(|(load, at, value)| [(load, at as u32), (JUMP_EQ, value)]);
    bpf::first_match(&[(steps.collect(), MAX_LEN as u32)], 0)
}

/// Decodes a frame that has passed the [`filter`].
pub(super) fn parse(address: IpAddr, key: &str, frame: &[u8]) -> Option<Sighting> {
    let (is_announcement, at) = match address {
        IpAddr::V4(v4) => (frame.get(ARP_TARGET..)?.starts_with(&v4.octets()), ARP_STAMP),
        IpAddr::V6(_) => (frame.get(ICMP_FLAGS)? & SOLICITED_FLAG == 0, ICMP_STAMP),
    };
    let rest = frame.get(at..).unwrap_or_default();
    let generation = rest.first_chunk::<8>().map(|bytes| u64::from_be_bytes(*bytes));
    let generation = generation.filter(|generation| rest.starts_with(&stamp(key, *generation)));
    Some(Sighting { mac: *frame.get(SOURCE_MAC..)?.first_chunk()?, is_announcement, generation })
}

/// Builds a frame that makes the owner of `address` respond, and that changes no neighbor cache.
pub(super) fn probe(address: IpAddr, mac: Mac) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => arp(ARP_REQUEST, mac, Ipv4Addr::UNSPECIFIED, v4),
        IpAddr::V6(v6) => {
            // The solicited-node group ends in the last 24 bits of the address (RFC 4291).
            let group = Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | (v6.to_bits() & 0xff_ffff));
            let message = join(&[&[SOLICITATION], &[0; 7], &v6.octets()]);
            icmp(mac, Ipv6Addr::UNSPECIFIED, group, message)
        }
    }
}

/// Builds the frames that point the neighbors' caches to `mac`.
pub(super) fn announcements(address: IpAddr, mac: Mac, key: &str, generation: u64) -> Vec<Vec<u8>> {
    let stamp = stamp(key, generation);
    match address {
        // Some routers accept only one of the two forms (RFC 5944, section 4.6).
        IpAddr::V4(v4) => {
            [ARP_REQUEST, ARP_REPLY].map(|kind| join(&[&arp(kind, mac, v4, v4), &stamp])).to_vec()
        }
        IpAddr::V6(v6) => {
            let head = [ADVERTISEMENT, 0, 0, 0, OVERRIDE_FLAG, 0, 0, 0];
            let message =
                join(&[&head, &v6.octets(), &TARGET_MAC_OPTION, &mac, &STAMP_OPTION, &stamp]);
            vec![icmp(mac, v6, ALL_NODES, message)]
        }
    }
}

fn join(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

/// Returns the generation, followed by the first 8 bytes of its HMAC.
fn stamp(key: &str, generation: u64) -> Vec<u8> {
    let generation = generation.to_be_bytes();
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), &generation);
    join(&[&generation, &tag.as_ref()[..8]])
}

fn arp(operation: u8, mac: Mac, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let ethernet = join(&[&[0xff; 6], &mac, &ARP.to_be_bytes()]);
    // Hardware type Ethernet, protocol IPv4, their address lengths, and the operation (RFC 826).
    let head = [0, 1, 8, 0, 6, 4, 0, operation];
    let target_mac = if operation == ARP_REPLY { mac } else { [0; 6] };
    join(&[&ethernet, &head, &mac, &sender.octets(), &target_mac, &target.octets()])
}

/// Wraps an ICMPv6 message to a multicast group, and fills in its checksum (RFC 4443, section 2.3).
fn icmp(mac: Mac, source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let source = source.octets();
    let group = group.octets();
    let length = message.len() as u8;
    let summed = join(&[&source, &group, &[0, length, 0, ICMPV6], &message]);
    let sum = summed.chunks(2).fold(0_u16, |sum, pair| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes([pair[0], pair[1]]));
        sum + u16::from(carry)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());

    // The MAC address of a group is 33:33 and its last four bytes (RFC 2464, section 7).
    let ethernet = join(&[&[0x33, 0x33], &group[12..], &mac, &IPV6.to_be_bytes()]);
    // Version 6, no flow label, the payload length, the next header and the hop limit.
    let ip_header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    join(&[&ethernet, &ip_header, &source, &group, &message])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_is_accepted_only_with_the_key() {
        for address in ["192.0.2.1", "2001:db8::1"] {
            let (address, mac): (IpAddr, Mac) = (address.parse().unwrap(), [2, 0, 0, 0, 0, 1]);
            let seen = |generation| Some(Sighting { mac, is_announcement: true, generation });
            for frame in announcements(address, mac, "key", 7) {
                assert_eq!(parse(address, "key", &frame), seen(Some(7)));
                assert_eq!(parse(address, "key", &join(&[&frame, &[0; 2]])), seen(Some(7)));
                assert_eq!(parse(address, "other", &frame), seen(None));
                for length in 0..frame.len() {
                    let short = parse(address, "key", &frame[..length]);
                    assert_eq!(short.and_then(|seen| seen.generation), None);
                }
            }
        }
    }
}
