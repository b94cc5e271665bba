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

mod census;
mod destinations;
mod sockets;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use shoal_lock::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::census::{Census, Dump};
pub(crate) use self::destinations::{DestinationIndex, Destinations};
use crate::journal::Journal;
use crate::kernel::conntrack::{Conntrack, Flow, FlowFilter, FlowKey, TableUsage};
use crate::model::collections::only_in;
use crate::model::conntrack_marks::{MARK, MARK_MASK};
use crate::model::firewall::Family;
use crate::model::port_range::PortRange;

/// Maximum number of filtered dumps in one cleanup. Beyond this, one full dump is cheaper.
const MAX_FILTERED_DUMPS: usize = 16;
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
    /// Held while flows are deleted. The socket stays open, because closing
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
        match (&mut *self, more) {
            (Self::Addresses(some), Self::Addresses(more)) => some.extend(more),
            _ => *self = Self::All,
        }
    }

    fn includes(&self, flow: &Flow) -> bool {
        match self {
            Self::Addresses(addresses) => addresses.contains(&flow.to),
            Self::All => true,
        }
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Default)]
struct State {
    /// The flows that the next cleanup checks, in addition to those of `exited`.
    scan: ScanScope,
    destinations: Destinations,
    /// Removed subnets whose flows are awaiting cleanup.
    removed_subnets: BTreeSet<IpNet>,
    /// Addresses of exited containers whose flows are awaiting cleanup. They may already have been
    /// reassigned.
    exited: BTreeSet<IpAddr>,
    /// The saved copy of `exited`. The flows outlive the agent.
    saved_exits: Option<Journal<IpAddr>>,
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
    census: Census,
    /// Whether the pending cleanup follows a failed node or a change of published ports.
    is_urgent: bool,
}

impl State {
    fn save_exits(&mut self) {
        if let Some(saved) = &mut self.saved_exits {
            saved.set(self.exited.iter().copied().collect());
        }
    }

    /// Returns the time until which the pending cleanup may wait, or `None` if it is urgent.
    fn deadline(&self) -> Option<Instant> {
        let ScanScope::Addresses(addresses) = &self.scan else { return None };
        self.census.deadline(addresses.iter().chain(&self.exited)).filter(|_| !self.is_urgent)
    }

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

    /// Returns whether the flow is still valid. The module documentation lists the cases in which
    /// it is not.
    fn should_keep(&self, flow: &Flow) -> bool {
        let replies_through_peer = flow.mark & MARK_MASK == MARK;
        if replies_through_peer && !self.destinations.marks.contains(&flow.mark) {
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
        let is_stale = is_gone
            || port.is_some_and(|port| self.is_unpublished(port, flow.to))
            || self.destinations.has_stale_mapping(flow);
        !is_stale && self.destinations.should_keep(flow.to, flow.is_udp, flow.seen_reply)
    }
}

impl FlowCleaner {
    /// Creates a cleaner that also finishes the cleanups that a previous run has left in `file`.
    pub(crate) fn open(file: PathBuf) -> Self {
        let cleaner = Self::default();
        let saved = Journal::<IpAddr>::open(file);
        cleaner.state().exited = saved.get().iter().copied().collect();
        cleaner.state().saved_exits = Some(saved);
        cleaner
    }

    /// Deletes stale flows whenever a change may have caused some. Never returns.
    pub(crate) async fn run(self) {
        loop {
            self.shared.wake.notified().await;
            // Wait while the cleanup may be postponed. Each change can move the deadline.
            while let Some(deadline) = self.deadline().filter(|time| *time > Instant::now()) {
                let _ = tokio::time::timeout_at(deadline.into(), self.shared.wake.notified()).await;
            }

            let flows = self.clone();
            let started = Instant::now();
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

    fn deadline(&self) -> Option<Instant> {
        self.state().deadline()
    }

    /// Replaces the valid destinations, and schedules a cleanup if that may leave stale flows.
    pub(crate) fn update(&self, destinations: Destinations) {
        let mut state = self.state();
        let state = &mut *state;
        state.unreachable.retain(|container| destinations.unresponsive.contains(container));
        state.removed_subnets.retain(|subnet| !destinations.subnets.contains(subnet));

        let before = std::mem::replace(&mut state.destinations, destinations);
        let mut stale = state.destinations.stale_since(&before);
        state.unpublished.retain(|mapping| !state.destinations.streams.contains(mapping));
        state.unpublished.extend(state.destinations.unpublished_since(&before));
        state.exited.extend(state.destinations.exited_since(&before));
        state.save_exits();

        let has_removed_udp_mapping =
            only_in(&before.udp_mappings, &state.destinations.udp_mappings).next().is_some();
        state.is_urgent |= !state.unpublished.is_empty() || has_removed_udp_mapping;

        // Every sweep covers the exited addresses, so the scan need not list them.
        if let ScanScope::Addresses(addresses) = &mut stale {
            addresses.retain(|address| !state.exited.contains(address));
        }
        if !stale.is_empty() || !state.exited.is_empty() {
            state
                .removed_subnets
                .extend(before.subnets.difference(&state.destinations.subnets).copied());
            state.scan.add(stale);
            self.shared.wake.notify_one();
        }
    }

    /// Marks addresses whose containers exited without this appearing in a desired state.
    pub(crate) fn mark_exited(&self, addresses: BTreeSet<IpAddr>) {
        let mut state = self.state();
        state.exited.extend(addresses);
        state.save_exits();
    }

    /// Schedules cleanup for detached addresses that are not in the desired state. They may have
    /// started flows since they were removed from it.
    pub(crate) fn mark_detached<'a>(&self, addresses: impl Iterator<Item = &'a IpAddr>) {
        let mut state = self.state();
        let State { destinations, exited, is_recovered, .. } = &mut *state;
        if *is_recovered {
            exited.extend(addresses.filter(|address| !destinations.containers.contains(*address)));
        }
        if !exited.is_empty() {
            state.save_exits();
            self.shared.wake.notify_one();
        }
    }

    /// Returns whether the flows of the previous owner of `address` still have to be deleted.
    pub(crate) fn is_pending(&self, address: IpAddr) -> bool {
        self.state().exited.contains(&address)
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
        state.is_urgent = true;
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
    pub(crate) fn evict(&self, containers: &BTreeSet<IpAddr>, count: usize) -> io::Result<()> {
        let mut found = Vec::new();
        self.for_each_container_flow(|family, holder, key| {
            if found.len() < count && containers.contains(&holder) {
                found.push((family, key));
            }
        })?;
        let conntrack = Conntrack::open()?;
        found.iter().try_for_each(|(family, key)| conntrack.delete(*family, key))
    }

    fn for_each_container_flow(
        &self,
        mut visit: impl FnMut(Family, IpAddr, FlowKey),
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
            conntrack.for_each(family, None, |flow, key| {
                if let Some(holder) = [flow.from, flow.to].into_iter().find(is_container) {
                    visit(family, holder, key);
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
        let (scan, removed_subnets, unpublished) = {
            let mut state = self.state();
            if !state.is_recovered {
                return Ok(0);
            }
            state.is_urgent = false;
            (
                std::mem::take(&mut state.scan),
                state.removed_subnets.clone(),
                state.unpublished.clone(),
            )
        };

        let deleted = self.sweep(&scan);
        let mut state = self.state();
        match &deleted {
            Ok(_) => {
                state.removed_subnets.retain(|subnet| !removed_subnets.contains(subnet));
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
            let Destinations { local, remote, .. } = &state.destinations;
            local.iter().any(|(address, _)| state.exited.contains(address))
                || state.exited.iter().any(|address| remote.contains(address))
        };
        let flows = self.clone();
        // With an empty scope, the sweep deletes only the flows of exited containers.
        if is_taken_over
            && let Ok(Err(error)) =
                shoal_spawn::blocking(move || flows.sweep(&ScanScope::default())).await
        {
            tracing::warn!(%error, "cannot delete conntrack entries of the previous container with this address");
        }
    }

    /// Deletes the flows of exited containers and the stale flows in `scan`. Returns their number.
    fn sweep(&self, scan: &ScanScope) -> io::Result<usize> {
        let mut socket = self.shared.cleanup_lock.lock();
        let exited = self.state().exited.clone();
        let peers = exited.iter().filter(|address| self.state().is_on_network(address));
        if let Err(error) = sockets::abort(&peers.copied().collect()) {
            self.shared.warned.get_or_init(|| {
                tracing::warn!(%error, "cannot abort the host's connections to exited containers");
            });
        }

        let deleted = socket.take().map_or_else(Conntrack::open, Ok).and_then(|conntrack| {
            if *scan == ScanScope::All {
                let addresses =
                    crate::kernel::link::host_addresses(|_| true).map_err(io::Error::other)?;
                self.state().addresses = addresses;
            }
            let count = self.sweep_family(&conntrack, Family::V4, &exited, scan)?
                + self.sweep_family(&conntrack, Family::V6, &exited, scan)?;
            // Reuse the socket only on success. After an error, it may hold unread responses.
            *socket = Some(conntrack);
            Ok(count)
        });

        // Do not retry after a failure, because the addresses may have new owners by then.
        let mut state = self.state();
        state.exited.retain(|address| !exited.contains(address));
        state.save_exits();
        deleted
    }

    fn sweep_family(
        &self,
        conntrack: &Conntrack,
        family: Family,
        exited: &BTreeSet<IpAddr>,
        scan: &ScanScope,
    ) -> io::Result<usize> {
        let has_subnets = {
            let state = self.state();
            let mut subnets = state.destinations.subnets.iter().chain(&state.removed_subnets);
            subnets.any(|subnet| family.has(subnet.addr()))
        };
        // In a family without networks, only the flows of exited containers are checked.
        let scan = if has_subnets { scan } else { &ScanScope::default() };

        let has_exited = |flow: &Flow| {
            let is_from_exited = exited.contains(&flow.from) && !flow.is_foreign;
            is_from_exited || exited.contains(&flow.to)
        };
        let is_unwanted = |flow: &Flow| scan.includes(flow) && !self.state().should_keep(flow);
        let is_stale = |flow: &Flow| has_exited(flow) || is_unwanted(flow);

        let containers = self.state().destinations.containers.clone();
        let mut stale_flows = Vec::new();
        let mut has_movable = false;

        for filter in dump_filters(family, exited, scan) {
            let started = Instant::now();
            let mut with_flows = BTreeSet::new();
            conntrack.for_each(family, filter, |flow, key| {
                with_flows.extend(
                    [flow.from, flow.to].into_iter().filter(|address| containers.contains(address)),
                );
                has_movable |= flow.is_dnat && flow.is_udp && containers.contains(&flow.to);
                if is_stale(&flow) {
                    let can_move = flow.is_udp || !flow.seen_reply;
                    has_movable |= flow.is_dnat && can_move && !exited.contains(&flow.from);
                    stale_flows.push((flow, key));
                }
            })?;

            // Only a full dump shows which containers have no flows.
            if filter.is_none() {
                let has_stale_flows = !stale_flows.is_empty();
                let dump =
                    Dump { started, duration: started.elapsed(), with_flows, has_stale_flows };
                self.state().census.record(family, dump);
            }
        }

        // Discard the census, because movable flows may select any endpoint next, such as the next
        // task that an update stops.
        if has_movable {
            self.state().census = Census::default();
        }

        // Check again, because the state may have changed during the dump.
        stale_flows.retain(|(flow, _)| is_stale(flow));
        stale_flows.iter().try_for_each(|(_, key)| conntrack.delete(family, key))?;
        Ok(stale_flows.len())
    }
}

/// Returns the host ports that masqueraded UDP flows use as their source.
pub(crate) fn udp_source_ports() -> io::Result<BTreeSet<u16>> {
    let conntrack = Conntrack::open()?;
    let mut ports = BTreeSet::new();
    for family in [Family::V4, Family::V6] {
        conntrack.for_each(family, None, |flow, _| {
            ports.extend(flow.snat_ports.filter(|_| flow.is_udp).map(|(_, port)| port));
        })?;
    }
    Ok(ports)
}

/// Returns the dumps that find the flows of `exited` and those in `scan`. `None` is a full dump.
fn dump_filters(
    family: Family,
    exited: &BTreeSet<IpAddr>,
    scan: &ScanScope,
) -> Vec<Option<FlowFilter>> {
    let entries = TableUsage::read().map_or(usize::MAX, |table| table.used);
    if entries == 0 {
        return Vec::new();
    }
    let ScanScope::Addresses(scanned) = scan else { return vec![None] };

    let mut filters = Vec::new();
    for address in exited.union(scanned).filter(|address| family.has(**address)) {
        // Dump filters work only for IPv4.
        let IpAddr::V4(ipv4) = *address else { return vec![None] };
        filters.push(Some(FlowFilter::To(ipv4)));
        if exited.contains(address) {
            filters.push(Some(FlowFilter::From(ipv4)));
        }
    }

    let is_cheaper =
        filters.len() <= MAX_FILTERED_DUMPS && entries > filters.len() * ENTRIES_PER_DUMP;
    if is_cheaper { filters } else { vec![None] }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::desired::Protocol;

    fn set<C: FromIterator<IpAddr>>(addresses: &[u8]) -> C {
        addresses.iter().map(|last| IpAddr::from([10, 0, 0, *last])).collect()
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
        assert!(now.stale_since(&now).is_empty());
        let without = |gone: &[u8]| Destinations {
            endpoints: now.endpoints.clone().relative_complement(set(gone)),
            containers: now.containers.clone().relative_complement(set(gone)),
            ..now.clone()
        };
        assert!(now.stale_since(&without(&[5])).is_empty(), "adding an endpoint needs no scan");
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
    }

    #[test]
    fn postpones_cleanup_only_for_containers_without_flows() {
        let (flows, now) = (FlowCleaner::default(), Instant::now());
        flows.mark_exited(set(&[6]));
        assert_eq!(flows.deadline(), None, "nothing is known about the flows");
        let duration = Duration::from_secs(1);
        let dump = Dump { started: now, duration, with_flows: set(&[5]), has_stale_flows: false };
        flows.state().census.record(Family::V4, dump);
        assert_eq!(flows.deadline(), Some(now + Duration::from_secs(3)));
        for scan in [ScanScope::All, ScanScope::Addresses(set(&[5, 7]))] {
            flows.state().scan = scan;
            assert_eq!(flows.deadline(), None);
        }
        flows.state().scan = ScanScope::default();
        flows.mark_unreachable(&set(&[7]));
        assert_eq!(flows.deadline(), None, "a failover does not wait");
    }
}
