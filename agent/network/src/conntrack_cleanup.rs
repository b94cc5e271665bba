//! Deletes stale conntrack entries.
//!
//! Conntrack pins a flow to its endpoint for as long as packets arrive, regardless of rule changes.
//! Deleting the entry lets the next packet select another endpoint. After a node failure, a
//! retransmitted SYN then succeeds, and an established connection is reset (RFC 9293, section
//! 3.10.7.1) instead of hanging.
//!
//! A flow is deleted when:
//!
//! - its endpoint is removed, if the flow can move to another endpoint;
//! - its container exits, or a persistent sender would reach the address's next owner;
//! - its port is no longer published to the endpoint, which could otherwise keep receiving traffic
//!   for the port's next owner;
//! - it is a UDP flow to a port that has since been published;
//! - the node that carries its replies is removed;
//! - it connects two networks and started while the rules were missing;
//! - its masquerade port has since been published, so that it would receive client traffic;
//! - a server started it from its own port before that port was published.

mod destinations;
mod sockets;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

pub(crate) use self::destinations::Destinations;
use crate::kernel::conntrack::{Conntrack, Flow, FlowFilter, FlowKey, TableUsage};
use crate::model::conntrack_marks::{MARK, MARK_MASK};
use crate::model::firewall::Family;
use crate::model::port_range::PortRange;

/// Maximum number of addresses to query with filtered dumps. Beyond this, one full dump is cheaper.
const MAX_FILTERED_DUMPS: usize = 8;
/// Every dump walks all hash buckets, even empty ones, which costs about as much as reading this
/// many entries.
const ENTRIES_PER_DUMP: usize = 1000;
/// Ratio of the pause after a cleanup to its duration. Every node cleans up after every container
/// that it can reach, so the exits of a large update must share their dumps.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Tracks valid flow destinations and deletes stale conntrack entries.
#[derive(Clone, Default)]
pub(crate) struct FlowCleaner {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    wake: Notify,
    /// Held while the flows of exited containers are deleted. The socket stays open, because closing
    /// it right after a firewall change blocks for about 15 ms.
    cleanup_lock: Mutex<Option<Conntrack>>,
    /// Set after warning that the kernel cannot abort connections.
    warned: OnceLock<()>,
}

/// The set of flows to check.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ScanScope {
    /// Flows forwarded to these addresses.
    Addresses(BTreeSet<IpAddr>),
    All,
}

impl Default for ScanScope {
    fn default() -> Self {
        Self::Addresses(BTreeSet::new())
    }
}

impl ScanScope {
    fn add(&mut self, more: Self) {
        *self = match (std::mem::take(self), more) {
            (Self::Addresses(some), Self::Addresses(more))
                if some.len() + more.len() <= MAX_FILTERED_DUMPS =>
            {
                Self::Addresses(&some | &more)
            }
            _ => Self::All,
        };
    }

    fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Default)]
struct State {
    scan: ScanScope,
    destinations: Destinations,
    /// Removed subnets whose flows are awaiting cleanup.
    removed_subnets: BTreeSet<IpNet>,
    /// Addresses of exited containers whose flows are awaiting cleanup. They may already have been
    /// reassigned.
    exited: BTreeSet<IpAddr>,
    /// (port, endpoint) pairs awaiting cleanup, where the endpoint remains but the port is no
    /// longer published to it.
    unpublished: BTreeSet<(PortRange, IpAddr)>,
    /// Containers on unresponsive nodes whose hosts are also unreachable.
    unreachable: BTreeSet<IpAddr>,
    /// The node's addresses at the last full scan. Excludes loopback addresses, which no rule
    /// forwards.
    addresses: BTreeSet<IpAddr>,
    /// Whether all containers from the previous run are known.
    is_recovered: bool,
}

impl State {
    fn is_on_network(&self, address: &IpAddr) -> bool {
        self.destinations
            .subnets
            .iter()
            .chain(&self.removed_subnets)
            .any(|subnet| subnet.contains(address))
    }

    /// Returns whether `port` no longer forwards to `endpoint`. A resized range may still contain it.
    fn is_unpublished(&self, port: u16, endpoint: IpAddr) -> bool {
        let covers = |(ports, to): &(PortRange, IpAddr)| *to == endpoint && ports.contains(port);
        self.unpublished.iter().any(covers) && !self.destinations.streams.iter().any(covers)
    }

    fn should_keep(&self, flow: &Flow) -> bool {
        if flow.mark & MARK_MASK == MARK && !self.destinations.marks.contains(&flow.mark) {
            return false;
        }
        if !flow.is_dnat {
            return !self.destinations.has_wrong_port(flow)
                && !self.destinations.is_between_networks(flow)
                && !self.destinations.bypasses_dnat(flow, &self.addresses);
        }
        let is_gone = self.unreachable.contains(&flow.to)
            || self.removed_subnets.iter().any(|subnet| subnet.contains(&flow.to));
        let port = self.destinations.published_port(flow).filter(|_| !flow.is_udp);
        !is_gone
            && !port.is_some_and(|port| self.is_unpublished(port, flow.to))
            && !self.destinations.has_stale_mapping(flow)
            && self.destinations.should_keep(flow.to, flow.is_udp, flow.seen_reply)
    }
}

impl FlowCleaner {
    /// Deletes stale flows whenever a change may have caused some. Never returns.
    pub(crate) async fn run(self) {
        loop {
            self.shared.wake.notified().await;
            let (flows, started) = (self.clone(), Instant::now());
            // On failure, the entries eventually expire.
            match shoal_spawn::blocking(move || flows.clean_up()).await {
                Ok(Ok(count)) => tracing::debug!(count, "deleted stale conntrack entries"),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot delete stale conntrack entries");
                }
                Err(error) => tracing::error!(%error, "conntrack cleanup task failed"),
            }
            tokio::time::sleep((started.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE)).await;
        }
    }

    pub(crate) fn update(&self, destinations: Destinations) {
        let mut state = self.state();
        let state = &mut *state;
        state.unreachable.retain(|container| destinations.unresponsive.contains(container));
        state.removed_subnets.retain(|subnet| !destinations.subnets.contains(subnet));
        let before = std::mem::replace(&mut state.destinations, destinations);
        let mut lost = state.destinations.stale_since(&before);
        state.unpublished.retain(|mapping| !state.destinations.streams.contains(mapping));
        state.unpublished.extend(state.destinations.unpublished_since(&before));
        state.exited.extend(state.destinations.exited_since(&before));
        if let ScanScope::Addresses(destinations) = &mut lost {
            destinations.retain(|address| !state.exited.contains(address));
        }
        if !lost.is_none() || !state.exited.is_empty() {
            state
                .removed_subnets
                .extend(before.subnets.difference(&state.destinations.subnets).copied());
            state.scan.add(lost);
            self.shared.wake.notify_one();
        }
    }

    /// Marks addresses whose containers exited without this appearing in a desired state.
    pub(crate) fn mark_exited(&self, addresses: BTreeSet<IpAddr>) {
        self.state().exited.extend(addresses);
    }

    /// Schedules cleanup for detached addresses that are not in the desired state. They may have
    /// started flows since they were removed from it.
    pub(crate) fn detached<'a>(&self, addresses: impl Iterator<Item = &'a IpAddr>) {
        let mut state = self.state();
        let State { destinations, exited, is_recovered, .. } = &mut *state;
        exited.extend(
            addresses.filter(|one| *is_recovered && !destinations.containers.contains(one)),
        );
        if !exited.is_empty() {
            self.shared.wake.notify_one();
        }
    }

    /// Enables cleanup, once all existing containers are known.
    pub(crate) fn enable(&self) {
        self.state().is_recovered = true;
        self.schedule_full_scan();
    }

    /// Schedules a full scan, for example after the firewall rules were briefly missing.
    pub(crate) fn schedule_full_scan(&self) {
        self.state().scan = ScanScope::All;
        self.shared.wake.notify_one();
    }

    /// Marks containers as unreachable and schedules deletion of the flows forwarded to them.
    pub(crate) fn mark_unreachable(&self, containers: &BTreeSet<IpAddr>) {
        let mut state = self.state();
        state.unreachable.extend(containers);
        state.scan.add(ScanScope::Addresses(containers.clone()));
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Counts flows per container address. A flow between two containers counts toward its
    /// initiator.
    pub(crate) fn count_by_container(&self) -> io::Result<BTreeMap<IpAddr, usize>> {
        let mut holders = BTreeMap::new();
        self.for_each_container_flow(|_, holder, _| *holders.entry(holder).or_default() += 1)?;
        Ok(holders)
    }

    /// Deletes up to `count` flows of the given containers.
    pub(crate) fn evict(&self, of: &BTreeSet<IpAddr>, count: usize) -> io::Result<()> {
        let mut found = Vec::new();
        self.for_each_container_flow(|family, holder, name| {
            if found.len() < count && of.contains(&holder) {
                found.push((family, name));
            }
        })?;
        let conntrack = Conntrack::open()?;
        found.iter().try_for_each(|(family, name)| conntrack.delete(*family, name))
    }

    fn for_each_container_flow(
        &self,
        mut scan: impl FnMut(Family, IpAddr, FlowKey),
    ) -> io::Result<()> {
        let destinations = self.state().destinations.clone();
        let is_container = |address: &IpAddr| {
            !destinations.gateways.contains(address)
                && destinations.subnets.iter().any(|subnet| subnet.contains(address))
        };
        let conntrack = Conntrack::open()?;
        for family in [Family::V4, Family::V6] {
            if !destinations.subnets.iter().any(|subnet| family.has(subnet.addr())) {
                continue;
            }
            conntrack.for_each(family, None, |flow, name| {
                if let Some(holder) = [flow.from, flow.to].into_iter().find(is_container) {
                    scan(family, holder, name);
                }
            })?;
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock()
    }

    /// Runs the pending cleanup and returns the number of deleted flows.
    fn clean_up(&self) -> io::Result<usize> {
        let (scan, gone, unpublished) = {
            let mut state = self.state();
            if !state.is_recovered {
                return Ok(0);
            }
            (
                std::mem::take(&mut state.scan),
                state.removed_subnets.clone(),
                state.unpublished.clone(),
            )
        };
        let deleted = self.delete_exited().and_then(|sent| Ok(sent + self.delete_stale(&scan)?));
        let mut state = self.state();
        match &deleted {
            Ok(_) => {
                state.removed_subnets.retain(|subnet| !gone.contains(subnet));
                state.unpublished.retain(|mapping| !unpublished.contains(mapping));
            }
            // Retry in the next pass.
            Err(_) => state.scan.add(scan),
        }
        deleted
    }

    /// Deletes the old flows of reassigned addresses now. A later cleanup would also delete the new
    /// owner's flows.
    pub(crate) async fn flush_reassigned(&self) {
        let is_taken_over = {
            let state = self.state();
            let own = state.destinations.local.iter().map(|(address, _)| address);
            own.chain(&state.destinations.remote).any(|address| state.exited.contains(address))
        };
        let flows = self.clone();
        if is_taken_over
            && let Ok(Err(error)) = shoal_spawn::blocking(move || flows.delete_exited()).await
        {
            tracing::warn!(%error, "cannot delete conntrack entries of the previous container with this address");
        }
    }

    fn delete_exited(&self) -> io::Result<usize> {
        let mut socket = self.shared.cleanup_lock.lock();
        let exited = self.state().exited.clone();
        let peers = exited.iter().filter(|address| self.state().is_on_network(address));
        if let Err(error) = sockets::abort(&peers.copied().collect()) {
            self.shared.warned.get_or_init(|| {
                tracing::warn!(%error, "cannot abort the host's connections to exited containers");
            });
        }
        let deleted = socket.take().map_or_else(Conntrack::open, Ok).and_then(|conntrack| {
            // After an error, the socket may hold unread responses.
            delete_all_for(&conntrack, &exited).inspect(|_| *socket = Some(conntrack))
        });
        // Do not retry after a failure, because the addresses may have new owners by then.
        self.state().exited.retain(|address| !exited.contains(address));
        deleted
    }

    fn delete_stale(&self, scan: &ScanScope) -> io::Result<usize> {
        if scan.is_none() {
            return Ok(0);
        }
        let conntrack = Conntrack::open()?;
        if *scan == ScanScope::All {
            let addresses =
                crate::kernel::link::host_addresses(|_| true).map_err(io::Error::other)?;
            self.state().addresses = addresses;
        }
        let mut count = 0;
        for family in [Family::V4, Family::V6] {
            let has_some = {
                let state = self.state();
                let mut subnets = state.destinations.subnets.iter().chain(&state.removed_subnets);
                subnets.any(|subnet| family.has(subnet.addr()))
            };
            match scan {
                _ if !has_some => {}
                ScanScope::All => count += self.delete_stale_matching(&conntrack, family, None)?,
                ScanScope::Addresses(destinations) => {
                    for which in dump_filters(family, destinations, &[FlowFilter::To]) {
                        count += self.delete_stale_matching(&conntrack, family, which)?;
                    }
                }
            }
        }
        Ok(count)
    }

    fn delete_stale_matching(
        &self,
        conntrack: &Conntrack,
        family: Family,
        which: Option<FlowFilter>,
    ) -> io::Result<usize> {
        let mut found = Vec::new();
        conntrack.for_each(family, which, |flow, name| {
            if !self.state().should_keep(&flow) {
                found.push((flow, name));
            }
        })?;
        // Check again, because the state may have changed during the dump.
        found.retain(|(flow, _)| !self.state().should_keep(flow));
        found.iter().try_for_each(|(_, name)| conntrack.delete(family, name))?;
        Ok(found.len())
    }
}

/// Returns the host ports that masqueraded UDP flows use as their source.
pub(crate) fn udp_source_ports() -> io::Result<BTreeSet<u16>> {
    let (conntrack, mut ports) = (Conntrack::open()?, BTreeSet::new());
    for family in [Family::V4, Family::V6] {
        conntrack.for_each(family, None, |flow, _| {
            ports.extend(flow.snat_ports.filter(|_| flow.is_udp).map(|(_, port)| port));
        })?;
    }
    Ok(ports)
}

/// Returns the dump filters needed to find the flows of `addresses` at each of `ends`. A `None`
/// entry means a full dump.
fn dump_filters(
    family: Family,
    addresses: &BTreeSet<IpAddr>,
    ends: &[fn(Ipv4Addr) -> FlowFilter],
) -> Vec<Option<FlowFilter>> {
    let own = addresses.iter().filter(|address| family.has(**address));
    let each = own.map(|address| match address {
        IpAddr::V4(four) => Some(*four),
        IpAddr::V6(_) => None,
    });
    let is_cheaper = |each: &Vec<Ipv4Addr>| {
        let extra_dumps = (each.len() * ends.len()).saturating_sub(1);
        let is_large = |table: TableUsage| table.used > extra_dumps * ENTRIES_PER_DUMP;
        extra_dumps == 0
            || each.len() <= MAX_FILTERED_DUMPS && TableUsage::read().is_none_or(is_large)
    };
    match each.collect::<Option<Vec<_>>>().filter(is_cheaper) {
        Some(each) => {
            ends.iter().flat_map(|end| each.iter().map(|address| Some(end(*address)))).collect()
        }
        None => vec![None],
    }
}

/// Deletes all flows from or to these addresses and returns their number.
fn delete_all_for(conntrack: &Conntrack, exited: &BTreeSet<IpAddr>) -> io::Result<usize> {
    if TableUsage::read().is_some_and(|table| table.used == 0) {
        return Ok(0);
    }
    let mut found = Vec::new();
    for family in [Family::V4, Family::V6] {
        for which in dump_filters(family, exited, &[FlowFilter::From, FlowFilter::To]) {
            conntrack.for_each(family, which, |flow, name| {
                if exited.contains(&flow.from) && !flow.is_foreign || exited.contains(&flow.to) {
                    found.push((family, name));
                }
            })?;
        }
    }
    found.iter().try_for_each(|(family, name)| conntrack.delete(*family, name))?;
    Ok(found.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::desired::Protocol;

    fn set(addresses: &[u8]) -> BTreeSet<IpAddr> {
        addresses.iter().map(|last| Ipv4Addr::new(10, 0, 0, *last).into()).collect()
    }

    /// Returns a state in which .5 accepts connections, .6 is stopping, .7 is on an unresponsive
    /// node and .9 is on an unreachable node.
    fn state() -> State {
        let destinations = Destinations {
            subnets: BTreeSet::from(["10.0.0.0/24".parse().unwrap()]),
            gateways: set(&[1]),
            // .9 remains an endpoint because its service has no other.
            endpoints: set(&[5, 9]),
            containers: set(&[5, 6, 7, 9]),
            unresponsive: set(&[7, 9]),
            ..Destinations::default()
        };
        let removed_subnets = BTreeSet::from(["10.9.0.0/24".parse().unwrap()]);
        State {
            destinations,
            removed_subnets,
            unreachable: set(&[9]),
            is_recovered: true,
            ..State::default()
        }
    }

    #[test]
    fn deletes_stale_flows() {
        // (destination, UDP, reply seen, deleted)
        for (address, is_udp, seen_reply, is_deleted) in [
            ([10, 0, 0, 5], true, true, false),
            ([10, 0, 0, 5], false, false, false),
            // A stopping container may drain its connections, and still responds to pending ones.
            ([10, 0, 0, 6], false, true, false),
            ([10, 0, 0, 6], false, false, false),
            ([10, 0, 0, 6], true, true, true),
            // An unresponsive node may or may not still serve traffic.
            ([10, 0, 0, 7], false, true, false),
            ([10, 0, 0, 7], false, false, true),
            ([10, 0, 0, 8], false, true, true),
            ([10, 0, 0, 8], true, true, true),
            ([10, 9, 0, 5], false, true, true),
            ([10, 0, 0, 9], false, true, true),
            // DNS queries go to the gateway.
            ([10, 0, 0, 1], true, true, false),
            // Not one of the engine's networks.
            ([172, 17, 0, 2], false, true, false),
        ] {
            let to = address.into();
            let flow = Flow {
                from: [9, 9, 9, 9].into(),
                to,
                is_udp,
                seen_reply,
                is_dnat: true,
                ports: Some((53, 53)),
                // A service VIP.
                original_dst: [10, 0, 0, 2].into(),
                snat_ports: None,
                is_foreign: false,
                mark: 0,
            };
            assert_eq!(!state().should_keep(&flow), is_deleted, "{flow:?}");
            // Flows without DNAT cannot move to another endpoint.
            assert!(state().should_keep(&Flow { is_dnat: false, ..flow }), "{flow:?}");
        }
    }

    #[test]
    fn deletes_cross_network_flows_and_those_without_return_path() {
        let mut state = state();
        state.destinations.subnets.insert("10.1.0.0/24".parse().unwrap());
        state.destinations.marks.insert(MARK | 1);
        state.destinations.remote = set(&[7]);
        for (from, to, mark, stays) in [
            ([9, 9, 9, 9], [10, 0, 0, 5], MARK | 1, true),
            ([9, 9, 9, 9], [10, 0, 0, 5], MARK | 2, false),
            ([9, 9, 9, 9], [10, 0, 0, 5], 2, true),
            ([10, 0, 0, 5], [10, 0, 0, 6], 0, true),
            ([10, 0, 0, 5], [10, 1, 0, 6], 0, false),
            // Forwarded from a published port on another node.
            ([10, 0, 0, 7], [10, 1, 0, 6], 0, true),
            ([10, 0, 0, 5], [10, 1, 0, 6], MARK | 1, true),
        ] {
            let flow = Flow {
                from: from.into(),
                to: to.into(),
                original_dst: to.into(),
                ports: None,
                snat_ports: None,
                is_udp: false,
                seen_reply: true,
                is_dnat: false,
                is_foreign: false,
                mark,
            };
            assert_eq!(state.should_keep(&flow), stays, "{flow:?}");
        }
        let alone = Destinations { marks: BTreeSet::new(), ..state.destinations.clone() };
        assert_eq!(alone.stale_since(&state.destinations), ScanScope::All);
    }

    /// Otherwise an attacker could free the flow's port and take it over.
    #[test]
    fn keeps_flow_when_port_is_published_for_other_protocol() {
        let flow = Flow {
            from: [10, 0, 0, 5].into(),
            to: [9, 9, 9, 9].into(),
            original_dst: [9, 9, 9, 9].into(),
            ports: None,
            snat_ports: Some((40_000, 40_000)),
            is_udp: true,
            seen_reply: true,
            is_dnat: false,
            is_foreign: false,
            mark: 0,
        };
        for (protocol, stays) in [(Protocol::Tcp, true), (Protocol::Udp, false)] {
            let mut state = state();
            state.destinations.published.insert((protocol, 40_000.into()));
            assert_eq!(state.should_keep(&flow), stays, "{protocol}");
        }
    }

    #[test]
    fn scans_only_removed_destinations() {
        let now = state().destinations;
        assert!(now.stale_since(&now).is_none());
        let without = |gone: &[u8]| {
            let stays = &now.containers - &set(gone);
            Destinations { endpoints: &now.endpoints & &stays, containers: stays, ..now.clone() }
        };
        assert!(now.stale_since(&without(&[5])).is_none(), "adding an endpoint needs no scan");
        assert_eq!(without(&[5]).stale_since(&now), ScanScope::Addresses(set(&[5])));
        let responsive = Destinations { unresponsive: set(&[]), ..now.clone() };
        assert_eq!(
            now.stale_since(&responsive),
            ScanScope::Addresses(set(&[7, 9])),
            "their nodes became unresponsive"
        );
        // Flows may have started while the agent was stopped.
        assert_eq!(now.stale_since(&Destinations::default()), ScanScope::All);
        assert_eq!(Destinations::default().stale_since(&now), ScanScope::All);
        let mut scan = ScanScope::default();
        scan.add(ScanScope::Addresses(set(&[1, 2, 3])));
        scan.add(ScanScope::Addresses(set(&[3, 4])));
        assert_eq!(scan, ScanScope::Addresses(set(&[1, 2, 3, 4])));
        scan.add(ScanScope::Addresses(
            (10..20).map(|last| IpAddr::from([10, 0, 0, last])).collect(),
        ));
        assert_eq!(scan, ScanScope::All, "a full scan is cheaper");
    }
}
