//! Builder for classic BPF programs that match packet fields (see the kernel's
//! Documentation/networking/filter.rst).

/// First byte of an IPv4 header without options: version 4, header length five words (RFC 791).
pub(crate) const PLAIN_IPV4: u32 = 0x45;

/// Offset from which [`LOAD_WORD`] reads the packet mark: `SKF_AD_OFF + SKF_AD_MARK`.
pub(crate) const PACKET_MARK: u32 = 0xffff_f000 + 20;

pub(crate) const LOAD_WORD: u16 = 0x20;
pub(crate) const LOAD_HALF: u16 = 0x28;
pub(crate) const LOAD_BYTE: u16 = 0x30;
/// Opcodes that load from an offset relative to register X.
pub(crate) const LOAD_WORD_INDIRECT: u16 = 0x40;
pub(crate) const LOAD_HALF_INDIRECT: u16 = 0x48;
/// Opcode that loads the IPv4 header length into register X.
pub(crate) const LOAD_HEADER_LENGTH: u16 = 0xb1;
pub(crate) const AND: u16 = 0x54;
pub(crate) const MOVE_TO_X: u16 = 0x07;
pub(crate) const JUMP_EQ_X: u16 = 0x1d;
pub(crate) const JUMP_EQ: u16 = 0x15;
const RETURN: u16 = 0x06;

/// A BPF opcode and its operand.
pub(crate) type Step = (u16, u32);

/// `struct sock_filter` from linux/filter.h. The jump-if-true offset is omitted because it is
/// always 0.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Instruction {
    pub(crate) operation: u16,
    /// Number of instructions to skip if the comparison fails.
    pub(crate) if_false: u8,
    pub(crate) argument: u32,
}

impl Instruction {
    /// Encodes the instruction in the kernel's binary layout.
    pub(crate) fn bytes(self) -> impl Iterator<Item = u8> {
        let head = self.operation.to_ne_bytes().into_iter().chain([0, self.if_false]);
        head.chain(self.argument.to_ne_bytes())
    }
}

/// Builds a program that returns the verdict of the first case whose comparisons all match, or
/// `fallback` if no case matches. The program returns 0 if a load is beyond the end of the packet.
pub(crate) fn first_match(cases: &[(Vec<Step>, u32)], fallback: u32) -> Vec<Instruction> {
    let result = |argument| Instruction { operation: RETURN, if_false: 0, argument };
    let mut program = Vec::new();
    for (steps, verdict) in cases {
        for (at, &(operation, argument)) in steps.iter().enumerate() {
            let rest = u8::try_from(steps.len() - at).expect("a case has fewer than 256 steps");
            let if_false = if [JUMP_EQ, JUMP_EQ_X].contains(&operation) { rest } else { 0 };
            program.push(Instruction { operation, if_false, argument });
        }
        program.push(result(*verdict));
    }
    program.push(result(fallback));
    program
}
