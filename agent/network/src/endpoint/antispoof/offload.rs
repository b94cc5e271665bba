//! eBPF filter that blocks firewall bypass through checksum offload.
//!
//! A packet socket can defer a frame's checksum and choose the offset at which it is written
//! (`PACKET_VNET_HDR` in packet(7), or `AF_XDP`). The write happens when the frame leaves the host,
//! after all firewall rules. The sender can thus overwrite any two bytes that the rules have
//! checked, such as a port or part of an address.
//!
//! Classic BPF cannot detect these frames. For the eBPF encoding, see the kernel's
//! Documentation/bpf/standardization/instruction-set.rst.

use super::{DROP, ETHER_TYPE, IPV6, IPV6_NEXT_HEADER, NEXT};

const MOVE: u8 = 0xbf;
const MOVE_IMM: u8 = 0xb7;
const LOAD_POINTER: u8 = 0x79;
const LOAD_WORD: u8 = 0x61;
/// Opcodes that load into register 0 from the frame in register 6.
const LOAD_HALF_OF_FRAME: u8 = 0x28;
const LOAD_BYTE_OF_FRAME: u8 = 0x30;
const JUMP: u8 = 0x05;
const JUMP_LE: u8 = 0xb5;
const JUMP_EQ: u8 = 0x15;
const JUMP_NE: u8 = 0x55;
const JUMP_EQ_REG: u8 = 0x1d;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;

/// Field offsets in `struct __sk_buff` and `struct bpf_sock` (linux/bpf.h).
const LENGTH: u16 = 0;
const SOCKET: u16 = 168;
const SEGMENT_SIZE: u16 = 176;
const FAMILY: u16 = 4;
const TCP: i32 = 6;
/// Length in bytes of a frame with an IPv6 header, the longest TCP header and no payload.
const MAX_EMPTY_SEGMENT_LEN: i32 = 14 + 40 + 60;
const AF_INET: i32 = 2;
const AF_INET6: i32 = 10;
/// The `bpf_l4_csum_replace` helper, which modifies the given offset unless the frame's checksum is
/// offloaded.
const REPLACE_CHECKSUM: i32 = 11;
/// Offset of the source MAC address, which is unused and serves as scratch space.
const SCRATCH: i32 = 6;

/// Jump targets, as instruction indices.
const TO_NO_SOCKET: u16 = 9;
const TO_CHECKSUM: u16 = 15;
const TO_NEXT: u16 = 25;
const TO_DROP: u16 = 27;

/// Builds a program that drops frames with pending checksum or segmentation offload, unless the
/// kernel's IP stack generated them.
///
/// Segments of an oversized frame have no socket. If the sender declared an IPv6 frame as IPv4,
/// their checksum offset points at a port. Offloaded IPv6 frames without a socket therefore pass
/// only if they are small enough to be the TCP resets and ACKs that the kernel sends this way.
pub(super) fn program() -> Vec<u64> {
    // Opcode, destination register, source register, offset or jump target, immediate.
    let steps: [(u8, u8, u8, u16, i32); 29] = [
        (MOVE, 6, 1, 0, 0),
        (LOAD_POINTER, 1, 6, SOCKET, 0),
        (JUMP_EQ, 1, 0, TO_NO_SOCKET, 0),
        (LOAD_WORD, 1, 1, FAMILY, 0),
        (JUMP_EQ, 1, 0, TO_NEXT, AF_INET),
        (JUMP_EQ, 1, 0, TO_NEXT, AF_INET6),
        (LOAD_WORD, 1, 6, SEGMENT_SIZE, 0),
        (JUMP_NE, 1, 0, TO_DROP, 0),
        (JUMP, 0, 0, TO_CHECKSUM, 0),
        // No socket.
        (LOAD_HALF_OF_FRAME, 0, 0, 0, ETHER_TYPE.cast_signed()),
        (JUMP_NE, 0, 0, TO_NEXT, IPV6.cast_signed()),
        (LOAD_BYTE_OF_FRAME, 0, 0, 0, IPV6_NEXT_HEADER.cast_signed()),
        (JUMP_NE, 0, 0, TO_CHECKSUM, TCP),
        (LOAD_WORD, 1, 6, LENGTH, 0),
        (JUMP_LE, 1, 0, TO_NEXT, MAX_EMPTY_SEGMENT_LEN),
        // Probe for checksum offload.
        (LOAD_HALF_OF_FRAME, 0, 0, 0, SCRATCH),
        (MOVE, 7, 0, 0, 0),
        // Update the scratch bytes as a checksum in which a 0 changed to a 1.
        (MOVE, 1, 6, 0, 0),
        (MOVE_IMM, 2, 0, 0, SCRATCH),
        (MOVE_IMM, 3, 0, 0, 0),
        (MOVE_IMM, 4, 0, 0, 1),
        (MOVE_IMM, 5, 0, 0, 2),
        (CALL, 0, 0, 0, REPLACE_CHECKSUM),
        (LOAD_HALF_OF_FRAME, 0, 0, 0, SCRATCH),
        (JUMP_EQ_REG, 0, 7, TO_DROP, 0),
        (MOVE_IMM, 0, 0, 0, NEXT),
        (EXIT, 0, 0, 0, 0),
        (MOVE_IMM, 0, 0, 0, DROP.cast_signed()),
        (EXIT, 0, 0, 0, 0),
    ];
    let encode = |((operation, to, from, offset, number), next): ((u8, u8, u8, u16, i32), u16)| {
        let is_jump = [JUMP, JUMP_EQ, JUMP_NE, JUMP_LE, JUMP_EQ_REG].contains(&operation);
        let offset = if is_jump { offset - next } else { offset };
        u64::from(operation)
            | u64::from(from << 4 | to) << 8
            | u64::from(offset) << 16
            | u64::from(number.cast_unsigned()) << 32
    };
    steps.into_iter().zip(1..).map(encode).collect()
}
