//! Delivers the frames that the host must not route: broadcast, multicast, and packets that pass
//! through a gateway container (docs/internals/networking.md#layer-2).
//!
//! Every neighbor resolves to a MAC address that is derived from its IP address ([`neighbor`]), so
//! each frame names its next hop. A filter on the sender's veth ([`classify`]) marks these frames
//! with their network and redirects them to the anchor interface. There, one filter per [`Port`]
//! delivers the frames for its container. The remaining frames are dropped.

mod classify;
mod neighbor;

use std::net::IpAddr;
use std::os::fd::OwnedFd;

use ipnet::IpNet;
use rtnetlink::Handle;

use crate::endpoint::antispoof::LoadClassifier;
use crate::endpoint::frame::DESTINATION_MAC;
use crate::error::NetworkError;
use crate::kernel::bpf::{self, JUMP_EQ, LOAD_WORD, PACKET_MARK};
use crate::kernel::ebpf::Test::{self, Is, IsNot, Masked};
use crate::kernel::ebpf::Value::{Byte, Half, Meta, Word};
use crate::kernel::ebpf::{Arg, Field, Helper, Program};
use crate::kernel::tc::{self, DROP, Filter, NEXT, PASS};
use crate::kernel::{link, rtnl};
use crate::model::desired::Network;
use crate::model::name::link_local_address;
use crate::model::switch_port::Port;

/// Priority of the switch's filters. They run after the anti-spoofing filters.
const PRIORITY: u16 = 3;
/// Bit in the packet mark that restricts delivery to routers.
const ROUTERS_ONLY: u32 = 1;
/// Offset of the last four bytes of the destination MAC address. A neighbor's MAC address ends in
/// its IPv4 address, or in a digest of its IPv6 address.
const DESTINATION_MAC_SUFFIX: u32 = DESTINATION_MAC + 2;

/// Installer of the switch's filters. `anchor` is always the index of the anchor interface.
pub(crate) struct Switch {
    netlink: Handle,
    load: LoadClassifier,
    arp_rewriter: OwnedFd,
}

impl Switch {
    pub(crate) fn new(netlink: Handle, load: LoadClassifier) -> Result<Self, NetworkError> {
        let arp_rewriter = load(&neighbor::arp_rewriter()).map_err(NetworkError::Ebpf)?;
        Ok(Self { netlink, load, arp_rewriter })
    }

    /// Prepares the anchor for ports, and drops the frames that no port accepts.
    pub(crate) async fn prepare(&self, anchor: u32) -> Result<(), NetworkError> {
        tc::add_hooks(&self.netlink, anchor).await.map_err(NetworkError::Filter)?;
        let from_host = vec![(LOAD_WORD, PACKET_MARK), (JUMP_EQ, 0)];
        let program = bpf::first_match(&[(from_host, PASS)], DROP);
        let last = Filter::egress(anchor, PRIORITY);
        last.set_classic(&self.netlink, &program).await.map_err(NetworkError::Filter)
    }

    /// Installs or replaces all filters of a port.
    pub(crate) async fn connect(&self, anchor: u32, port: &Port) -> Result<(), NetworkError> {
        let replies = Filter::egress(port.device, PRIORITY);
        replies.set_ebpf(&self.netlink, &self.arp_rewriter).await.map_err(NetworkError::Filter)?;
        self.set(Filter::ingress(port.device, PRIORITY), &classify::program(anchor, port)).await?;
        self.set(delivery_filter(anchor, port), &delivery_program(port)).await
    }

    /// Stops delivery to a port. Its other filters are deleted with its interface.
    pub(crate) async fn disconnect(&self, anchor: u32, port: &Port) -> Result<(), NetworkError> {
        match delivery_filter(anchor, port).delete(&self.netlink).await {
            Err(error) if link::is_missing(&error) => Ok(()),
            deleted => deleted.map_err(NetworkError::netlink("delete a network filter")),
        }
    }

    async fn set(&self, filter: Filter, program: &[u64]) -> Result<(), NetworkError> {
        let program = rtnl::call(|| (self.load)(program)).map_err(NetworkError::Ebpf)?;
        filter.set_ebpf(&self.netlink, &program).await.map_err(NetworkError::Filter)
    }
}

fn delivery_filter(anchor: u32, port: &Port) -> Filter {
    Filter::egress(anchor, PRIORITY).with_handle(port.device)
}

/// Builds the anchor's filter that delivers a port's frames. It copies broadcast and multicast
/// frames, which other ports need too, and redirects the frames whose next hop is the port.
fn delivery_program(port: &Port) -> Vec<u64> {
    let mask = if port.is_router { !ROUTERS_ONLY } else { u32::MAX };
    let is_permitted = Masked(Meta(Field::Mark), mask, mark(&port.network));
    let link_local = port.network.subnet6.map(|_| link_local_address(port.mac).into());
    let own_addresses = port.network.dual_stack(port.address).chain(link_local);
    let device = Arg::Number(port.device);
    let has_group_bit = Masked(Byte(DESTINATION_MAC), 1, 1);

    Program::build(|p| {
        p.when(&[is_permitted, IsNot(Meta(Field::IngressDevice), port.device)], |p| {
            p.when(&[has_group_bit], |p| {
                p.call(Helper::CloneRedirect, &[Arg::Frame, device, Arg::Number(0)]);
                p.exit(NEXT);
            });
            for address in own_addresses.chain(port.floating.union(&port.vips).copied()) {
                p.when(&has_next_hop(address), |p| {
                    p.write(DESTINATION_MAC, &port.mac);
                    p.redirect(device);
                });
            }
        });
        p.exit(NEXT);
    })
}

/// Returns the packet mark of a network. The address of a subnet is unique, even and never 0.
fn mark(network: &Network) -> u32 {
    network.subnet.network().into()
}

/// Matches the frames that are sent to the neighbor `address`.
fn has_next_hop(address: IpAddr) -> [Test; 2] {
    let (prefix, suffix) = neighbor::mac(address);
    [Is(Word(DESTINATION_MAC_SUFFIX), suffix), Is(Half(DESTINATION_MAC), prefix.into())]
}

/// Matches the frames in which the address at offset `at` belongs to `subnet`.
pub(super) fn is_within(at: u32, subnet: IpNet) -> Vec<Test> {
    let words = |address| match address {
        IpAddr::V4(address) => vec![address.to_bits()],
        IpAddr::V6(address) => {
            [96, 64, 32, 0].map(|shift| (address.to_bits() >> shift) as u32).into()
        }
    };
    let parts = words(subnet.netmask()).into_iter().zip(words(subnet.network()));
    let parts = parts.take_while(|(mask, _)| *mask != 0).zip((at..).step_by(4));
    parts.map(|((mask, bits), at)| Masked(Word(at), mask, bits)).collect()
}
