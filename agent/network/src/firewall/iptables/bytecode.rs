//! Classic BPF programs for the iptables `bpf` match, for conditions that have no native match.

use crate::kernel::bpf::{
    self, JUMP_EQ, JUMP_EQ_X, LOAD_BYTE, LOAD_HEADER_LENGTH, LOAD_WORD, LOAD_WORD_INDIRECT,
    MOVE_TO_X,
};
use crate::model::firewall::Family;

const ICMP_HEADER: u32 = 8;
const IPV6_HEADER: u32 = 40;
const ICMPV6: u32 = 58;

/// Returns bytecode that matches an ICMP error whose source is the destination of the quoted packet
/// (RFC 792; RFC 4443, section 3).
pub(super) fn is_own_error(family: Family) -> String {
    let is_sender = |at| [(MOVE_TO_X, 0), (LOAD_WORD, at), (JUMP_EQ_X, 0)];
    let mut program: Vec<bpf::Step> = Vec::new();

    match family {
        Family::V4 => {
            let (source, destination) = (12, 16);
            program.push((LOAD_HEADER_LENGTH, 0));
            program.push((LOAD_WORD_INDIRECT, ICMP_HEADER + destination));
            program.extend(is_sender(source));
        }
        Family::V6 => {
            let (next_header, source, destination) = (6, 8, 24);
            program.extend([(LOAD_BYTE, next_header), (JUMP_EQ, ICMPV6)]);
            for word in [0, 4, 8, 12] {
                program.push((LOAD_WORD, IPV6_HEADER + ICMP_HEADER + destination + word));
                program.extend(is_sender(source + word));
            }
        }
    }
    format_bytecode(&bpf::first_match(&[(program, 1)], 0))
}

/// Returns bytecode that matches IPv4 packets with header options.
pub(super) fn has_options() -> String {
    format_bytecode(&bpf::first_match(&[(vec![(LOAD_BYTE, 0), (JUMP_EQ, bpf::PLAIN_IPV4)], 0)], 1))
}

fn format_bytecode(program: &[bpf::Instruction]) -> String {
    let text = program.iter().map(|instruction| {
        format!("{} 0 {} {}", instruction.operation, instruction.if_false, instruction.argument)
    });
    format!("{},{}", program.len(), text.collect::<Vec<_>>().join(","))
}
