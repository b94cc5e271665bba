//! Programs in classic BPF (the kernel's Documentation/networking/filter.rst) that compare parts of a packet.

/// The first byte of a packet without options: the version, and a header of five words (RFC 791).
pub(crate) const PLAIN_IPV4: u32 = 0x45;

pub(crate) const LOAD_WORD: u16 = 0x20;
pub(crate) const LOAD_HALF: u16 = 0x28;
pub(crate) const LOAD_BYTE: u16 = 0x30;
/// From where X says.
pub(crate) const LOAD_WORD_BEHIND: u16 = 0x40;
pub(crate) const LOAD_HALF_BEHIND: u16 = 0x48;
/// Into X: the length of the IPv4 header.
pub(crate) const LOAD_HEADER_LENGTH: u16 = 0xb1;
pub(crate) const AND: u16 = 0x54;
pub(crate) const MOVE_TO_X: u16 = 0x07;
pub(crate) const IS_X: u16 = 0x1d;
pub(crate) const IS: u16 = 0x15;
const RETURN: u16 = 0x06;

/// An operation and its argument.
pub(crate) type Step = (u16, u32);

/// `struct sock_filter` of linux/filter.h. No program here jumps where a comparison holds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Instruction {
    pub(crate) operation: u16,
    /// How many are left out where a comparison fails.
    pub(crate) if_false: u8,
    pub(crate) argument: u32,
}

impl Instruction {
    /// As the kernel reads it.
    pub(crate) fn bytes(self) -> impl Iterator<Item = u8> {
        let head = self.operation.to_ne_bytes().into_iter().chain([0, self.if_false]);
        head.chain(self.argument.to_ne_bytes())
    }
}

/// Returns the result of the first case whose comparisons all hold, else `other`; and 0 of a packet that ends before
/// what is loaded.
pub(crate) fn first_of(cases: &[(Vec<Step>, u32)], other: u32) -> Vec<Instruction> {
    let result = |argument| Instruction { operation: RETURN, if_false: 0, argument };
    let mut program = Vec::new();
    for (steps, own) in cases {
        for (at, &(operation, argument)) in steps.iter().enumerate() {
            let rest = u8::try_from(steps.len() - at).expect("a case has a dozen steps");
            let if_false = if [IS, IS_X].contains(&operation) { rest } else { 0 };
            program.push(Instruction { operation, if_false, argument });
        }
        program.push(result(*own));
    }
    program.push(result(other));
    program
}
