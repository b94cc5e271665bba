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
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Once;

use futures_util::StreamExt;
use nix::errno::Errno;
use rtnetlink::packet_core::{
    DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};
use rtnetlink::{Error, Handle};

use crate::error::NetworkError;
use crate::kernel::bpf::{
    self, AND, Instruction, JUMP_EQ, LOAD_BYTE, LOAD_HALF, LOAD_HALF_INDIRECT, LOAD_HEADER_LENGTH,
    LOAD_WORD, PLAIN_IPV4,
};
use crate::kernel::link;

/// `TC_ACT_OK` and `TC_ACT_SHOT` from linux/pkt_cls.h. An out-of-bounds load also returns 0, so a
/// frame truncated before its source address passes, but no protocol accepts such a frame.
const PASS: u32 = 0;
const DROP: u32 = 2;
/// `TC_ACT_UNSPEC`: continue with the next filter.
const NEXT: i32 = -1;
/// `TCA_BPF_OPS_LEN` and `TCA_BPF_OPS`.
const PROGRAM_LENGTH: u16 = 4;
const PROGRAM: u16 = 5;
/// `ETH_P_ALL`.
const ALL_PROTOCOLS: u16 = 3;

/// Byte offsets in an Ethernet frame (RFC 894) and the field values to match.
const ETHER_TYPE: u32 = 12;
const IPV4: u32 = 0x0800;
const ARP: u32 = 0x0806;
const IPV6: u32 = 0x86dd;
const PAYLOAD: u32 = 14;
const IPV4_FRAGMENT: u32 = 14 + 6;
const IPV4_PROTOCOL: u32 = 14 + 9;
const IPV4_SOURCE: u32 = 14 + 12;
const IPV4_DESTINATION: u32 = 14 + 16;
const ARP_SENDER: u32 = 14 + 14;
const IPV6_NEXT_HEADER: u32 = 14 + 6;
const IPV6_SOURCE: u32 = 14 + 8;
const ICMP: u32 = 1;
const UDP: u32 = 17;
const DHCP_CLIENT: u32 = 68;
const ICMPV6: u32 = 58;
/// ICMP type and code of "fragmentation needed" (RFC 1191).
const FRAGMENTATION_NEEDED: u32 = 0x0304;

/// Callback that loads a `BPF_PROG_TYPE_SCHED_CLS` eBPF program (bpf(2)). The caller supplies it
/// because loading requires unsafe code.
pub type LoadClassifier = fn(&[u64]) -> io::Result<OwnedFd>;

/// Installer of the anti-spoofing filters.
pub(crate) struct Antispoof {
    /// The checksum offload filter shared by all interfaces, or `None` if the kernel rejected it.
    offload: Option<OwnedFd>,
}

impl Antispoof {
    pub(crate) fn new(load: LoadClassifier) -> Self {
        let warn = |error: &io::Error| {
            tracing::warn!(%error, "cannot load the eBPF filter: containers with NET_RAW can reach ports that are \
                 not published");
        };
        Self { offload: load(&offload::program()).inspect_err(warn).ok() }
    }

    /// Installs filters that drop all traffic arriving on `device` unless it comes from the given
    /// addresses.
    ///
    /// # Errors
    ///
    /// Returns an error if the kernel rejects a filter. Missing tc-bpf support only logs a warning,
    /// because the firewall still checks source addresses.
    pub(crate) async fn allow_only(
        &self,
        netlink: &Handle,
        device: u32,
        address: Ipv4Addr,
        ipv6: Option<Ipv6Addr>,
    ) -> Result<(), NetworkError> {
        static WARNED: Once = Once::new();
        match self.add_filters(netlink, device.cast_signed(), &program(address, ipv6)).await {
            Err(error) if link::errno(&error) == Some(Errno::ENOENT as i32) => {
                let parts = "the kernel lacks sch_ingress or cls_bpf: containers with NET_RAW can reach other networks";
                WARNED.call_once(|| tracing::warn!("{parts}"));
                Ok(())
            }
            added => added.map_err(NetworkError::netlink(format!(
                "install the anti-spoofing filter for {address}"
            ))),
        }
    }

    async fn add_filters(
        &self,
        netlink: &Handle,
        device: i32,
        program: &[Instruction],
    ) -> Result<(), Error> {
        let mut hooks = TcMessage::with_index(device);
        (hooks.header.parent, hooks.header.handle) =
            (TcHandle::CLSACT, TcHandle { major: 0xffff, minor: 0 });
        hooks.attributes = vec![TcAttribute::Kind("clsact".to_owned())];
        create(netlink, RouteNetlinkMessage::NewQueueDiscipline(hooks)).await?;
        let (from, to) = ((device, TcHandle::MIN_INGRESS), (device, TcHandle::MIN_EGRESS));
        if let Some(offload) = &self.offload {
            let loaded = TcFilterBpfOption::ProgFd(offload.as_raw_fd().cast_unsigned());
            add_filter(netlink, from, 1, vec![loaded]).await?;
        }
        add_filter(netlink, from, 2, classic(program)).await?;
        let broadcast = [
            (LOAD_HALF, ETHER_TYPE),
            (JUMP_EQ, IPV4),
            (LOAD_WORD, IPV4_DESTINATION),
            (JUMP_EQ, !0),
        ];
        add_filter(netlink, to, 1, classic(&bpf::first_match(&[(broadcast.into(), DROP)], PASS)))
            .await
    }
}

fn classic(program: &[Instruction]) -> Vec<TcFilterBpfOption> {
    let length = (program.len() as u16).to_ne_bytes().to_vec();
    let bytes = program.iter().flat_map(|one| one.bytes()).collect();
    let options = [(PROGRAM_LENGTH, length), (PROGRAM, bytes)];
    options.map(|(kind, value)| TcFilterBpfOption::Other(DefaultNla::new(kind, value))).into()
}

fn program(address: Ipv4Addr, ipv6: Option<Ipv6Addr>) -> Vec<Instruction> {
    let of_type =
        |kind, steps: &[bpf::Step]| [&[(LOAD_HALF, ETHER_TYPE), (JUMP_EQ, kind)], steps].concat();
    // Reject IP options, which could shift a port to an offset that checksum offload can overwrite.
    // Check this before loading a port, because an out-of-bounds load passes the packet.
    let plain = [(LOAD_BYTE, PAYLOAD), (JUMP_EQ, PLAIN_IPV4)];
    let own = [of_type(IPV4, &[(LOAD_WORD, IPV4_SOURCE), (JUMP_EQ, address.into())]), plain.into()]
        .concat();
    // Match an IP protocol and two bytes of its header.
    let match_header = |protocol, at, value| {
        let first = [
            (LOAD_BYTE, IPV4_PROTOCOL),
            (JUMP_EQ, protocol),
            (LOAD_HALF, IPV4_FRAGMENT),
            (AND, 0x1fff),
            (JUMP_EQ, 0),
        ];
        let header =
            [(LOAD_HEADER_LENGTH, PAYLOAD), (LOAD_HALF_INDIRECT, PAYLOAD + at), (JUMP_EQ, value)];
        [&own[..], &first, &header].concat()
    };
    let mut cases = vec![
        // Containers are not routers. The recipient would attribute the ICMP error to the node and
        // lower its path MTU for all traffic to the node.
        (match_header(ICMP, 0, FRAGMENTATION_NEEDED), DROP),
        (match_header(UDP, 2, DHCP_CLIENT), DROP),
        (own.clone(), PASS),
        (of_type(ARP, &[(LOAD_WORD, ARP_SENDER), (JUMP_EQ, address.into())]), PASS),
    ];
    if let Some(ipv6) = ipv6 {
        let octets = ipv6.octets();
        let parts = octets.as_chunks().0.iter().zip((IPV6_SOURCE..).step_by(4));
        let own =
            parts.flat_map(|(word, at)| [(LOAD_WORD, at), (JUMP_EQ, u32::from_be_bytes(*word))]);
        cases.push((of_type(IPV6, &own.collect::<Vec<_>>()), PASS));
        // Neighbor discovery also uses link-local source addresses, fe80::/10 (RFC 4861).
        let link_local = [(LOAD_HALF, IPV6_SOURCE), (AND, 0xffc0), (JUMP_EQ, 0xfe80)];
        let control = [(LOAD_BYTE, IPV6_NEXT_HEADER), (JUMP_EQ, ICMPV6)];
        cases.push((of_type(IPV6, &[&link_local[..], &control].concat()), PASS));
    }
    bpf::first_match(&cases, DROP)
}

/// Attaches a tc-bpf filter to an interface. Filters run in ascending order of `priority`.
async fn add_filter(
    netlink: &Handle,
    (device, direction): (i32, u16),
    priority: u16,
    mut options: Vec<TcFilterBpfOption>,
) -> Result<(), Error> {
    options.push(TcFilterBpfOption::Flags(TcBpfFlags::DirectAction));
    let mut filter = TcMessage::with_index(device);
    filter.header.parent = TcHandle { major: 0xffff, minor: direction };
    filter.header.info = TcHandle { major: priority, minor: ALL_PROTOCOLS.to_be() }.into();
    filter.attributes = vec![
        TcAttribute::Kind(TcFilterBpf::KIND.to_owned()),
        TcAttribute::Options(options.into_iter().map(TcOption::Bpf).collect()),
    ];
    create(netlink, RouteNetlinkMessage::NewTrafficFilter(filter)).await
}

async fn create(netlink: &Handle, message: RouteNetlinkMessage) -> Result<(), Error> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
    let mut responses = netlink.clone().request(request)?;
    while let Some(response) = responses.next().await {
        if let NetlinkPayload::Error(error) = response.payload {
            return Err(Error::NetlinkError(error));
        }
    }
    Ok(())
}
