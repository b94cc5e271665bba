//! eBPF filter that blocks firewall bypass through checksum offload.
//!
//! A packet socket can defer a frame's checksum and choose the offset at which it is written
//! (`PACKET_VNET_HDR` in packet(7), or `AF_XDP`). The write happens when the frame leaves the host,
//! after all firewall rules. The sender can thus overwrite any two bytes that the rules have
//! checked, such as a port or part of an address.
//!
//! Classic BPF cannot detect these frames.

use crate::endpoint::frame::{ETHER_TYPE, IPV6, IPV6_NEXT_HEADER, SOURCE_MAC, TCP};
use crate::kernel::ebpf::Test::{AtMost, Is, IsNot, IsSaved};
use crate::kernel::ebpf::Value::{Byte, Half, Meta, SocketFamily};
use crate::kernel::ebpf::{Arg, Field, Helper, Program};
use crate::kernel::tc::{DROP, NEXT};

/// Length in bytes of a frame with an IPv6 header, the longest TCP header and no payload.
const MAX_EMPTY_SEGMENT_LEN: u32 = 14 + 40 + 60;
const AF_INET: u32 = 2;
const AF_INET6: u32 = 10;

/// Builds a program that drops frames with pending checksum or segmentation offload, unless the
/// kernel's IP stack generated them.
///
/// Segments of an oversized frame have no socket. If the sender declared an IPv6 frame as IPv4,
/// their checksum offset points at a port. Offloaded IPv6 frames without a socket therefore pass
/// only if they are small enough to be the TCP resets and ACKs that the kernel sends this way.
pub(super) fn program() -> Vec<u64> {
    Program::build(|p| {
        for family in [AF_INET, AF_INET6] {
            p.when(&[Is(SocketFamily, family)], |p| p.exit(NEXT));
        }
        p.when(&[IsNot(SocketFamily, 0), IsNot(Meta(Field::SegmentSize), 0)], |p| p.exit(DROP));
        p.when(&[Is(SocketFamily, 0)], |p| {
            p.when(&[IsNot(Half(ETHER_TYPE), IPV6)], |p| p.exit(NEXT));
            let is_small = AtMost(Meta(Field::Length), MAX_EMPTY_SEGMENT_LEN);
            p.when(&[Is(Byte(IPV6_NEXT_HEADER), TCP), is_small], |p| p.exit(NEXT));
        });
        // Probe for checksum offload, then undo the probe.
        p.save(Half(SOURCE_MAC));
        update_as_checksum(p, 0, 1);
        p.when(&[IsSaved(Half(SOURCE_MAC))], |p| p.exit(DROP));
        update_as_checksum(p, 1, 0);
        p.exit(NEXT);
    })
}

/// Updates two bytes of the source MAC address as if they were a checksum over a changed field. The
/// kernel leaves them unchanged if the frame's checksum is offloaded.
fn update_as_checksum(p: &mut Program, old: u32, new: u32) {
    let [at, old, new, size] = [SOURCE_MAC, old, new, 2].map(Arg::Number);
    p.call(Helper::ReplaceChecksum, &[Arg::Frame, at, old, new, size]);
}
