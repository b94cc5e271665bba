//! Frames that are not what they seem. A packet socket can leave a frame unfinished, and say at which place a checksum is to
//! be written (`PACKET_VNET_HDR` in packet(7); `AF_XDP` can too). That is done when the frame leaves the host, after all
//! rules: so its sender chooses any two bytes that they have seen otherwise, a port or a part of an address.
//!
//! Classic BPF can't tell such a frame, so this is eBPF (the kernel's Documentation/bpf/standardization/instruction-set.rst).

use super::{DROP, ETHER_TYPE, IPV6, IPV6_NEXT_HEADER, NEXT};

const MOVE: u8 = 0xbf;
const MOVE_NUMBER: u8 = 0xb7;
const LOAD_POINTER: u8 = 0x79;
const LOAD_WORD: u8 = 0x61;
/// Into register 0, of the frame in register 6.
const LOAD_HALF_OF_FRAME: u8 = 0x28;
const LOAD_BYTE_OF_FRAME: u8 = 0x30;
const GO: u8 = 0x05;
const IF_IS_AT_MOST: u8 = 0xb5;
const IF_IS: u8 = 0x15;
const IF_IS_NOT: u8 = 0x55;
const IF_IS_REGISTER: u8 = 0x1d;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;

/// Of `struct __sk_buff`, and of `struct bpf_sock`, in linux/bpf.h.
const LENGTH: u16 = 0;
const SOCKET: u16 = 168;
const SEGMENT_SIZE: u16 = 176;
const FAMILY: u16 = 4;
const TCP: i32 = 6;
/// Bytes of a frame that has the longest headers of IPv6 and TCP, and no more.
const BARE_SEGMENT: i32 = 14 + 40 + 60;
const AF_INET: i32 = 2;
const AF_INET6: i32 = 10;
/// `bpf_l4_csum_replace`, which changes the place that it is given unless the frame's checksum is still to be written.
const REPLACE_CHECKSUM: i32 = 11;
/// The sender's hardware address, which nobody looks at.
const SCRATCH: i32 = 6;

/// Places in the program.
const TO_NO_SOCKET: u16 = 9;
const TO_CHECKSUM: u16 = 15;
const TO_NEXT: u16 = 25;
const TO_DROP: u16 = 27;

/// Drops what is unfinished, in its checksum or its segments, unless it is the work of the kernel's own IP.
///
/// Segments of a frame that was too large for the link have no socket. Where the container's kernel was told that IPv6 is IPv4, their
/// checksum's place is a port. So of such IPv6 only TCP's resets and acknowledgments pass, which the kernel sends that way.
pub(super) fn program() -> Vec<u64> {
    // Operation, destination and source register, offset or where to go on, number.
    let steps: [(u8, u8, u8, u16, i32); 29] = [
        (MOVE, 6, 1, 0, 0),
        (LOAD_POINTER, 1, 6, SOCKET, 0),
        (IF_IS, 1, 0, TO_NO_SOCKET, 0),
        (LOAD_WORD, 1, 1, FAMILY, 0),
        (IF_IS, 1, 0, TO_NEXT, AF_INET),
        (IF_IS, 1, 0, TO_NEXT, AF_INET6),
        (LOAD_WORD, 1, 6, SEGMENT_SIZE, 0),
        (IF_IS_NOT, 1, 0, TO_DROP, 0),
        (GO, 0, 0, TO_CHECKSUM, 0),
        // No socket.
        (LOAD_HALF_OF_FRAME, 0, 0, 0, ETHER_TYPE.cast_signed()),
        (IF_IS_NOT, 0, 0, TO_NEXT, IPV6.cast_signed()),
        (LOAD_BYTE_OF_FRAME, 0, 0, 0, IPV6_NEXT_HEADER.cast_signed()),
        (IF_IS_NOT, 0, 0, TO_CHECKSUM, TCP),
        (LOAD_WORD, 1, 6, LENGTH, 0),
        (IF_IS_AT_MOST, 1, 0, TO_NEXT, BARE_SEGMENT),
        // The checksum.
        (LOAD_HALF_OF_FRAME, 0, 0, 0, SCRATCH),
        (MOVE, 7, 0, 0, 0),
        // The two bytes there, as if a 0 had become a 1.
        (MOVE, 1, 6, 0, 0),
        (MOVE_NUMBER, 2, 0, 0, SCRATCH),
        (MOVE_NUMBER, 3, 0, 0, 0),
        (MOVE_NUMBER, 4, 0, 0, 1),
        (MOVE_NUMBER, 5, 0, 0, 2),
        (CALL, 0, 0, 0, REPLACE_CHECKSUM),
        (LOAD_HALF_OF_FRAME, 0, 0, 0, SCRATCH),
        (IF_IS_REGISTER, 0, 7, TO_DROP, 0),
        (MOVE_NUMBER, 0, 0, 0, NEXT),
        (EXIT, 0, 0, 0, 0),
        (MOVE_NUMBER, 0, 0, 0, DROP.cast_signed()),
        (EXIT, 0, 0, 0, 0),
    ];
    let encode = |((operation, to, from, offset, number), next): ((u8, u8, u8, u16, i32), u16)| {
        let is_jump = [GO, IF_IS, IF_IS_NOT, IF_IS_AT_MOST, IF_IS_REGISTER].contains(&operation);
        let offset = if is_jump { offset - next } else { offset };
        u64::from(operation)
            | u64::from(from << 4 | to) << 8
            | u64::from(offset) << 16
            | u64::from(number.cast_unsigned()) << 32
    };
    steps.into_iter().zip(1..).map(encode).collect()
}
