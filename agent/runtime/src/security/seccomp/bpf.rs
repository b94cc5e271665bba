//! Classic BPF instructions used in seccomp filters (linux/bpf_common.h). Using only these lets the
//! kernel skip the filter for system calls that are always allowed (`seccomp_is_const_allow`).

use crate::sys::SockFilter;

pub(super) const LOAD: u16 = 0x20; // BPF_LD | BPF_W | BPF_ABS
pub(super) const AND: u16 = 0x54; // BPF_ALU | BPF_AND | BPF_K
pub(super) const JUMP_EQ: u16 = 0x15;
pub(super) const JUMP_GT: u16 = 0x25;
pub(super) const JUMP_GE: u16 = 0x35;
pub(super) const JUMP: u16 = 0x05;
pub(super) const RETURN: u16 = 0x06;

pub(super) fn op(code: u16, k: u32) -> SockFilter {
    SockFilter { code, jt: 0, jf: 0, k }
}

pub(super) fn jump(code: u16, k: u32, jt: u8, jf: u8) -> SockFilter {
    SockFilter { code, jt, jf, k }
}
