//! Refuses to change network interfaces by ioctl(2), before the default profile is asked.
//!
//! A socket that a server accepts is of its client's network namespace. Where a user namespace owns that, so does everybody
//! outside who has the number of its maker (user_namespaces(7)), and a container's root can take any number. For its own
//! interfaces the kernel gives a container without `NET_ADMIN` the same answer.

use super::abi::Abi;
use super::bpf::{JUMP_EQ, LOAD, RETURN, jump, op};
use super::compile::{OFFSET_ARCH, OFFSET_NR, errno};
use crate::sys::Filter;

/// The lower half of the second argument, which is all that the kernel reads.
const OFFSET_REQUEST: u32 = 24;

/// Of linux/sockios.h.
const REQUESTS: [u32; 20] = [
    0x8914, // SIOCSIFFLAGS
    0x8922, // SIOCSIFMTU
    0x8923, // SIOCSIFNAME
    0x8924, // SIOCSIFHWADDR
    0x8931, // SIOCADDMULTI
    0x8932, // SIOCDELMULTI
    0x8937, // SIOCSIFHWBROADCAST
    0x8940, // SIOCGIFBR, which makes bridges too
    0x8941, // SIOCSIFBR
    0x8943, // SIOCSIFTXQLEN
    0x894c, // SIOCGSKNS
    0x8982, // SIOCGIFVLAN, which makes VLANs too
    0x8983, // SIOCSIFVLAN
    0x8990, // SIOCBONDENSLAVE
    0x8991, // SIOCBONDRELEASE
    0x89a0, // SIOCBRADDBR
    0x89a1, // SIOCBRDELBR
    0x89a2, // SIOCBRADDIF
    0x89a3, // SIOCBRDELIF
    0x89b0, // SIOCSHWTSTAMP
];

/// Instructions that refuse, or go on with what follows them.
pub(super) fn guard(abis: &[Abi]) -> Vec<Filter> {
    let count = REQUESTS.len() as u8;
    let mut code = Vec::new();
    for abi in abis {
        let Some(ioctl) = abi.number("ioctl") else { continue };
        code.extend([op(LOAD, OFFSET_ARCH), jump(JUMP_EQ, abi.audit(), 0, count + 4)]);
        code.extend([op(LOAD, OFFSET_NR), jump(JUMP_EQ, ioctl, 0, count + 2)]);
        code.push(op(LOAD, OFFSET_REQUEST));
        for (request, after) in REQUESTS.into_iter().zip((0..count).rev()) {
            code.push(jump(JUMP_EQ, request, after, u8::from(after == 0)));
        }
        code.push(op(RETURN, errno(libc::EPERM as u16)));
    }
    code
}
