//! Macvlan and ipvlan interfaces.
//!
//! Older kernels reject a name that the host also uses, even for another namespace. An interface is
//! therefore created under the unique name of its DNS veth, and renamed inside the container.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use rtnetlink::packet_route::link::{IpVlanFlags, IpVlanMode, LinkAttribute, MacVlanMode};
use rtnetlink::{Handle, LinkIpVlan, LinkMacVlan, LinkUnspec, LinkVlan, RouteMessageBuilder};
use shoal_proto::net::lan::{Lan, Mode, Switching};

use crate::endpoint::frame::{ARP, ETHER_TYPE, IPV4_DESTINATION};
use crate::endpoint::interface_state::InterfaceRecord;
use crate::endpoint::veth::Interface;
use crate::error::NetworkError;
use crate::kernel::bpf::{self, JUMP_EQ, LOAD_HALF, LOAD_WORD};
use crate::kernel::tc::{DROP, Filter, PASS};
use crate::kernel::{link, namespace, sysctl};
use crate::model::DOCKER_RESOLVER;
use crate::model::lan::DNS_GATEWAY;

/// Interface group of all LAN interfaces, which routing rules in the container refer to.
pub(super) const GROUP: u32 = 1;

/// Creates the interface in the container's namespace.
pub(crate) async fn add(
    handle: &Handle,
    netns: &OwnedFd,
    interface: &Interface,
    lan: &Lan,
) -> Result<(), NetworkError> {
    let parent =
        ensure_parent(handle, &lan.parent).await?.ok_or_else(|| NetworkError::NoParent {
            network: interface.network.name.clone(),
            parent: lan.parent.clone(),
        })?;

    let (macvlan_mode, ipvlan_flag) = match lan.switching {
        Switching::Bridge => (MacVlanMode::Bridge, IpVlanFlags::empty()),
        Switching::Private => (MacVlanMode::Private, IpVlanFlags::Private),
        Switching::Vepa => (MacVlanMode::Vepa, IpVlanFlags::Vepa),
    };
    let macvlan = |mode| LinkMacVlan::new(&interface.outer, parent, mode);
    let ipvlan = |mode| LinkIpVlan::new(&interface.outer, parent, mode).flag(ipvlan_flag).build();
    let (driver, mut message) = match lan.mode {
        Mode::Macvlan => ("macvlan", macvlan(macvlan_mode).address(interface.mac.to_vec()).build()),
        Mode::Passthrough => ("macvlan", macvlan(MacVlanMode::Passthrough).build()),
        Mode::IpvlanL2 => ("ipvlan", ipvlan(IpVlanMode::L2)),
        Mode::IpvlanL3 => ("ipvlan", ipvlan(IpVlanMode::L3)),
        Mode::IpvlanL3s => ("ipvlan", ipvlan(IpVlanMode::L3S)),
    };
    message.attributes.push(LinkAttribute::NetNsFd(netns.as_raw_fd()));
    message.attributes.push(LinkAttribute::Group(GROUP));
    message.attributes.extend(interface.mtu.map(LinkAttribute::Mtu));

    match handle.link().add(message).execute().await {
        Err(error) if link::is_missing(&error) => Err(NetworkError::NoDriver(driver)),
        added => added.map_err(NetworkError::netlink(format!(
            "create the {driver} interface on {}",
            lan.parent
        ))),
    }
}

/// Returns the index of the parent interface. Like Docker, creates `NAME.ID` as a VLAN of `NAME`.
async fn ensure_parent(handle: &Handle, parent: &str) -> Result<Option<u32>, NetworkError> {
    if link::index(parent).is_err()
        && let Some((trunk, id)) = parent.rsplit_once('.')
        && let (Ok(trunk), Ok(id)) = (link::index(trunk), id.parse::<u16>())
    {
        match handle.link().add(LinkVlan::new(parent, trunk, id).up().build()).execute().await {
            Err(error) if link::exists_already(&error) => {}
            Err(error) if link::is_missing(&error) => return Err(NetworkError::NoDriver("8021q")),
            added => added.map_err(NetworkError::netlink(format!("create the VLAN {parent}")))?,
        }
    }
    Ok(link::index(parent).ok())
}

/// Lets a veth on the DNS network reach only the node, and not the containers of other LANs.
pub(crate) async fn restrict_to_dns(handle: &Handle, veth: &str) -> Result<(), NetworkError> {
    let to =
        |server: Ipv4Addr| (vec![(LOAD_WORD, IPV4_DESTINATION), (JUMP_EQ, server.to_bits())], PASS);
    let arp = (vec![(LOAD_HALF, ETHER_TYPE), (JUMP_EQ, ARP)], PASS);
    let program = bpf::first_match(&[arp, to(DNS_GATEWAY), to(DOCKER_RESOLVER)], DROP);
    let after_antispoof = Filter::ingress(link::index(veth)?, 3);
    after_antispoof.set_classic(handle, &program).await.map_err(NetworkError::Filter)
}

/// Renames a new interface in the calling thread's namespace. It will announce its address when it
/// comes up, because the LAN may have last seen that address on another node.
pub(super) async fn prepare_inside(
    handle: &Handle,
    interface: &Interface,
) -> Result<(), NetworkError> {
    let Ok(device) = link::index(&interface.outer) else { return Ok(()) };
    let name = &interface.inner;
    let rename = LinkUnspec::new_with_index(device).name(name.clone()).build();
    let what = format!("create interface {name}");
    handle.link().set(rename).execute().await.map_err(NetworkError::netlink(what))?;
    if sysctl::has_ipv6() {
        sysctl::set_for_interface("net.ipv6.conf.IFNAME.ndisc_notify", name, "1")?;
        // Otherwise the LAN's router could give a container without IPv6 a public address.
        sysctl::set_for_interface("net.ipv6.conf.IFNAME.disable_ipv6", name, "1")?;
    }
    sysctl::set_for_interface("net.ipv4.conf.IFNAME.arp_notify", name, "1")
}

/// Returns the IPv4 and IPv6 default routes through the interface with the index `device`.
pub(super) fn default_routes(
    interface: &Interface,
    lan: &Lan,
    device: u32,
) -> (RouteMessageBuilder<Ipv4Addr>, RouteMessageBuilder<Ipv6Addr>) {
    let mut v4 = RouteMessageBuilder::<Ipv4Addr>::new().output_interface(device);
    let mut v6 = RouteMessageBuilder::<Ipv6Addr>::new().output_interface(device);
    let network = &interface.network;
    // In the layer 3 modes, the host's routes select the next hop.
    if !matches!(lan.mode, Mode::IpvlanL3 | Mode::IpvlanL3s) {
        v4 = v4.gateway(network.gateway);
        if let Some(gateway) = network.ipv6_for(network.gateway) {
            v6 = v6.gateway(gateway);
        }
    }
    (v4, v6)
}

/// Deletes the LAN interface of a record, if it has one. Its DNS veth must still exist.
pub(crate) async fn delete(handle: &Handle, record: &InterfaceRecord) -> Result<(), NetworkError> {
    if record.is_lan {
        // The interface has the outer name until it is renamed inside the container.
        for name in [&record.outer, &record.inner] {
            if namespace::delete_interface(handle, &record.outer, name).await? {
                break;
            }
        }
    }
    Ok(())
}
