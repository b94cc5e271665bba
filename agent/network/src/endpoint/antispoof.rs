//! Source address anti-spoofing for containers.
//!
//! A tc-bpf(8) filter on the host end of each veth pair drops packets that do not come from the
//! container's own addresses. Firewall rules run too late for this: by then the kernel has
//! reassembled spoofed fragments with those of the address's real owner, and has sent that owner
//! ICMP errors about invalid IPv6 options.
//!
//! The filters also stop a container from acting as a rogue DHCP server for a host that runs a DHCP
//! client on all interfaces. DHCP clients use packet sockets, which bypass the firewall, so both
//! the host's broadcasts and the container's replies are dropped here.

mod offload;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;

use rtnetlink::{Error, Handle};

use crate::endpoint::frame::{
    ARP, ARP_SENDER, ETHER_TYPE, ICMP, ICMPV6, IPV4, IPV4_DESTINATION, IPV4_FRAGMENT,
    IPV4_PROTOCOL, IPV4_SOURCE, IPV6, IPV6_NEXT_HEADER, IPV6_PAYLOAD, IPV6_SOURCE,
    NEIGHBOR_ADVERTISEMENT, NEIGHBOR_SOLICITATION, PAYLOAD, UDP,
};
use crate::error::NetworkError;
use crate::kernel::bpf::{
    self, AND, Instruction, JUMP_EQ, LOAD_BYTE, LOAD_HALF, LOAD_HALF_INDIRECT, LOAD_HEADER_LENGTH,
    LOAD_WORD, PACKET_MARK, PLAIN_IPV4,
};
use crate::kernel::tc::{DROP, Filter, NEXT};

const DHCP_CLIENT: u32 = 68;
const FRAGMENT_OFFSET_MASK: u32 = 0x1fff;
/// ICMP type and code of "fragmentation needed" (RFC 1191).
const FRAGMENTATION_NEEDED: u32 = 0x0304;

/// Callback that loads a `BPF_PROG_TYPE_SCHED_CLS` eBPF program (bpf(2)). The caller supplies it
/// because loading requires unsafe code.
pub type LoadClassifier = fn(&[u64]) -> io::Result<OwnedFd>;

/// Installer of the anti-spoofing filters.
pub(crate) struct Antispoof {
    /// The checksum offload filter shared by all interfaces.
    offload: OwnedFd,
}

impl Antispoof {
    pub(crate) fn new(load: LoadClassifier) -> Result<Self, NetworkError> {
        Ok(Self { offload: load(&offload::program()).map_err(NetworkError::Ebpf)? })
    }

    /// Installs filters that drop all traffic arriving on `device` unless it comes from the given
    /// addresses.
    pub(crate) async fn allow_only(
        &self,
        netlink: &Handle,
        device: u32,
        address: Ipv4Addr,
        ipv6: &[Ipv6Addr],
    ) -> Result<(), Error> {
        Filter::ingress(device, 1).set_ebpf(netlink, &self.offload).await?;
        Filter::ingress(device, 2).set_classic(netlink, &program(address, ipv6)).await?;
        // The switch marks the broadcasts of other containers.
        let host_broadcast = vec![
            (LOAD_HALF, ETHER_TYPE),
            (JUMP_EQ, IPV4),
            (LOAD_WORD, IPV4_DESTINATION),
            (JUMP_EQ, Ipv4Addr::BROADCAST.to_bits()),
            (LOAD_WORD, PACKET_MARK),
            (JUMP_EQ, 0),
        ];
        let program = bpf::first_match(&[(host_broadcast, DROP)], NEXT);
        Filter::egress(device, 1).set_classic(netlink, &program).await
    }
}

/// Builds the source address filter. A frame that is truncated before its source address passes to
/// the host, where no protocol accepts it.
fn program(address: Ipv4Addr, ipv6: &[Ipv6Addr]) -> Vec<Instruction> {
    let of_type =
        |kind, steps: &[bpf::Step]| [&[(LOAD_HALF, ETHER_TYPE), (JUMP_EQ, kind)], steps].concat();
    // Reject IP options, which could shift a port to an offset that checksum offload can overwrite.
    // Check this before loading a port, because an out-of-bounds load passes the packet.
    let plain = [(LOAD_BYTE, PAYLOAD), (JUMP_EQ, PLAIN_IPV4)];
    let own = [of_type(IPV4, &[(LOAD_WORD, IPV4_SOURCE), (JUMP_EQ, address.into())]), plain.into()]
        .concat();

    // Match an IP protocol and two bytes of its header.
    let match_header = |protocol, at, value| {
        let first_fragment = [
            (LOAD_BYTE, IPV4_PROTOCOL),
            (JUMP_EQ, protocol),
            (LOAD_HALF, IPV4_FRAGMENT),
            (AND, FRAGMENT_OFFSET_MASK),
            (JUMP_EQ, 0),
        ];
        let header =
            [(LOAD_HEADER_LENGTH, PAYLOAD), (LOAD_HALF_INDIRECT, PAYLOAD + at), (JUMP_EQ, value)];
        [&own[..], &first_fragment, &header].concat()
    };

    let mut cases = vec![
        // Containers are not routers. The recipient would attribute the ICMP error to the node and
        // lower its path MTU for all traffic to the node.
        (match_header(ICMP, 0, FRAGMENTATION_NEEDED), DROP),
        (match_header(UDP, 2, DHCP_CLIENT), DROP),
        (own.clone(), NEXT),
        (of_type(ARP, &[(LOAD_WORD, ARP_SENDER), (JUMP_EQ, address.into())]), NEXT),
    ];

    for ipv6 in ipv6 {
        let octets = ipv6.octets();
        let parts = octets.as_chunks().0.iter().zip((IPV6_SOURCE..).step_by(4));
        let own =
            parts.flat_map(|(word, at)| [(LOAD_WORD, at), (JUMP_EQ, u32::from_be_bytes(*word))]);
        cases.push((of_type(IPV6, &own.collect::<Vec<_>>()), NEXT));
    }

    for kind in
        [NEIGHBOR_SOLICITATION, NEIGHBOR_ADVERTISEMENT].into_iter().filter(|_| !ipv6.is_empty())
    {
        // Neighbor discovery may use any link-local source address, fe80::/10 (RFC 4861).
        let link_local = [(LOAD_HALF, IPV6_SOURCE), (AND, 0xffc0), (JUMP_EQ, 0xfe80)];
        let control = [
            (LOAD_BYTE, IPV6_NEXT_HEADER),
            (JUMP_EQ, ICMPV6),
            (LOAD_BYTE, IPV6_PAYLOAD),
            (JUMP_EQ, kind),
        ];
        cases.push((of_type(IPV6, &[&link_local[..], &control].concat()), NEXT));
    }

    bpf::first_match(&cases, DROP)
}
