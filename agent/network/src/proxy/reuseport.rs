//! Selects a socket in a `SO_REUSEPORT` group by source address, using a classic BPF program
//! (`SO_ATTACH_REUSEPORT_CBPF` in socket(7)).

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;

use nix::libc::{self, sock_filter, sock_fprog};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SetStruct;

/// Offsets of the last four source address bytes in the IP header (RFC 791, section 3.1; RFC 8200,
/// section 3).
const SOURCE_OFFSET_V4: i32 = 12;
const SOURCE_OFFSET_V6: i32 = 20;

#[derive(Clone, Copy)]
struct Steering;

nix::setsockopt_impl!(
    Steering,
    libc::SOL_SOCKET,
    libc::SO_ATTACH_REUSEPORT_CBPF,
    sock_fprog,
    SetStruct<'_, sock_fprog>
);

/// Attaches the steering program to a bound socket's group. Packets go to the sockets with indices
/// `1..=count`.
pub(super) fn steer_by_source(socket: impl AsFd, address: SocketAddr, count: u8) -> io::Result<()> {
    let step = |code: u32, k: u32| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let sender =
        libc::SKF_NET_OFF + if address.is_ipv4() { SOURCE_OFFSET_V4 } else { SOURCE_OFFSET_V6 };
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, sender as u32),
        step(libc::BPF_ALU | libc::BPF_MOD | libc::BPF_K, count.into()),
        step(libc::BPF_ALU | libc::BPF_ADD | libc::BPF_K, 1),
        step(libc::BPF_RET | libc::BPF_A, 0),
    ];
    let program = sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    Ok(setsockopt(&socket, Steering, &program)?)
}
