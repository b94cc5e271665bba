//! Flows that lead nowhere. The kernel remembers which endpoint a flow was led to for as long as packets
//! come, and sends the next one there whatever the rules say by then. A flow that can move is forgotten when
//! its endpoint leaves, and every one when its container is gone: the next packet finds another endpoint.
//! So a client whose node has died is served by its own second try, and one with an open connection is told
//! that it is over (RFC 9293, section 3.10.7.1) and does not wait in vain.
//!
//! A flow is forgotten when its published port leads there no more, though the endpoint stays: that could keep it for ever, and get
//! what is meant for the port's next holder. One of datagrams also when its port has begun to lead somewhere. No flow outlasts
//! the node that its replies go back by, and none between two networks the moment without rules in which it has begun.
//!
//! A flow that has left by a port which is published later is forgotten too: it would get what clients send there. So is
//! one of a server that has sent from its port before that led to it. And all flows of a container end
//! with it: who keeps sending would reach that port of the next one with its address.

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

/// Flows to more addresses than these are found by reading the whole table once.
const MOST: usize = 8;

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
    /// Of a kernel that can't abort connections.
    warned: OnceLock<()>,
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
    /// Published ports, each with an endpoint that has stayed and lost it, until their connections have been looked at.
    unpublished: BTreeSet<(u16, IpAddr)>,
    /// Containers on silent nodes whose hosts are gone.
    given_up: BTreeSet<IpAddr>,
    /// The node's addresses, as of the last look at all flows. Not the loopback's, from where no rule leads.
    addresses: BTreeSet<IpAddr>,
    /// All that an engine before this one has left is known.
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

    /// The containers that had these addresses have ended, though no state has said so.
    pub(crate) fn end(&self, addresses: BTreeSet<IpAddr>) {
        self.state().ended.extend(addresses);
    }

    /// Nothing is sent from these addresses any more. One that no state has now may have begun flows since it left the last.
    pub(crate) fn detached<'a>(&self, addresses: impl Iterator<Item = &'a IpAddr>) {
        let mut state = self.state();
        let State { places, ended, is_whole, .. } = &mut *state;
        ended.extend(addresses.filter(|one| *is_whole && !places.containers.contains(one)));
        if !ended.is_empty() {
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

    /// How many there were.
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
        let peers = ended.iter().filter(|address| self.state().is_on_network(address));
        if let Err(error) = sockets::abort(&peers.copied().collect()) {
            self.shared.warned.get_or_init(|| {
                tracing::warn!(%error, "the node's connections outlast the containers that they are with");
            });
        }
        let forgotten = forget_all_of(&ended);
        // Also after a failure: later the addresses may have flows of others.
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
        // What has come meanwhile leads somewhere by now.
        found.retain(|(flow, _)| !self.state().keep(flow));
        found.iter().try_for_each(|(_, name)| conntrack.forget(family, name))?;
        Ok(found.len())
    }
}

/// The node's ports that containers' datagrams have left by, and where their answers come.
pub(crate) fn udp_source_ports() -> io::Result<BTreeSet<u16>> {
    let (conntrack, mut ports) = (Conntrack::open()?, BTreeSet::new());
    for family in [Family::V4, Family::V6] {
        conntrack.each(family, None, |flow, _| {
            ports.extend(flow.left_by.filter(|_| flow.is_udp).map(|(_, port)| port));
        })?;
    }
    Ok(ports)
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

    /// Its port would be free then, for who has had it forgotten.
    #[test]
    fn no_flow_is_forgotten_for_a_port_of_another_protocol() {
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
