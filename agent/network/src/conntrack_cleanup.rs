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
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use ipnet::IpNet;
use tokio::sync::Notify;

pub(crate) use self::destinations::Places;
use crate::kernel::conntrack::{Conntrack, Flow, Name, Which};
use crate::model::firewall::Family;
use crate::model::marks::{MARK, MARK_MASK};

/// Maximum number of addresses to query with filtered dumps. Beyond this, one full dump is cheaper.
const MOST: usize = 8;

/// Tracks valid flow destinations and deletes stale conntrack entries.
#[derive(Clone, Default)]
pub(crate) struct Flows {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    wake: Notify,
    /// Held while the flows of exited containers are deleted.
    forgetting: Mutex<()>,
    /// Set after warning that the kernel cannot abort connections.
    warned: OnceLock<()>,
}

/// The set of flows to check.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Look {
    /// Flows forwarded to these addresses.
    At(BTreeSet<IpAddr>),
    All,
}

impl Default for Look {
    fn default() -> Self {
        Self::At(BTreeSet::new())
    }
}

impl Look {
    fn add(&mut self, more: Self) {
        *self = match (std::mem::take(self), more) {
            (Self::At(some), Self::At(more)) if some.len() + more.len() <= MOST => {
                Self::At(&some | &more)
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
    look: Look,
    places: Places,
    /// Removed subnets whose flows are awaiting cleanup.
    gone: BTreeSet<IpNet>,
    /// Addresses of exited containers whose flows are awaiting cleanup. They may already have been
    /// reassigned.
    ended: BTreeSet<IpAddr>,
    /// (port, endpoint) pairs awaiting cleanup, where the endpoint remains but the port is no
    /// longer published to it.
    unpublished: BTreeSet<(u16, IpAddr)>,
    /// Containers on unresponsive nodes whose hosts are also unreachable.
    given_up: BTreeSet<IpAddr>,
    /// The node's addresses at the last full scan. Excludes loopback addresses, which no rule
    /// forwards.
    addresses: BTreeSet<IpAddr>,
    /// Whether all containers from the previous run are known.
    is_whole: bool,
}

impl State {
    fn is_on_network(&self, address: &IpAddr) -> bool {
        self.places.subnets.iter().chain(&self.gone).any(|subnet| subnet.contains(address))
    }

    fn keep(&self, flow: &Flow) -> bool {
        if flow.mark & MARK_MASK == MARK && !self.places.marks.contains(&flow.mark) {
            return false;
        }
        if !flow.is_led {
            return !self.places.has_wrong_port(flow)
                && !self.places.is_between_networks(flow)
                && !self.places.passes_by_its_way(flow, &self.addresses);
        }
        let is_gone = self.given_up.contains(&flow.to)
            || self.gone.iter().any(|subnet| subnet.contains(&flow.to));
        let port = self.places.published_port(flow).filter(|_| !flow.is_udp);
        !is_gone
            && !port.is_some_and(|port| self.unpublished.contains(&(port, flow.to)))
            && !self.places.is_astray(flow)
            && self.places.keep(flow.to, flow.is_udp, flow.is_answered)
    }
}

impl Flows {
    /// Deletes stale flows whenever a change may have caused some. Never returns.
    pub(crate) async fn run(self) {
        loop {
            self.shared.wake.notified().await;
            let flows = self.clone();
            // On failure, the entries eventually expire.
            match tokio::task::spawn_blocking(move || flows.forget()).await {
                Ok(Ok(count)) => tracing::debug!(count, "deleted stale conntrack entries"),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot delete stale conntrack entries");
                }
                Err(error) => tracing::error!(%error, "conntrack cleanup task failed"),
            }
        }
    }

    pub(crate) fn follow(&self, places: Places) {
        let mut state = self.state();
        let state = &mut *state;
        state.given_up.retain(|container| places.silent.contains(container));
        state.gone.retain(|subnet| !places.subnets.contains(subnet));
        let before = std::mem::replace(&mut state.places, places);
        let mut lost = state.places.lost_since(&before);
        state.unpublished.retain(|way| !state.places.streams.contains(way));
        state.unpublished.extend(state.places.unpublished_since(&before));
        state.ended.extend(state.places.ended_since(&before));
        if let Look::At(places) = &mut lost {
            places.retain(|address| !state.ended.contains(address));
        }
        if !lost.is_none() || !state.ended.is_empty() {
            state.gone.extend(before.subnets.difference(&state.places.subnets).copied());
            state.look.add(lost);
            self.shared.wake.notify_one();
        }
    }

    /// Marks addresses whose containers exited without this appearing in a desired state.
    pub(crate) fn end(&self, addresses: BTreeSet<IpAddr>) {
        self.state().ended.extend(addresses);
    }

    /// Schedules cleanup for detached addresses that are not in the desired state. They may have
    /// started flows since they were removed from it.
    pub(crate) fn detached<'a>(&self, addresses: impl Iterator<Item = &'a IpAddr>) {
        let mut state = self.state();
        let State { places, ended, is_whole, .. } = &mut *state;
        ended.extend(addresses.filter(|one| *is_whole && !places.containers.contains(one)));
        if !ended.is_empty() {
            self.shared.wake.notify_one();
        }
    }

    /// Enables cleanup, once all existing containers are known.
    pub(crate) fn begin(&self) {
        self.state().is_whole = true;
        self.look_at_all();
    }

    /// Schedules a full scan, for example after the firewall rules were briefly missing.
    pub(crate) fn look_at_all(&self) {
        self.state().look = Look::All;
        self.shared.wake.notify_one();
    }

    /// Marks containers as unreachable and schedules deletion of the flows forwarded to them.
    pub(crate) fn give_up(&self, containers: &BTreeSet<IpAddr>) {
        let mut state = self.state();
        state.given_up.extend(containers);
        state.look.add(Look::At(containers.clone()));
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Counts flows per container address. A flow between two containers counts toward its
    /// initiator.
    pub(crate) fn holders(&self) -> io::Result<BTreeMap<IpAddr, usize>> {
        let mut holders = BTreeMap::new();
        self.each_held(|_, holder, _| *holders.entry(holder).or_default() += 1)?;
        Ok(holders)
    }

    /// Deletes up to `count` flows of the given containers.
    pub(crate) fn relieve(&self, of: &BTreeSet<IpAddr>, count: usize) -> io::Result<()> {
        let mut found = Vec::new();
        self.each_held(|family, holder, name| {
            if found.len() < count && of.contains(&holder) {
                found.push((family, name));
            }
        })?;
        let conntrack = Conntrack::open()?;
        found.iter().try_for_each(|(family, name)| conntrack.forget(*family, name))
    }

    fn each_held(&self, mut look: impl FnMut(Family, IpAddr, Name)) -> io::Result<()> {
        let places = self.state().places.clone();
        let is_container = |address: &IpAddr| {
            !places.gateways.contains(address)
                && places.subnets.iter().any(|subnet| subnet.contains(address))
        };
        let conntrack = Conntrack::open()?;
        for family in [Family::V4, Family::V6] {
            if !places.subnets.iter().any(|subnet| family.has(subnet.addr())) {
                continue;
            }
            conntrack.each(family, None, |flow, name| {
                if let Some(holder) = [flow.from, flow.to].into_iter().find(is_container) {
                    look(family, holder, name);
                }
            })?;
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the pending cleanup and returns the number of deleted flows.
    fn forget(&self) -> io::Result<usize> {
        let (look, gone, unpublished) = {
            let mut state = self.state();
            if !state.is_whole {
                return Ok(0);
            }
            (std::mem::take(&mut state.look), state.gone.clone(), state.unpublished.clone())
        };
        let forgotten = self.forget_ended().and_then(|sent| Ok(sent + self.forget_some(&look)?));
        let mut state = self.state();
        match &forgotten {
            Ok(_) => {
                state.gone.retain(|subnet| !gone.contains(subnet));
                state.unpublished.retain(|way| !unpublished.contains(way));
            }
            // Retry in the next pass.
            Err(_) => state.look.add(look),
        }
        forgotten
    }

    /// Deletes the old flows of reassigned addresses now. A later cleanup would also delete the new
    /// owner's flows.
    pub(crate) async fn make_way(&self) {
        let is_taken_over = {
            let state = self.state();
            let own = state.places.own.iter().map(|(address, _)| address);
            own.chain(&state.places.elsewhere).any(|address| state.ended.contains(address))
        };
        let flows = self.clone();
        if is_taken_over
            && let Ok(Err(error)) = tokio::task::spawn_blocking(move || flows.forget_ended()).await
        {
            tracing::warn!(%error, "cannot delete conntrack entries of the previous container with this address");
        }
    }

    fn forget_ended(&self) -> io::Result<usize> {
        let _alone = self.shared.forgetting.lock().unwrap_or_else(PoisonError::into_inner);
        let ended = self.state().ended.clone();
        let peers = ended.iter().filter(|address| self.state().is_on_network(address));
        if let Err(error) = sockets::abort(&peers.copied().collect()) {
            self.shared.warned.get_or_init(|| {
                tracing::warn!(%error, "cannot abort the host's connections to exited containers");
            });
        }
        let forgotten = forget_all_of(&ended);
        // Do not retry after a failure, because the addresses may have new owners by then.
        self.state().ended.retain(|address| !ended.contains(address));
        forgotten
    }

    fn forget_some(&self, look: &Look) -> io::Result<usize> {
        let conntrack = Conntrack::open()?;
        if *look == Look::All {
            let addresses = crate::kernel::link::own_addresses().map_err(io::Error::other)?;
            self.state().addresses = addresses;
        }
        let mut count = 0;
        for family in [Family::V4, Family::V6] {
            let has_some = {
                let state = self.state();
                let mut subnets = state.places.subnets.iter().chain(&state.gone);
                subnets.any(|subnet| family.has(subnet.addr()))
            };
            match look {
                _ if !has_some => {}
                Look::All => count += self.forget_of(&conntrack, family, None)?,
                Look::At(places) => {
                    for which in readings(family, places, &[Which::LedTo]) {
                        count += self.forget_of(&conntrack, family, which)?;
                    }
                }
            }
        }
        Ok(count)
    }

    fn forget_of(
        &self,
        conntrack: &Conntrack,
        family: Family,
        which: Option<Which>,
    ) -> io::Result<usize> {
        let mut found = Vec::new();
        conntrack.each(family, which, |flow, name| {
            if !self.state().keep(&flow) {
                found.push((flow, name));
            }
        })?;
        // Check again, because the state may have changed during the dump.
        found.retain(|(flow, _)| !self.state().keep(flow));
        found.iter().try_for_each(|(_, name)| conntrack.forget(family, name))?;
        Ok(found.len())
    }
}

/// Returns the host ports that masqueraded UDP flows use as their source.
pub(crate) fn udp_source_ports() -> io::Result<BTreeSet<u16>> {
    let (conntrack, mut ports) = (Conntrack::open()?, BTreeSet::new());
    for family in [Family::V4, Family::V6] {
        conntrack.each(family, None, |flow, _| {
            ports.extend(flow.left_by.filter(|_| flow.is_udp).map(|(_, port)| port));
        })?;
    }
    Ok(ports)
}

/// Returns the dump filters needed to find the flows of `addresses` at each of `ends`. A `None`
/// entry means a full dump.
fn readings(
    family: Family,
    addresses: &BTreeSet<IpAddr>,
    ends: &[fn(Ipv4Addr) -> Which],
) -> Vec<Option<Which>> {
    let own = addresses.iter().filter(|address| family.has(**address));
    let each = own.map(|address| match address {
        IpAddr::V4(four) => Some(*four),
        IpAddr::V6(_) => None,
    });
    match each.collect::<Option<Vec<_>>>().filter(|each| each.len() <= MOST) {
        Some(each) => {
            ends.iter().flat_map(|end| each.iter().map(|address| Some(end(*address)))).collect()
        }
        None => vec![None],
    }
}

/// Deletes all flows from or to these addresses and returns their number.
fn forget_all_of(ended: &BTreeSet<IpAddr>) -> io::Result<usize> {
    let conntrack = Conntrack::open()?;
    let mut found = Vec::new();
    for family in [Family::V4, Family::V6] {
        for which in readings(family, ended, &[Which::From, Which::LedTo]) {
            conntrack.each(family, which, |flow, name| {
                if ended.contains(&flow.from) && !flow.is_foreign || ended.contains(&flow.to) {
                    found.push((family, name));
                }
            })?;
        }
    }
    found.iter().try_for_each(|(family, name)| conntrack.forget(*family, name))?;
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
        let places = Places {
            subnets: BTreeSet::from(["10.0.0.0/24".parse().unwrap()]),
            gateways: set(&[1]),
            // .9 remains an endpoint because its service has no other.
            endpoints: set(&[5, 9]),
            containers: set(&[5, 6, 7, 9]),
            silent: set(&[7, 9]),
            ..Places::default()
        };
        let gone = BTreeSet::from(["10.9.0.0/24".parse().unwrap()]);
        State { places, gone, given_up: set(&[9]), is_whole: true, ..State::default() }
    }

    #[test]
    fn deletes_stale_flows() {
        // (destination, UDP, reply seen, deleted)
        for (address, is_udp, is_answered, is_forgotten) in [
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
                is_answered,
                is_led: true,
                ports: Some((53, 53)),
                // A service VIP.
                asked: [10, 0, 0, 2].into(),
                left_by: None,
                is_foreign: false,
                mark: 0,
            };
            assert_eq!(!state().keep(&flow), is_forgotten, "{flow:?}");
            // Flows without DNAT cannot move to another endpoint.
            assert!(state().keep(&Flow { is_led: false, ..flow }), "{flow:?}");
        }
    }

    #[test]
    fn deletes_cross_network_flows_and_those_without_return_path() {
        let mut state = state();
        state.places.subnets.insert("10.1.0.0/24".parse().unwrap());
        state.places.marks.insert(MARK | 1);
        state.places.elsewhere = set(&[7]);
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
                asked: to.into(),
                ports: None,
                left_by: None,
                is_udp: false,
                is_answered: true,
                is_led: false,
                is_foreign: false,
                mark,
            };
            assert_eq!(state.keep(&flow), stays, "{flow:?}");
        }
        let alone = Places { marks: BTreeSet::new(), ..state.places.clone() };
        assert_eq!(alone.lost_since(&state.places), Look::All);
    }

    /// Otherwise an attacker could free the flow's port and take it over.
    #[test]
    fn keeps_flow_when_port_is_published_for_other_protocol() {
        let flow = Flow {
            from: [10, 0, 0, 5].into(),
            to: [9, 9, 9, 9].into(),
            asked: [9, 9, 9, 9].into(),
            ports: None,
            left_by: Some((40_000, 40_000)),
            is_udp: true,
            is_answered: true,
            is_led: false,
            is_foreign: false,
            mark: 0,
        };
        for (protocol, stays) in [(Protocol::Tcp, true), (Protocol::Udp, false)] {
            let mut state = state();
            state.places.published.insert((protocol, 40_000));
            assert_eq!(state.keep(&flow), stays, "{protocol}");
        }
    }

    #[test]
    fn scans_only_removed_destinations() {
        let now = state().places;
        assert!(now.lost_since(&now).is_none());
        let without = |gone: &[u8]| {
            let stays = &now.containers - &set(gone);
            Places { endpoints: &now.endpoints & &stays, containers: stays, ..now.clone() }
        };
        assert!(now.lost_since(&without(&[5])).is_none(), "adding an endpoint needs no scan");
        assert_eq!(without(&[5]).lost_since(&now), Look::At(set(&[5])));
        let heard = Places { silent: set(&[]), ..now.clone() };
        assert_eq!(now.lost_since(&heard), Look::At(set(&[7, 9])), "their nodes became unresponsive");
        // Flows may have started while the agent was stopped.
        assert_eq!(now.lost_since(&Places::default()), Look::All);
        assert_eq!(Places::default().lost_since(&now), Look::All);
        let mut look = Look::default();
        look.add(Look::At(set(&[1, 2, 3])));
        look.add(Look::At(set(&[3, 4])));
        assert_eq!(look, Look::At(set(&[1, 2, 3, 4])));
        look.add(Look::At((10..20).map(|last| IpAddr::from([10, 0, 0, last])).collect()));
        assert_eq!(look, Look::All, "a full scan is cheaper");
    }
}
