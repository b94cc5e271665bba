//! The overlay network: one VXLAN interface (RFC 7348) with learning disabled. Each peer has one
//! FDB entry and one neighbor entry, and each remote container has one route, so state grows
//! linearly.
//!
//! As a next hop, a node has its outer IPv4 address. Its MAC and IPv6 link-local addresses are
//! derived from it, so no coordination is needed. The underlay is always IPv4.
//!
//! Host processes use the node's overlay address, which peers route like a container's address.
//!
//! Replies to an external client must return through the ingress node. The connection is marked
//! with that node, and marked replies use a per-node routing table ([`Marks`]).

mod peer;
mod route_check;
mod route_table;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use futures_util::TryStreamExt;
use ipnet::{IpNet, Ipv4Net};
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo};
use rtnetlink::{Handle, IpVersion, LinkVxlan};
use shoal_proto::net::NODE_SUBNET;

use crate::error::NetworkError;
use crate::kernel::own_addresses::OwnAddresses;
use crate::kernel::route_events::RouteEvents;
use crate::kernel::{link, namespace, sysctl};
use crate::model::collections::{OrdMap, map_changes, set_entry};
use crate::model::desired::Overlay as Desired;
use crate::model::firewall::{Family, FirewallModel};
use crate::model::name;

use crate::model::conntrack_marks::Marks;
use peer::{
    add_peer, add_peer_ipv6, add_return_route, add_route, add_skip_rules, link_address,
    remove_peer, remove_return_route, remove_route, remove_rules, routes,
};
use route_check::RoutingEntry;
use route_table::RouteTable;

/// Shoal's VXLAN network identifier.
const VNI: u32 = 2377;
/// The VXLAN header of every overlay packet (RFC 7348, section 5). The kernel rejects other flags.
pub(crate) const HEADER: [u32; 2] = [0x0800_0000, VNI << 8];
/// UDP port of the overlay. Other software on the host may use the standard VXLAN port.
pub const PORT: u16 = 2377;
/// Placeholder address for the VXLAN interface. With `rp_filter` enabled, as on Ubuntu, an
/// interface without an address drops packets from external clients.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 90, 16, 1);
/// Encapsulation overhead in bytes: Ethernet, IPv4, UDP and VXLAN headers.
pub(crate) const OVERHEAD: u32 = 50;

/// WireGuard's overhead in bytes: 60 for the IPv4, UDP and WireGuard headers, and space for padding.
const TUNNEL_OVERHEAD: u32 = 80;
/// Minimum IPv6 MTU (RFC 8200, section 5).
const MIN_IPV6_MTU: u32 = 1280;

/// Returns the overlay's MTU on a host interface with the MTU `host`. On a narrow interface,
/// encrypted packets are fragmented so that IPv6 keeps working.
pub(crate) fn mtu(host: u32, is_encrypted: bool) -> u32 {
    let plain = host.saturating_sub(OVERHEAD);
    match is_encrypted {
        true => plain.saturating_sub(TUNNEL_OVERHEAD).max(plain.min(MIN_IPV6_MTU)),
        false => plain,
    }
}

/// The network namespace in which VXLAN packets are sent and received.
pub(crate) enum Underlay {
    Host,
    /// The namespace of the WireGuard tunnel, or `None` if it could not be created.
    Tunnel(Option<Handle>),
}

/// The applied overlay state.
pub(crate) struct Overlay {
    underlay: Underlay,
    /// Name of the anchor interface.
    anchor: String,
    /// The overlay address on the anchor. `None` if there is none, or if it must be checked.
    address: Option<Ipv4Addr>,
    file: PathBuf,
    marks: Marks,
    /// This node's address. `None` until the interface has been created or adopted.
    local_addr: Option<Ipv4Addr>,
    peers: BTreeSet<Ipv4Addr>,
    /// Routes to remote containers and to the overlay addresses of peers.
    routes: OrdMap<IpAddr, NextHop>,
    /// Reduced path MTUs of the return routes, by node.
    path_mtus: BTreeMap<Ipv4Addr, u32>,
    /// Whether the peers also have IPv6 entries.
    has_ipv6: bool,
    /// The desired state, kept for [`Overlay::restore`].
    wanted: Option<TargetState>,
    /// Whether the last update failed partway.
    incomplete: bool,
    /// Marks of removed nodes whose return routes must still be deleted.
    obsolete_marks: Vec<u32>,
    /// Whether policy routing rules may be installed.
    has_rules: bool,
    /// Number of drift checks so far.
    checks: u32,
    /// Changes of neighbor and FDB entries since they were last known to be correct.
    neighbor_events: Option<RouteEvents>,
    /// Whether the last drift check found all routes, and the kernel has announced no change since.
    pub(crate) is_verified: bool,
    pub(crate) own_addresses: OwnAddresses,
    table: RouteTable,
}

/// Number of drift checks between two checks of the neighbor entries.
const CHECKS_PER_REFRESH: u32 = 10;

/// The attributes of a route through the overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NextHop {
    node: Ipv4Addr,
    /// The reduced path MTU, if any.
    mtu: Option<u32>,
    /// This node's overlay address, if it has one and `node` accepts it.
    source: Option<Ipv4Addr>,
}

/// The desired overlay state.
#[derive(Debug, Clone)]
struct TargetState {
    local_addr: Ipv4Addr,
    peers: BTreeSet<Ipv4Addr>,
    /// This node's overlay address.
    address: Option<Ipv4Addr>,
    /// Next hop for each remote container and for the overlay address of each peer.
    routes: OrdMap<IpAddr, NextHop>,
    path_mtus: BTreeMap<Ipv4Addr, u32>,
    /// Whether any network uses IPv6.
    has_ipv6: bool,
}

impl Overlay {
    pub(crate) fn new(state_dir: &Path, anchor: String) -> Self {
        let file = state_dir.join("peers");
        let marks = Marks::parse(&fs::read_to_string(&file).unwrap_or_default());
        Self {
            underlay: Underlay::Host,
            anchor,
            address: None,
            file,
            marks,
            local_addr: None,
            peers: BTreeSet::new(),
            routes: OrdMap::new(),
            path_mtus: BTreeMap::new(),
            has_ipv6: false,
            wanted: None,
            incomplete: false,
            obsolete_marks: Vec::new(),
            has_rules: true,
            checks: 0,
            neighbor_events: None,
            is_verified: false,
            own_addresses: OwnAddresses::default(),
            table: RouteTable::default(),
        }
    }

    /// Assigns and persists a conntrack mark for each peer.
    pub(crate) fn assign_marks(
        &mut self,
        wanted: Option<&Desired>,
    ) -> Result<&Marks, NetworkError> {
        let before = self.marks.clone();
        let peers = wanted.iter().flat_map(|wanted| wanted.peers.keys().copied());
        self.marks.update(&peers.collect());
        if self.marks != before {
            let current: BTreeSet<u32> = self.marks.iter().map(|(_, mark)| mark).collect();
            let is_gone = |mark: &u32| !current.contains(mark);
            self.obsolete_marks.extend(before.iter().map(|(_, mark)| mark).filter(is_gone));
            fs::write(&self.file, self.marks.serialize()).map_err(NetworkError::io(&self.file))?;
        }
        Ok(&self.marks)
    }

    fn is_encrypted(&self) -> bool {
        matches!(self.underlay, Underlay::Tunnel(_))
    }

    /// Selects the underlay. An interface cannot change its underlay, so it may be deleted here and
    /// recreated by [`Self::apply`].
    pub(crate) async fn set_underlay(
        &mut self,
        netlink: &Handle,
        device: &str,
        underlay: Underlay,
    ) -> Result<(), NetworkError> {
        let is_encrypted = matches!(underlay, Underlay::Tunnel(_));
        let is_current = self.local_addr.is_some() && self.is_encrypted() == is_encrypted;
        // Only an interface whose socket is in the tunnel's namespace has a namespace ID.
        if !is_current
            && link::index(device).is_ok()
            && namespace::id(netlink, device).await.is_some() != is_encrypted
        {
            link::delete(netlink, device).await?;
        }
        self.underlay = underlay;
        Ok(())
    }

    /// Applies the desired overlay state, adopting any state from a previous run.
    pub(crate) async fn apply(
        &mut self,
        netlink: &Handle,
        device: &str,
        desired: Option<&Desired>,
        views: &[FirewallModel],
        path_mtus: &BTreeMap<Ipv4Addr, u32>,
    ) -> Result<(), NetworkError> {
        self.wanted = desired.map(|desired| TargetState {
            local_addr: desired.local_addr,
            address: desired.own_address(),
            peers: desired.peers.keys().copied().collect(),
            routes: self.table.update(desired, views, path_mtus),
            path_mtus: path_mtus.clone(),
            has_ipv6: views
                .iter()
                .any(|view| view.family == Family::V6 && !view.networks.is_empty()),
        });
        self.reconcile(netlink, device).await
    }

    /// Applies `wanted`, and records whether the update failed partway.
    async fn reconcile(&mut self, netlink: &Handle, device: &str) -> Result<(), NetworkError> {
        let wanted = self.wanted.clone();
        let result = self.sync(netlink, device, wanted.as_ref()).await;
        self.incomplete = result.is_err();
        result
    }

    /// Makes the kernel match `wanted`. Without peers, removes the interface and the routing rules.
    async fn sync(
        &mut self,
        netlink: &Handle,
        device: &str,
        wanted: Option<&TargetState>,
    ) -> Result<(), NetworkError> {
        while let Some(mark) = self.obsolete_marks.last() {
            remove_return_route(netlink, *mark).await?;
            self.obsolete_marks.pop();
        }

        let Some(wanted) = wanted.filter(|wanted| !wanted.peers.is_empty()) else {
            if std::mem::take(&mut self.has_rules) {
                remove_rules(netlink).await?;
                self.set_address(netlink, None).await?;
            }
            self.local_addr = None;
            self.clear_cached();
            // This also removes an interface left by a previous run.
            return link::delete(netlink, device).await;
        };

        self.has_rules = true;
        if self.address != wanted.address || self.incomplete {
            self.set_address(netlink, wanted.address).await?;
        }

        // Behind NAT the advertised address is not local, so let the kernel choose the source
        // address.
        let local_addr = wanted.local_addr;
        let source = self.own_addresses.contains(local_addr)?.then_some(local_addr);
        let index = self.ensure_device(netlink, device, local_addr, source).await?;
        self.sync_peers(netlink, index, wanted).await?;
        self.sync_routes(netlink, index, wanted, source).await
    }

    /// Adds and removes peers on the VXLAN interface `index`, with their return routes.
    async fn sync_peers(
        &mut self,
        netlink: &Handle,
        index: u32,
        wanted: &TargetState,
    ) -> Result<(), NetworkError> {
        if self.peers.is_empty() {
            add_skip_rules(netlink, &IpVersion::V4).await?;
        }
        for peer in wanted.peers.difference(&self.peers) {
            add_peer(netlink, index, *peer).await?;
        }

        let path_mtu = |peer: &Ipv4Addr| wanted.path_mtus.get(peer).copied();
        let has_changed = |peer: &Ipv4Addr| {
            !self.peers.contains(peer) || path_mtu(peer) != self.path_mtus.get(peer).copied()
        };
        for (peer, mark) in self.marks.iter().filter(|(peer, _)| has_changed(peer)) {
            add_return_route(netlink, index, peer.into(), mark, path_mtu(&peer)).await?;
        }

        let needs_ipv6_update = |peer: &Ipv4Addr| !self.has_ipv6 || has_changed(peer);
        if wanted.has_ipv6 {
            if !self.has_ipv6 {
                add_skip_rules(netlink, &IpVersion::V6).await?;
            }
            for peer in wanted.peers.iter().filter(|peer| needs_ipv6_update(peer)) {
                add_peer_ipv6(netlink, index, *peer).await?;
            }
            for (peer, mark) in self.marks.iter().filter(|(peer, _)| needs_ipv6_update(peer)) {
                add_return_route(netlink, index, link_address(peer).into(), mark, path_mtu(&peer))
                    .await?;
            }
        }
        self.has_ipv6 |= wanted.has_ipv6;

        for peer in self.peers.difference(&wanted.peers) {
            remove_peer(netlink, index, *peer).await?;
        }
        self.peers.clone_from(&wanted.peers);
        self.path_mtus.clone_from(&wanted.path_mtus);
        Ok(())
    }

    /// Updates the routes to the containers on other nodes.
    async fn sync_routes(
        &mut self,
        netlink: &Handle,
        index: u32,
        wanted: &TargetState,
        source: Option<Ipv4Addr>,
    ) -> Result<(), NetworkError> {
        let changes = map_changes(&self.routes, &wanted.routes);
        let changes = Vec::from_iter(changes.map(|(address, _, new)| (*address, new.copied())));
        for (address, next_hop) in changes {
            match next_hop {
                Some(next_hop) => add_route(netlink, index, address, next_hop, source).await?,
                None => remove_route(netlink, index, address).await?,
            }
            // Record each route at once, because a later one may fail.
            set_entry(&mut self.routes, &address, next_hop);
        }
        self.routes.clone_from(&wanted.routes);
        Ok(())
    }

    /// Configures the node's overlay address. It is on the anchor, so that it outlives the VXLAN
    /// interface, and its subnet route keeps packets for an unknown node off the default route.
    async fn set_address(
        &mut self,
        netlink: &Handle,
        address: Option<Ipv4Addr>,
    ) -> Result<(), NetworkError> {
        let wanted = address.map(|ip| IpNet::V4(Ipv4Net::new_assert(ip, NODE_SUBNET.prefix_len())));
        if wanted.is_some() || link::index(&self.anchor).is_ok() {
            let anchor = link::ensure_anchor(netlink, &self.anchor).await?;
            for old in link::addresses(netlink, anchor).await? {
                if old.trunc() == IpNet::V4(NODE_SUBNET) && Some(old) != wanted {
                    link::remove_address(netlink, anchor, old).await?;
                }
            }
            if let Some(wanted) = wanted {
                link::add_address(netlink, anchor, wanted).await?;
                link::add_subnet(netlink, anchor, wanted).await?;
            }
        }
        self.address = address;
        Ok(())
    }

    /// Restores externally removed state and retries a failed update. Returns whether a repair was
    /// needed.
    pub(crate) async fn restore(
        &mut self,
        netlink: &Handle,
        device: &str,
    ) -> Result<bool, NetworkError> {
        if self.local_addr.is_none() && !self.incomplete {
            return Ok(false);
        }

        if let Ok(index) = link::index(device)
            && !self.incomplete
        {
            self.is_verified = self.is_verified
                || route_check::all_exist(netlink, index, &self.expected_entries()).await?;
            if self.is_verified {
                self.checks = self.checks.wrapping_add(1);
                if self.checks.is_multiple_of(CHECKS_PER_REFRESH) {
                    self.refresh_peers(netlink, index).await?;
                }
                return Ok(false);
            }

            // An entry is missing, so rewrite all of them.
            bring_up(netlink, index, device).await?;
            self.clear_cached();
            self.address = None;
        }
        self.reconcile(netlink, device).await.map(|()| true)
    }

    /// Rewrites the FDB and neighbor entries of all peers if any may have changed. Rewriting is
    /// cheaper than dumping the neighbor tables, which can be very large.
    async fn refresh_peers(&mut self, netlink: &Handle, index: u32) -> Result<(), NetworkError> {
        if self.neighbor_events.as_ref().is_some_and(|events| !events.take_neighbors_of(index)) {
            return Ok(());
        }

        // Without a subscription, as after an error, the next check rewrites the entries again.
        let events = self.neighbor_events.take();
        let events = events.or_else(|| RouteEvents::subscribe_to_neighbors().ok());
        for peer in &self.peers {
            add_peer(netlink, index, *peer).await?;
            if self.has_ipv6 {
                add_peer_ipv6(netlink, index, *peer).await?;
            }
        }
        self.neighbor_events = events;
        Ok(())
    }

    /// Clears the record of applied peers and routes, so that the next update writes all of them.
    fn clear_cached(&mut self) {
        self.peers.clear();
        self.routes.clear();
        self.has_ipv6 = false;
    }

    /// Returns the routing rules and routes that should exist in the kernel.
    fn expected_entries(&self) -> BTreeSet<RoutingEntry> {
        let families = [Some(Family::V4), self.has_ipv6.then_some(Family::V6)];
        let entries = families.into_iter().flatten().flat_map(|family| {
            let return_entries =
                self.marks.iter().flat_map(move |(_, mark)| peer::return_entries(family, mark));
            peer::skip_entries(family).into_iter().chain(return_entries)
        });
        entries.chain(self.routes.keys().map(|to| RoutingEntry::Route(None, *to))).collect()
    }

    /// Returns the addresses of the containers on the given nodes.
    pub(crate) fn containers_on(&self, nodes: &BTreeSet<Ipv4Addr>) -> BTreeSet<IpAddr> {
        let routes = self.routes.iter().filter(|(_, next_hop)| nodes.contains(&next_hop.node));
        routes.map(|(address, _)| *address).collect()
    }

    /// Returns this node's address and, for each peer, the mark that routes packets to it through
    /// the overlay.
    pub(crate) fn peer_marks(&self) -> Option<(Ipv4Addr, BTreeMap<Ipv4Addr, u32>)> {
        let marks = self.marks.iter().filter(|(peer, _)| self.peers.contains(peer));
        Some((self.local_addr?, marks.collect()))
    }

    /// Returns whether the last update failed, in which case the error was already reported.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.incomplete
    }

    /// Returns the index of the VXLAN interface. Adopts a previous run's interface if it has the
    /// same source address, and otherwise replaces it.
    async fn ensure_device(
        &mut self,
        netlink: &Handle,
        device: &str,
        local_addr: Ipv4Addr,
        source: Option<Ipv4Addr>,
    ) -> Result<u32, NetworkError> {
        // In the tunnel's namespace, the advertised address is local even behind NAT.
        let source = if self.is_encrypted() { Some(local_addr) } else { source };

        let existing = link::index(device).ok();
        if let Some(index) = existing {
            if self.local_addr == Some(local_addr) {
                return Ok(index);
            }
            if self.local_addr.is_none()
                && source.is_some()
                && source_address(netlink, index).await? == source
            {
                // The previous run may have configured it only partially.
                bring_up(netlink, index, device).await?;
                self.local_addr = Some(local_addr);
                // Load the existing routes so that obsolete ones are deleted.
                self.routes = routes(netlink, index).await?;
                return Ok(index);
            }
            link::delete(netlink, device).await?;
        }

        self.create_device(netlink, device, local_addr, source).await
    }

    /// Creates the VXLAN interface and returns its index.
    async fn create_device(
        &mut self,
        netlink: &Handle,
        device: &str,
        local_addr: Ipv4Addr,
        source: Option<Ipv4Addr>,
    ) -> Result<u32, NetworkError> {
        self.local_addr = None;
        self.clear_cached();

        let what = format!("create the VXLAN device {device} (requires kernel VXLAN support)");
        let mtu = mtu(link::mtu_of(netlink, local_addr).await?, self.is_encrypted());
        let mut message = LinkVxlan::new(device, VNI)
            .port(PORT)
            .learning(false)
            .address(name::hardware_address(local_addr).to_vec())
            .mtu(mtu);
        if let Some(source) = source {
            message = message.local(source);
        }

        // The socket stays in the namespace from which the interface is created.
        let creator = match &self.underlay {
            Underlay::Host => netlink,
            Underlay::Tunnel(tunnel) => {
                message = message.setns_by_pid(std::process::id());
                tunnel.as_ref().ok_or(NetworkError::NoTunnel)?
            }
        };
        creator.link().add(message.build()).execute().await.map_err(NetworkError::netlink(what))?;

        let index = link::index(device)?;
        bring_up(netlink, index, device).await?;
        self.local_addr = Some(local_addr);
        Ok(index)
    }

    /// Returns whether setup failed before the interface was up. Another process may then own the
    /// overlay port.
    pub(crate) fn lacks_device(&self) -> bool {
        self.incomplete && self.local_addr.is_none()
    }

    /// Removes the overlay and its state file.
    pub(crate) async fn remove(
        &mut self,
        netlink: &Handle,
        device: &str,
    ) -> Result<(), NetworkError> {
        self.assign_marks(None)?;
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
    sysctl::Settings::of_overlay(device).apply()?;
    link::add_address(netlink, index, Ipv4Net::new_assert(ADDRESS, 32).into()).await?;
    link::set_up(netlink, index, device).await
}

/// Returns the source address of the VXLAN interface.
async fn source_address(netlink: &Handle, index: u32) -> Result<Option<Ipv4Addr>, NetworkError> {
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
    Ok(data.into_iter().flatten().find_map(|attribute| match attribute {
        InfoVxlan::Local(address) => Some(address),
        _ => None,
    }))
}
