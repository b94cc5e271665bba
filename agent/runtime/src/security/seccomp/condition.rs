//! Compiles a system call argument comparison to classic BPF. BPF registers are 32 bits wide, so
//! 64-bit arguments are compared high half first. The high half is ignored if the kernel ignores
//! it.

use super::bpf::{AND, JUMP_EQ, JUMP_GE, JUMP_GT, LOAD, jump, op};
use super::profile::{Argument, Operator};
use crate::sys::SockFilter;

/// Placeholder jump target that is later patched to the end of the rule.
pub(super) const FAIL: u8 = u8::MAX;
/// Offset of `args` in `struct seccomp_data`. Each argument takes 8 bytes, low half first.
const ARGUMENTS: u32 = 16;

pub(super) enum Condition {
    Always,
    Never,
    /// Instructions that fall through on a match and otherwise jump to [`FAIL`].
    Check(Vec<SockFilter>),
}

impl Condition {
    pub(super) fn new(argument: &Argument, narrow: bool) -> Self {
        let low = ARGUMENTS + argument.index * 8;
        if narrow { compare_32(argument, low) } else { Self::Check(compare_64(argument, low)) }
    }
}

fn compare_32(argument: &Argument, offset: u32) -> Condition {
    // The operand is either unsigned or a sign-extended negative number.
    let value = match argument.op {
        Operator::MaskedEqual => argument.value_two,
        _ => argument.value,
    };

    let (high, low) = split(value);
    let is_sign_extended = high == u32::MAX && low >> 31 == 1;
    if high != 0 && !is_sign_extended {
        // The operand is greater than any 32-bit argument.
        return match argument.op {
            Operator::NotEqual | Operator::Less | Operator::LessOrEqual => Condition::Always,
            _ => Condition::Never,
        };
    }

    let comparison = match argument.op {
        Operator::Equal | Operator::MaskedEqual => jump(JUMP_EQ, low, 0, FAIL),
        Operator::NotEqual => jump(JUMP_EQ, low, FAIL, 0),
        Operator::Greater => jump(JUMP_GT, low, 0, FAIL),
        Operator::GreaterOrEqual => jump(JUMP_GE, low, 0, FAIL),
        Operator::Less => jump(JUMP_GE, low, FAIL, 0),
        Operator::LessOrEqual => jump(JUMP_GT, low, FAIL, 0),
    };

    Condition::Check(match argument.op {
        Operator::MaskedEqual => {
            vec![op(LOAD, offset), op(AND, split(argument.value).1), comparison]
        }
        _ => vec![op(LOAD, offset), comparison],
    })
}

/// Compares both halves. A jump target other than [`FAIL`] is the number of instructions to skip.
fn compare_64(argument: &Argument, low: u32) -> Vec<SockFilter> {
    let high = low + 4;
    let (value_high, value_low) = split(argument.value);
    let order = |code: u16, low_true: u8, low_false: u8, above: bool| {
        // The high halves determine the ordering unless they are equal.
        let (greater, less) = if above { (3, FAIL) } else { (FAIL, 2) };
        vec![
            op(LOAD, high),
            jump(JUMP_GT, value_high, greater, 0),
            jump(JUMP_EQ, value_high, 0, less),
            op(LOAD, low),
            jump(code, value_low, low_true, low_false),
        ]
    };

    match argument.op {
        Operator::Equal => vec![
            op(LOAD, high),
            jump(JUMP_EQ, value_high, 0, FAIL),
            op(LOAD, low),
            jump(JUMP_EQ, value_low, 0, FAIL),
        ],
        Operator::NotEqual => vec![
            op(LOAD, high),
            jump(JUMP_EQ, value_high, 0, 2),
            op(LOAD, low),
            jump(JUMP_EQ, value_low, FAIL, 0),
        ],
        Operator::MaskedEqual => {
            let (want_high, want_low) = split(argument.value_two);
            vec![
                op(LOAD, high),
                op(AND, value_high),
                jump(JUMP_EQ, want_high, 0, FAIL),
                op(LOAD, low),
                op(AND, value_low),
                jump(JUMP_EQ, want_low, 0, FAIL),
            ]
        }
        Operator::Greater => order(JUMP_GT, 0, FAIL, true),
        Operator::GreaterOrEqual => order(JUMP_GE, 0, FAIL, true),
        Operator::Less => order(JUMP_GE, FAIL, 0, false),
        Operator::LessOrEqual => order(JUMP_GT, FAIL, 0, false),
    }
}

/// Returns the high and the low half.
fn split(value: u64) -> (u32, u32) {
    ((value >> 32) as u32, value as u32)
}
