//! What iptables has no match for, as classic BPF for its `bpf` match (the kernel's Documentation/networking/filter.rst).

use crate::view::Family;

const LOAD_WORD: u16 = 0x20;
const LOAD_BYTE: u16 = 0x30;
/// From where X says.
const LOAD_WORD_BEHIND: u16 = 0x40;
/// Into X: the length of the IPv4 header.
const LOAD_HEADER_LENGTH: u16 = 0xb1;
const MOVE_TO_X: u16 = 0x07;
const IS_X: u16 = 0x1d;
const IS: u16 = 0x15;
const RETURN: u16 = 0x06;

const ICMP_HEADER: u32 = 8;
const IPV6_HEADER: u32 = 40;
const ICMPV6: u32 = 58;

/// Matches an ICMP error whose sender is whom the packet in it was for (RFC 792; RFC 4443, section 3).
pub(super) fn is_own_error(family: Family) -> String {
    let is_sender = |at| [(MOVE_TO_X, 0), (LOAD_WORD, at), (IS_X, 0)];
    let mut program: Vec<(u16, u32)> = Vec::new();
    match family {
        Family::V4 => {
            let (source, destination) = (12, 16);
            program.push((LOAD_HEADER_LENGTH, 0));
            program.push((LOAD_WORD_BEHIND, ICMP_HEADER + destination));
            program.extend(is_sender(source));
        }
        Family::V6 => {
            let (next_header, source, destination) = (6, 8, 24);
            program.extend([(LOAD_BYTE, next_header), (IS, ICMPV6)]);
            for word in [0, 4, 8, 12] {
                program.push((LOAD_WORD, IPV6_HEADER + ICMP_HEADER + destination + word));
                program.extend(is_sender(source + word));
            }
        }
    }
    program.extend([(RETURN, 1), (RETURN, 0)]);
    let last = program.len() - 1;
    let text = program.iter().enumerate().map(|(at, &(operation, argument))| {
        // Each comparison that fails leads to the last.
        let if_false = if [IS, IS_X].contains(&operation) { last - at - 1 } else { 0 };
        format!("{operation} 0 {if_false} {argument}")
    });
    format!("{},{}", program.len(), text.collect::<Vec<_>>().join(","))
}
