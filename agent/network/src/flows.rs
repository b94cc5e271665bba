//! Flows that lead nowhere. The kernel remembers which endpoint a flow was led to for as long as packets
//! come, and sends the next one there whatever the rules say by then. A flow that can move is forgotten when
//! its endpoint leaves, and every one when its container is gone: the next packet finds another endpoint.
//! So a client whose node has died is served by its own second try, and one with an open connection is told
//! that it is over (RFC 9293, section 3.10.7.1) and does not wait in vain.
//!
//! A flow of datagrams never ends by itself, so it is forgotten when its published port leads there no more. No flow outlasts
//! the node that its replies go back by, and none between two networks the moment without rules in which it has begun.
//!
//! A flow that has left by a port which is published later is forgotten too: it would get what clients send there. So is
//! one of a server that has sent from its port before that led to it. And all flows of a container end
//! with it: who keeps sending would reach that port of the next one with its address.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ipnet::IpNet;
use tokio::sync::Notify;

use crate::conntrack::{Conntrack, Flow, Name, Which};
use crate::desired::{Desired, Network, Protocol};
use crate::masquerade::EPHEMERAL;
use crate::overlay::{MARK, MARK_MASK};
use crate::view::{Family, View};

/// Flows to more addresses than these are found by reading the whole table once.
const MOST: usize = 8;

/// Where flows can lead to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Places {
    /// Everything else is none of the engine's.
    subnets: BTreeSet<IpNet>,
    /// The node's own address on each.
    gateways: BTreeSet<IpAddr>,
    /// What takes new connections.
    endpoints: BTreeSet<IpAddr>,
    /// Containers of all nodes, as far as this one knows them.
    containers: BTreeSet<IpAddr>,
    /// Those of them on this node, each with its id.
    own: BTreeSet<(IpAddr, String)>,
    /// Those of them on other nodes.
    elsewhere: BTreeSet<IpAddr>,
    /// Those of them on nodes that the managers have not heard of.
    silent: BTreeSet<IpAddr>,
    /// As [`SourcePorts::published`](crate::masquerade::SourcePorts::published).
    published: BTreeSet<u16>,
    /// As [`SourcePorts::own`](crate::masquerade::SourcePorts::own).
    own_ports: BTreeSet<(IpAddr, u16)>,
    /// Where published UDP ports lead to, from whatever node.
    ways: BTreeSet<Way>,
    /// Of the other nodes.
    marks: BTreeSet<u32>,
}

/// From a published port to an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    /// The node's address; none: any.
    at: Option<IpAddr>,
    /// The node's port, and the endpoint's.
    ports: (u16, u16),
    to: IpAddr,
}

impl Places {
    pub(crate) fn of(desired: &Desired, views: &[View]) -> Self {
        let networks = || views.iter().flat_map(|view| &view.networks);
        let elsewhere = || views.iter().filter_map(|view| view.others.as_ref());
        let homes = || elsewhere().flat_map(|others| &others.homes);
        let is_silent = |node: &Ipv4Addr| {
            let peer = desired.overlay.as_ref().and_then(|others| others.peers.get(node));
            peer.is_some_and(|peer| peer.is_silent)
        };
        let silent = homes().filter(|(_, node)| is_silent(node));
        let dual: Vec<&Network> =
            desired.networks.iter().filter(|network| network.subnet6.is_some()).collect();
        let both = |address: &Ipv4Addr| {
            let second = dual.iter().find(|network| network.subnet.contains(address));
            let second = second.and_then(|network| network.second(*address)).map(IpAddr::V6);
            [Some(IpAddr::V4(*address)), second].into_iter().flatten()
        };
        let held = desired.held.iter().flat_map(both);
        let by_id = desired.containers.iter().flat_map(|container| {
            let addresses = container.attachments.iter().flat_map(|one| both(&one.address));
            addresses.map(|address| (address, container.id.clone()))
        });
        let own = views.iter().flat_map(|view| &view.own).copied();
        let ports = || views.iter().map(|view| &view.source_ports);
        let mut ways = BTreeSet::new();
        for service in &desired.services {
            for port in service.ports.iter().filter(|port| port.protocol == Protocol::Udp) {
                let (at, ports) = (port.at(), (port.published, port.target));
                let all = service.endpoints.iter().flat_map(|endpoint| endpoint.addresses.values());
                ways.extend(all.flat_map(both).map(|to| Way { at, ports, to }));
            }
        }
        Self {
            ways,
            marks: elsewhere().flat_map(|others| &others.marks).map(|(_, mark)| *mark).collect(),
            published: ports().flat_map(|ports| &ports.published).copied().collect(),
            own_ports: ports().flat_map(|ports| &ports.own).copied().collect(),
            subnets: networks().map(|network| network.subnet).collect(),
            gateways: networks().map(|network| network.gateway).collect(),
            endpoints: views.iter().flat_map(|view| &view.endpoints).copied().collect(),
            own: by_id.collect(),
            elsewhere: homes().map(|(address, _)| *address).collect(),
            containers: own.chain(held).chain(homes().map(|(address, _)| *address)).collect(),
            silent: silent.map(|(address, _)| *address).collect(),
        }
    }

    /// Where flows may lead to that must not any more.
    fn lost_since(&self, before: &Self) -> Look {
        let has_other_ports =
            !self.published.is_subset(&before.published) || self.own_ports != before.own_ports;
        if self.subnets != before.subnets || has_other_ports || !before.marks.is_subset(&self.marks)
        {
            return Look::All;
        }
        let left = before.endpoints.difference(&self.endpoints);
        let gone = before.containers.difference(&self.containers);
        let lost = left.chain(gone).chain(self.silent.difference(&before.silent));
        let closed = before.ways.difference(&self.ways).map(|way| &way.to);
        Look::At(lost.chain(closed).copied().collect())
    }

    /// Addresses whose containers have ended, here or elsewhere. Another may have one already.
    fn ended_since(&self, before: &Self) -> BTreeSet<IpAddr> {
        let come = self.own.difference(&before.own).map(|(address, _)| address);
        let replaced = come.filter(|address| before.elsewhere.contains(address));
        let own = before.own.difference(&self.own).map(|(address, _)| address);
        own.chain(replaced).chain(before.containers.difference(&self.containers)).copied().collect()
    }

    /// Whether a container's flow has left by another port than it would now. An open connection has had it first, and is
    /// with one client.
    fn has_wrong_port(&self, flow: &Flow) -> bool {
        let Some((own, left_by)) = flow.left_by else { return false };
        let is_container = |address| self.subnets.iter().any(|subnet| subnet.contains(address));
        if !is_container(&flow.from) || is_container(&flow.to) || !flow.is_udp && flow.is_answered {
            return false;
        }
        // Its container has ended while no engine was here.
        if flow.is_udp
            && !self.containers.contains(&flow.from)
            && !self.gateways.contains(&flow.from)
        {
            return true;
        }
        match flow.is_udp && self.own_ports.contains(&(flow.from, own)) {
            true => left_by != own,
            false => self.published.contains(&left_by) || !EPHEMERAL.contains(&left_by),
        }
    }

    /// Whether it is from a container here to one of another network, by that one's own address.
    fn is_between_networks(&self, flow: &Flow) -> bool {
        let network = |address| self.subnets.iter().find(|subnet| subnet.contains(address));
        let is_own =
            || self.containers.contains(&flow.from) && !self.elsewhere.contains(&flow.from);
        flow.mark & MARK_MASK != MARK
            && network(&flow.to).is_some_and(|to| !to.contains(&flow.from))
            && is_own()
    }

    /// Whether datagrams are led to an endpoint by a port of the node's that does not lead there.
    fn is_astray(&self, flow: &Flow) -> bool {
        let Flow { asked, to, ports: Some(ports), is_udp: true, .. } = *flow else { return false };
        let is_of_service =
            !self.gateways.contains(&asked) && self.subnets.iter().any(|one| one.contains(&asked));
        let leads = |at| self.ways.contains(&Way { at, ports, to });
        self.endpoints.contains(&to) && !is_of_service && !leads(None) && !leads(Some(asked))
    }

    /// Whether a flow that was led to that address stays.
    fn keep(&self, address: IpAddr, is_udp: bool, is_answered: bool) -> bool {
        if self.endpoints.contains(&address) || self.gateways.contains(&address) {
            return true;
        }
        if !self.containers.contains(&address) {
            return !self.subnets.iter().any(|subnet| subnet.contains(&address));
        }
        // A connection that is open ends with its container, or before; one that is asked for is answered
        // where there is somebody.
        !is_udp && (is_answered || !self.silent.contains(&address))
    }
}

/// Follows where flows can lead to.
#[derive(Clone, Default)]
pub(crate) struct Flows {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    wake: Notify,
    /// Held while flows of containers that have ended are forgotten.
    forgetting: Mutex<()>,
}

/// Which flows are to be looked at.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Look {
    /// Those that were led to these.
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
    /// Networks that have gone, until their flows have been looked at.
    gone: BTreeSet<IpNet>,
    /// Addresses whose containers have ended, until their flows have been looked at. Others may have them by then.
    ended: BTreeSet<IpAddr>,
    /// Containers on silent nodes whose hosts are gone.
    given_up: BTreeSet<IpAddr>,
    /// All that an engine before this one has left is known.
    is_whole: bool,
}

impl State {
    fn keep(&self, flow: &Flow) -> bool {
        if flow.mark & MARK_MASK == MARK && !self.places.marks.contains(&flow.mark) {
            return false;
        }
        if !flow.is_led {
            return !self.places.has_wrong_port(flow) && !self.places.is_between_networks(flow);
        }
        let is_gone = self.given_up.contains(&flow.to)
            || self.gone.iter().any(|subnet| subnet.contains(&flow.to));
        !is_gone
            && !self.places.is_astray(flow)
            && self.places.keep(flow.to, flow.is_udp, flow.is_answered)
    }
}

impl Flows {
    /// Forgets, each time when there may be some, the flows that lead nowhere. Never ends.
    pub(crate) async fn run(self) {
        loop {
            self.shared.wake.notified().await;
            let flows = self.clone();
            // They end by themselves some time later, should it fail.
            match tokio::task::spawn_blocking(move || flows.forget()).await {
                Ok(Ok(count)) => tracing::debug!(count, "flows go elsewhere"),
                Ok(Err(error)) => {
                    tracing::warn!(%error, "flows stay with endpoints that have gone");
                }
                Err(error) => tracing::error!(%error, "flows were not looked at"),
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

    /// What there is of containers is known from now on: nothing is forgotten before.
    pub(crate) fn begin(&self) {
        self.state().is_whole = true;
        self.look_at_all();
    }

    /// Any flow may have begun: the rules were gone for a moment.
    pub(crate) fn look_at_all(&self) {
        self.state().look = Look::All;
        self.shared.wake.notify_one();
    }

    /// Nothing leads to these containers any more.
    pub(crate) fn give_up(&self, containers: &BTreeSet<IpAddr>) {
        let mut state = self.state();
        state.given_up.extend(containers);
        state.look.add(Look::At(containers.clone()));
        drop(state);
        self.shared.wake.notify_one();
    }

    /// How many connections each container has; of two that are connected, the one that has begun it.
    pub(crate) fn holders(&self) -> io::Result<BTreeMap<IpAddr, usize>> {
        let mut holders = BTreeMap::new();
        self.each_held(|_, holder, _| *holders.entry(holder).or_default() += 1)?;
        Ok(holders)
    }

    /// Forgets so many connections of these.
    pub(crate) fn relieve(&self, of: &BTreeSet<IpAddr>, count: usize) -> io::Result<()> {
        let mut found = Vec::new();
        self.each_held(|family, holder, name| {
            if found.len() < count && of.contains(&holder) {
                found.push((family, name.keep()));
            }
        })?;
        let conntrack = Conntrack::open()?;
        found.iter().try_for_each(|(family, name)| conntrack.forget(*family, name))
    }

    fn each_held(&self, mut look: impl FnMut(Family, IpAddr, Name<'_>)) -> io::Result<()> {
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

    /// How many there were.
    fn forget(&self) -> io::Result<usize> {
        let (look, gone) = {
            let mut state = self.state();
            if !state.is_whole {
                return Ok(0);
            }
            (std::mem::take(&mut state.look), state.gone.clone())
        };
        let forgotten = self.forget_ended().and_then(|sent| Ok(sent + self.forget_some(&look)?));
        let mut state = self.state();
        match &forgotten {
            Ok(_) => state.gone.retain(|subnet| !gone.contains(subnet)),
            // With the next.
            Err(_) => state.look.add(look),
        }
        forgotten
    }

    /// Returns when no container has an address whose flows are still another's: its own would be forgotten with them.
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
            tracing::warn!(%error, "a container has flows of the last one with its address");
        }
    }

    fn forget_ended(&self) -> io::Result<usize> {
        let _alone = self.shared.forgetting.lock().unwrap_or_else(PoisonError::into_inner);
        let ended = self.state().ended.clone();
        let forgotten = forget_all_of(&ended);
        // Also after a failure: later the addresses may have flows of others.
        self.state().ended.retain(|address| !ended.contains(address));
        forgotten
    }

    fn forget_some(&self, look: &Look) -> io::Result<usize> {
        let conntrack = Conntrack::open()?;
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
                found.push((flow, name.keep()));
            }
        })?;
        // What has come meanwhile leads somewhere by now.
        found.retain(|(flow, _)| !self.state().keep(flow));
        found.iter().try_for_each(|(_, name)| conntrack.forget(family, name))?;
        Ok(found.len())
    }
}

/// How the table is read for the flows of these addresses, at each of some ends; none: all of it.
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

/// Forgets the flows from and to these addresses; how many there were.
fn forget_all_of(ended: &BTreeSet<IpAddr>) -> io::Result<usize> {
    let conntrack = Conntrack::open()?;
    let mut found = Vec::new();
    for family in [Family::V4, Family::V6] {
        for which in readings(family, ended, &[Which::From, Which::LedTo]) {
            conntrack.each(family, which, |flow, name| {
                if ended.contains(&flow.from) && !flow.is_foreign || ended.contains(&flow.to) {
                    found.push((family, name.keep()));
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

    fn set(addresses: &[u8]) -> BTreeSet<IpAddr> {
        addresses.iter().map(|last| Ipv4Addr::new(10, 0, 0, *last).into()).collect()
    }

    /// 5 takes connections, 6 is to stop, 7 is on a silent node, 9 on one that is gone, and there is
    /// nothing else.
    fn state() -> State {
        let places = Places {
            subnets: BTreeSet::from(["10.0.0.0/24".parse().unwrap()]),
            gateways: set(&[1]),
            // 9 is the last of its service: nobody is there in its place.
            endpoints: set(&[5, 9]),
            containers: set(&[5, 6, 7, 9]),
            silent: set(&[7, 9]),
            ..Places::default()
        };
        let gone = BTreeSet::from(["10.9.0.0/24".parse().unwrap()]);
        State { places, gone, given_up: set(&[9]), is_whole: true, ..State::default() }
    }

    #[test]
    fn flows_that_lead_nowhere_are_forgotten() {
        // To where, by UDP, answered.
        for (address, is_udp, is_answered, is_forgotten) in [
            ([10, 0, 0, 5], true, true, false),
            ([10, 0, 0, 5], false, false, false),
            // Its connections may end by themselves, and one that is asked for is answered.
            ([10, 0, 0, 6], false, true, false),
            ([10, 0, 0, 6], false, false, false),
            ([10, 0, 0, 6], true, true, true),
            // Nobody knows whether anything is answered there.
            ([10, 0, 0, 7], false, true, false),
            ([10, 0, 0, 7], false, false, true),
            ([10, 0, 0, 8], false, true, true),
            ([10, 0, 0, 8], true, true, true),
            ([10, 9, 0, 5], false, true, true),
            ([10, 0, 0, 9], false, true, true),
            // Names are asked of the gateway.
            ([10, 0, 0, 1], true, true, false),
            // Somebody else's.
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
                // A service's address.
                asked: [10, 0, 0, 2].into(),
                left_by: None,
                is_foreign: false,
                mark: 0,
            };
            assert_eq!(!state().keep(&flow), is_forgotten, "{flow:?}");
            // Nobody has led it there: an answer from elsewhere would be a surprise.
            assert!(state().keep(&Flow { is_led: false, ..flow }), "{flow:?}");
        }
    }

    #[test]
    fn no_flow_stays_that_has_no_way_back_or_is_between_networks() {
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
            // A published port of another node has led it here.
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

    #[test]
    fn only_flows_to_what_has_gone_are_looked_at() {
        let now = state().places;
        assert!(now.lost_since(&now).is_none());
        let without = |gone: &[u8]| {
            let stays = &now.containers - &set(gone);
            Places { endpoints: &now.endpoints & &stays, containers: stays, ..now.clone() }
        };
        assert!(now.lost_since(&without(&[5])).is_none(), "it has come");
        assert_eq!(without(&[5]).lost_since(&now), Look::At(set(&[5])));
        let heard = Places { silent: set(&[]), ..now.clone() };
        assert_eq!(now.lost_since(&heard), Look::At(set(&[7, 9])), "they are silent now");
        // What led there while no engine was here.
        assert_eq!(now.lost_since(&Places::default()), Look::All);
        assert_eq!(Places::default().lost_since(&now), Look::All);
        let mut look = Look::default();
        look.add(Look::At(set(&[1, 2, 3])));
        look.add(Look::At(set(&[3, 4])));
        assert_eq!(look, Look::At(set(&[1, 2, 3, 4])));
        look.add(Look::At((10..20).map(|last| IpAddr::from([10, 0, 0, last])).collect()));
        assert_eq!(look, Look::All, "one look at all costs less");
    }
}
