//! Tracks stale endpoints that unresponsive nodes may still use. Such nodes keep forwarding
//! published ports to the addresses they last knew, which may since have been reassigned to another
//! service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::model::desired::{Desired, PortMode};

/// Maximum time between a node's last update and its being marked unresponsive.
const UNNOTICED: Duration = Duration::from_secs(60);

/// A period during which a service's published ports forwarded to an address.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Term {
    address: Ipv4Addr,
    /// Full service name.
    service: String,
    since: SystemTime,
    /// End of the period, or `None` if the endpoint is still active.
    until: Option<SystemTime>,
}

impl Term {
    fn may_be_known(&self, silent_since: SystemTime) -> bool {
        self.since <= silent_since
            && self.until.is_none_or(|until| silent_since <= until + UNNOTICED)
    }
}

/// Past and current endpoints that some node may still be using.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct History {
    terms: Vec<Term>,
    /// Time at which each unresponsive node was first seen as such.
    silent: BTreeMap<Ipv4Addr, SystemTime>,
}

impl History {
    /// Returns the history updated with a desired state received at `now`.
    pub(super) fn followed_by(&self, desired: &Desired, now: SystemTime) -> Self {
        let Some(overlay) = &desired.overlay else { return self.clone() };
        let silent = overlay.peers.iter().filter(|(_, peer)| peer.is_silent);
        let since = |node| self.silent.get(node).copied().unwrap_or(now);
        let silent: BTreeMap<_, _> = silent.map(|(node, _)| (*node, since(node))).collect();
        let mut new = endpoints(desired);
        let mut terms = self.terms.clone();
        for term in terms.iter_mut().filter(|term| term.until.is_none()) {
            let goes_on = new.remove(&(term.address, term.service.clone()));
            term.until = (!goes_on).then_some(now);
        }
        terms.retain(|term| silent.values().chain([&now]).any(|since| term.may_be_known(*since)));
        let begun = |(address, service)| Term { address, service, since: now, until: None };
        terms.extend(new.into_iter().map(begun));
        Self { terms, silent }
    }

    /// Returns pairs of an unresponsive node and a local address that it may still associate with
    /// another service.
    pub(super) fn unheard(&self, desired: &Desired) -> BTreeSet<(Ipv4Addr, IpAddr)> {
        let mut unheard = BTreeSet::new();
        let over: Vec<&Term> = self.terms.iter().filter(|term| term.until.is_some()).collect();
        for (container, first, address) in desired.own_addresses() {
            let others = over.iter().filter(|one| one.address == first);
            for term in others.filter(|one| one.service != container.service) {
                let nodes = self.silent.iter().filter(|(_, since)| term.may_be_known(**since));
                unheard.extend(nodes.map(|(node, _)| (*node, address)));
            }
        }
        unheard
    }
}

/// Returns the backend addresses of all ingress ports, with their service names.
fn endpoints(desired: &Desired) -> BTreeSet<(Ipv4Addr, String)> {
    let mut all = BTreeSet::new();
    for service in &desired.services {
        if service.ports.iter().any(|port| port.mode == PortMode::Ingress) {
            let addresses = service.endpoints.iter().flat_map(|one| one.addresses.values());
            all.extend(addresses.map(|address| (*address, service.name.clone())));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::desired::{
        Attachment, Container, Endpoint, Network, Overlay, Peer, Protocol, PublishedPort, Service,
    };

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 64, 0, 9);

    /// Returns a state in which a task of `service` has the test address. Only `web` publishes a
    /// port.
    fn state(service: &str, is_silent: bool) -> Desired {
        let network = Network {
            id: "net".into(),
            name: "net".into(),
            subnet: "10.64.0.0/24".parse().unwrap(),
            gateway: Ipv4Addr::new(10, 64, 0, 1),
            subnet6: None,
            pairs: Default::default(),
            internal: false,
        };
        let port = PublishedPort {
            protocol: Protocol::Tcp,
            target: 80,
            published: 80,
            host_ip: None,
            mode: PortMode::Ingress,
            proxy_protocol: false,
        };
        let endpoint =
            Endpoint { addresses: [("net".into(), ADDRESS)].into(), ..Default::default() };
        let endpoints = (service == "web").then_some(endpoint).into_iter().collect();
        let web =
            Service { name: "web".into(), ports: vec![port], endpoints, ..Default::default() };
        let container = Container {
            id: "task".into(),
            names: Vec::new(),
            service: service.into(),
            dns: Vec::new(),
            links: BTreeMap::new(),
            attachments: vec![Attachment {
                network: "net".into(),
                address: ADDRESS,
                aliases: vec![],
            }],
        };
        let peers = [([192, 0, 2, 2].into(), Peer { port: 2377, is_silent })].into();
        let overlay = Some(Overlay { own: [192, 0, 2, 1].into(), peers, routes: BTreeMap::new() });
        let (networks, services, containers) = (vec![network], vec![web], vec![container]);
        Desired { networks, services, containers, overlay, ..Desired::default() }
    }

    #[test]
    fn blocks_unresponsive_node_only_from_reassigned_addresses() {
        for (steps, is_kept) in [
            (&[(0, "web", false), (10, "web", true), (9000, "db", true)][..], true),
            // The address is reassigned before the node is marked unresponsive.
            (&[(0, "web", false), (10, "db", false), (13, "db", true), (9000, "db", true)], true),
            (&[(0, "web", false), (10, "db", false), (100, "db", true)], false),
            (&[(0, "web", true), (10, "db", true), (20, "web", true)], false),
            (&[(0, "db", true), (10, "web", true), (20, "db", true)], false),
            (&[(0, "web", true), (10, "db", true), (20, "db", false)], false),
        ] {
            let (mut history, mut unheard) = (History::default(), BTreeSet::new());
            for (seconds, service, is_silent) in steps {
                let desired = state(service, *is_silent);
                let now = SystemTime::UNIX_EPOCH + Duration::from_secs(*seconds);
                history = history.followed_by(&desired, now);
                unheard = history.unheard(&desired);
            }
            assert_eq!(!unheard.is_empty(), is_kept, "{steps:?}");
        }
    }
}
