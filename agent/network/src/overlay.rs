//! The overlay network: one VXLAN interface (RFC 7348) with learning disabled. Each peer has one
//! FDB entry and one neighbor entry, and each remote container has one route, so state grows
//! linearly.
//!
//! A node's inner IPv4 address equals its outer address. Its MAC and IPv6 link-local addresses are
//! derived from it, so no coordination is needed. The underlay is always IPv4.
//!
//! Replies to an external client must return through the ingress node. The connection is marked
//! with that node, and marked replies use a per-node routing table ([`Marks`]).

mod kernel;
mod peer;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use futures_util::TryStreamExt;
use ipnet::Ipv4Net;
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo};
use rtnetlink::{Handle, IpVersion, LinkVxlan};

use crate::error::NetworkError;
use crate::kernel::{link, sysctl};
use crate::model::desired::Overlay as Desired;
use crate::model::firewall::{Family, View};
use crate::model::name;

use crate::model::marks::Marks;
use kernel::Part;
use peer::{
    add_peer, add_route, add_second, forget_peer, forget_route, forget_rules, forget_way_back,
    link_address, pass_unmarked, route_back, routes,
};

/// Shoal's VXLAN network identifier.
const VNI: u32 = 2377;
/// The VXLAN header of every overlay packet (RFC 7348, section 5). The kernel rejects other flags.
pub(crate) const HEADER: [u32; 2] = [0x0800_0000, VNI << 8];
/// UDP port of the overlay. Other software on the host may use the standard VXLAN port.
pub(crate) const PORT: u16 = 2377;
/// Placeholder address for the VXLAN interface. With `rp_filter` enabled, as on Ubuntu, an
/// interface without an address drops packets from external clients.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 90, 16, 1);
/// Encapsulation overhead in bytes: Ethernet, IPv4, UDP and VXLAN headers.
pub(crate) const OVERHEAD: u32 = 50;

/// The applied overlay state.
pub(crate) struct Overlay {
    file: PathBuf,
    marks: Marks,
    /// This node's address. `None` until the interface has been created or adopted.
    own: Option<Ipv4Addr>,
    peers: BTreeSet<Ipv4Addr>,
    /// Routes to remote containers.
    routes: BTreeMap<IpAddr, Way>,
    /// Reduced path MTUs of the return routes, by node.
    narrow: BTreeMap<Ipv4Addr, u32>,
    /// Whether the peers also have IPv6 entries.
    six: bool,
    /// The desired state, kept for [`Overlay::restore`].
    wanted: Option<Wanted>,
    /// Whether the last update failed partway.
    incomplete: bool,
    /// Marks of removed nodes whose return routes must still be deleted.
    dropped: Vec<u32>,
    /// Whether policy routing rules may be installed.
    has_rules: bool,
    /// Number of drift checks so far.
    looks: u32,
}

/// Number of drift checks between rewrites of the neighbor entries. Rewriting is cheaper than
/// dumping the neighbor tables, which can be very large.
const LOOKS: u32 = 10;

/// The next-hop node and its reduced path MTU, if any.
type Way = (Ipv4Addr, Option<u32>);

/// The desired overlay state.
#[derive(Debug, Clone)]
struct Wanted {
    own: Ipv4Addr,
    peers: BTreeSet<Ipv4Addr>,
    /// Next hop for each remote container.
    routes: BTreeMap<IpAddr, Way>,
    narrow: BTreeMap<Ipv4Addr, u32>,
    /// Whether any network uses IPv6.
    six: bool,
}

impl Overlay {
    pub(crate) fn new(state_dir: &Path) -> Self {
        let file = state_dir.join("peers");
        let marks = Marks::read(&fs::read_to_string(&file).unwrap_or_default());
        Self {
            file,
            marks,
            own: None,
            peers: BTreeSet::new(),
            routes: BTreeMap::new(),
            narrow: BTreeMap::new(),
            six: false,
            wanted: None,
            incomplete: false,
            dropped: Vec::new(),
            has_rules: true,
            looks: 0,
        }
    }

    /// Assigns and persists a conntrack mark for each peer.
    pub(crate) fn number(&mut self, wanted: Option<&Desired>) -> Result<&Marks, NetworkError> {
        let before = self.marks.clone();
        let peers = wanted.iter().flat_map(|wanted| wanted.peers.keys().copied());
        self.marks.follow(&peers.collect());
        if self.marks != before {
            let is_gone = |mark: &u32| self.marks.iter().all(|(_, own)| own != *mark);
            self.dropped.extend(before.iter().map(|(_, mark)| mark).filter(is_gone));
            fs::write(&self.file, self.marks.text()).map_err(NetworkError::io(&self.file))?;
        }
        Ok(&self.marks)
    }

    /// Applies the desired overlay state, adopting any state from a previous run.
    pub(crate) async fn apply(
        &mut self,
        netlink: &Handle,
        device: &str,
        desired: Option<&Desired>,
        views: &[View],
        narrow: &BTreeMap<Ipv4Addr, u32>,
    ) -> Result<(), NetworkError> {
        let others = views.iter().filter_map(|view| view.others.as_ref());
        let way = |(of, node): (&IpAddr, &Ipv4Addr)| (*of, (*node, narrow.get(node).copied()));
        self.wanted = desired.map(|desired| Wanted {
            own: desired.own,
            peers: desired.peers.keys().copied().collect(),
            routes: others.flat_map(|others| others.homes.iter().map(way)).collect(),
            narrow: narrow.clone(),
            six: views.iter().any(|view| view.family == Family::V6 && !view.networks.is_empty()),
        });
        self.bring_about(netlink, device).await
    }

    async fn bring_about(&mut self, netlink: &Handle, device: &str) -> Result<(), NetworkError> {
        let wanted = self.wanted.clone();
        let done = self.follow(netlink, device, wanted.as_ref()).await;
        self.incomplete = done.is_err();
        done
    }

    async fn follow(
        &mut self,
        netlink: &Handle,
        device: &str,
        wanted: Option<&Wanted>,
    ) -> Result<(), NetworkError> {
        while let Some(mark) = self.dropped.last() {
            forget_way_back(netlink, *mark).await?;
            self.dropped.pop();
        }
        let Some(wanted) = wanted.filter(|wanted| !wanted.peers.is_empty()) else {
            if std::mem::take(&mut self.has_rules) {
                forget_rules(netlink).await?;
            }
            self.own = None;
            self.forget_known();
            // This also removes an interface left by a previous run.
            return link::delete(netlink, device).await;
        };
        // Behind NAT the advertised address is not local, so let the kernel choose the source
        // address.
        let own = wanted.own;
        let source = link::device_of(own)?.map(|_| own);
        let index = self.ensure_device(netlink, device, own, source).await?;
        if self.peers.is_empty() {
            pass_unmarked(netlink, &IpVersion::V4).await?;
        }
        self.has_rules = true;
        for peer in wanted.peers.difference(&self.peers) {
            add_peer(netlink, index, *peer).await?;
        }
        let size = |peer: &Ipv4Addr| wanted.narrow.get(peer).copied();
        let is_other = |peer: &Ipv4Addr| {
            !self.peers.contains(peer) || size(peer) != self.narrow.get(peer).copied()
        };
        for (peer, mark) in self.marks.iter().filter(|(peer, _)| is_other(peer)) {
            route_back(netlink, index, peer.into(), mark, size(&peer)).await?;
        }
        let is_new = |peer: &Ipv4Addr| !self.six || is_other(peer);
        if wanted.six {
            if !self.six {
                pass_unmarked(netlink, &IpVersion::V6).await?;
            }
            for peer in wanted.peers.iter().filter(|peer| is_new(peer)) {
                add_second(netlink, index, *peer).await?;
            }
            for (peer, mark) in self.marks.iter().filter(|(peer, _)| is_new(peer)) {
                route_back(netlink, index, link_address(peer).into(), mark, size(&peer)).await?;
            }
        }
        self.six |= wanted.six;
        for peer in self.peers.difference(&wanted.peers) {
            forget_peer(netlink, index, *peer).await?;
        }
        self.peers.clone_from(&wanted.peers);
        self.narrow.clone_from(&wanted.narrow);
        for (address, way) in &wanted.routes {
            if self.routes.get(address) != Some(way) {
                add_route(netlink, index, *address, *way, source).await?;
            }
        }
        for address in self.routes.keys().filter(|address| !wanted.routes.contains_key(*address)) {
            forget_route(netlink, index, *address).await?;
        }
        self.routes.clone_from(&wanted.routes);
        Ok(())
    }

    /// Restores externally removed state and retries a failed update. Returns whether a repair was
    /// needed.
    pub(crate) async fn restore(
        &mut self,
        netlink: &Handle,
        device: &str,
    ) -> Result<bool, NetworkError> {
        if self.own.is_none() && !self.incomplete {
            return Ok(false);
        }
        if let Ok(index) = link::index(device)
            && !self.incomplete
        {
            if kernel::has(netlink, index, &self.parts()).await? {
                self.looks = self.looks.wrapping_add(1);
                if self.looks.is_multiple_of(LOOKS) {
                    self.meet_again(netlink, index).await?;
                }
                return Ok(false);
            }
            bring_up(netlink, index, device).await?;
            self.forget_known();
        }
        self.bring_about(netlink, device).await.map(|()| true)
    }

    /// Rewrites the FDB and neighbor entries of all peers.
    async fn meet_again(&self, netlink: &Handle, index: u32) -> Result<(), NetworkError> {
        for peer in &self.peers {
            add_peer(netlink, index, *peer).await?;
            if self.six {
                add_second(netlink, index, *peer).await?;
            }
        }
        Ok(())
    }

    fn forget_known(&mut self) {
        self.peers.clear();
        self.routes.clear();
        self.six = false;
    }

    /// Returns the routing rules and routes that should exist in the kernel.
    fn parts(&self) -> BTreeSet<Part> {
        let families = [Some(Family::V4), self.six.then_some(Family::V6)];
        let ways = families.into_iter().flatten().flat_map(|family| {
            let back = self.marks.iter().flat_map(move |(_, mark)| peer::ways_back(family, mark));
            peer::ways_past(family).into_iter().chain(back)
        });
        ways.chain(self.routes.keys().map(|to| Part::Route(None, *to))).collect()
    }

    /// Returns the addresses of the containers on the given nodes.
    pub(crate) fn on(&self, nodes: &BTreeSet<Ipv4Addr>) -> BTreeSet<IpAddr> {
        let on = self.routes.iter().filter(|(_, (node, _))| nodes.contains(node));
        on.map(|(address, _)| *address).collect()
    }

    /// Returns this node's address and, for each peer, the mark that routes packets to it through
    /// the overlay.
    pub(crate) fn ways(&self) -> Option<(Ipv4Addr, BTreeMap<Ipv4Addr, u32>)> {
        let marks = self.marks.iter().filter(|(peer, _)| self.peers.contains(peer));
        Some((self.own?, marks.collect()))
    }

    /// Returns whether the last update failed, in which case the error was already reported.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.incomplete
    }

    async fn ensure_device(
        &mut self,
        netlink: &Handle,
        device: &str,
        own: Ipv4Addr,
        source: Option<Ipv4Addr>,
    ) -> Result<u32, NetworkError> {
        let there = link::index(device).ok();
        if let Some(index) = there {
            if self.own == Some(own) {
                return Ok(index);
            }
            if self.own.is_none() && source.is_some() && local(netlink, index).await? == source {
                // The previous run may have configured it only partially.
                bring_up(netlink, index, device).await?;
                self.own = Some(own);
                // Load the existing routes so that obsolete ones are deleted.
                self.routes = routes(netlink, index).await?;
                return Ok(index);
            }
            link::delete(netlink, device).await?;
        }
        self.own = None;
        self.forget_known();
        let what = format!("create the VXLAN device {device} (requires kernel VXLAN support)");
        let mtu = link::mtu_of(netlink, own).await?.saturating_sub(OVERHEAD);
        let mut message = LinkVxlan::new(device, VNI)
            .port(PORT)
            .learning(false)
            .address(name::hardware_address(own).to_vec())
            .mtu(mtu);
        if let Some(source) = source {
            message = message.local(source);
        }
        netlink.link().add(message.build()).execute().await.map_err(NetworkError::netlink(what))?;
        let index = link::index(device)?;
        bring_up(netlink, index, device).await?;
        self.own = Some(own);
        Ok(index)
    }

    /// Returns whether setup failed before the interface was up. Another process may then own the
    /// overlay port.
    pub(crate) fn lacks_device(&self) -> bool {
        self.incomplete && self.own.is_none()
    }

    /// Removes the overlay and its state file.
    pub(crate) async fn remove(
        &mut self,
        netlink: &Handle,
        device: &str,
    ) -> Result<(), NetworkError> {
        self.number(None)?;
        self.apply(netlink, device, None, &[], &BTreeMap::new()).await?;
        match fs::remove_file(&self.file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(NetworkError::Io { path: self.file.clone(), source: error })
            }
            _ => Ok(()),
        }
    }
}

async fn bring_up(netlink: &Handle, index: u32, device: &str) -> Result<(), NetworkError> {
    sysctl::set_up_overlay(device)?;
    link::add_address(netlink, index, Ipv4Net::new_assert(ADDRESS, 32).into()).await?;
    link::set_up(netlink, index, device).await
}

/// Returns the source address of the VXLAN interface.
async fn local(netlink: &Handle, index: u32) -> Result<Option<Ipv4Addr>, NetworkError> {
    let what = || NetworkError::netlink("inspect the VXLAN device");
    let mut found = netlink.link().get().match_index(index).execute();
    let Some(message) = found.try_next().await.map_err(what())? else { return Ok(None) };
    let infos = message.attributes.into_iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    });
    let data = infos.into_iter().flatten().find_map(|info| match info {
        LinkInfo::Data(InfoData::Vxlan(data)) => Some(data),
        _ => None,
    });
    Ok(data.into_iter().flatten().find_map(|one| match one {
        InfoVxlan::Local(address) => Some(address),
        _ => None,
    }))
}
