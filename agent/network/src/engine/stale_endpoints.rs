//! Tracks stale endpoints that unresponsive nodes may still use. Such nodes keep forwarding
//! published ports to the addresses they last knew, which may since have been reassigned to another
//! service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::model::desired::{Desired, Exposure, PortMode};

/// Maximum time between a node's last update and its being marked unresponsive.
const MAX_DETECTION_DELAY: Duration = Duration::from_secs(60);

/// A period during which a service's published ports forwarded to an address.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct EndpointPeriod {
    address: Ipv4Addr,
    /// Full service name.
    service: String,
    since: SystemTime,
    /// End of the period, or `None` if the endpoint is still active.
    until: Option<SystemTime>,
}

impl EndpointPeriod {
    fn may_be_known(&self, unresponsive_since: SystemTime) -> bool {
        self.since <= unresponsive_since
            && self.until.is_none_or(|until| unresponsive_since <= until + MAX_DETECTION_DELAY)
    }
}

/// Past and current endpoints that some node may still be using.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct EndpointHistory {
    periods: Vec<EndpointPeriod>,
    /// Time at which each unresponsive node was first seen as such.
    unresponsive: BTreeMap<Ipv4Addr, SystemTime>,
}

impl EndpointHistory {
    /// Returns the history updated with a desired state received at `now`.
    pub(super) fn updated(&self, desired: &Desired, now: SystemTime) -> Self {
        let Some(overlay) = &desired.overlay else { return self.clone() };
        let unresponsive = overlay.peers.iter().filter(|(_, peer)| peer.is_unresponsive);
        let since = |node| self.unresponsive.get(node).copied().unwrap_or(now);
        let unresponsive: BTreeMap<_, _> =
            unresponsive.map(|(node, _)| (*node, since(node))).collect();
        let mut new = endpoints(desired);
        let mut periods = self.periods.clone();
        for period in periods.iter_mut().filter(|period| period.until.is_none()) {
            let is_active = new.remove(&(period.address, period.service.clone()));
            period.until = (!is_active).then_some(now);
        }
        periods.retain(|period| {
            unresponsive.values().chain([&now]).any(|since| period.may_be_known(*since))
        });
        let begun =
            |(address, service)| EndpointPeriod { address, service, since: now, until: None };
        periods.extend(new.into_iter().map(begun));
        Self { periods, unresponsive }
    }

    /// Returns pairs of an unresponsive node and a local address that it may still associate with
    /// another service.
    pub(super) fn stale_endpoints(&self, desired: &Desired) -> BTreeSet<(Ipv4Addr, IpAddr)> {
        let mut stale = BTreeSet::new();
        let over: Vec<&EndpointPeriod> =
            self.periods.iter().filter(|period| period.until.is_some()).collect();
        for (container, ipv4, address) in desired.local_addresses() {
            let others = over.iter().filter(|one| one.address == ipv4);
            for period in others.filter(|one| one.service != container.service) {
                let nodes =
                    self.unresponsive.iter().filter(|(_, since)| period.may_be_known(**since));
                stale.extend(nodes.map(|(node, _)| (*node, address)));
            }
        }
        stale
    }
}

/// Returns the backend addresses of all ingress ports, with their service names.
fn endpoints(desired: &Desired) -> BTreeSet<(Ipv4Addr, String)> {
    let mut all = BTreeSet::new();
    for service in &desired.services {
        if service.ports.iter().any(|port| port.mode == PortMode::Ingress) {
            let tasks = service.endpoints.iter().chain(&service.unready);
            let addresses = tasks
                .filter(|one| one.exposure == Exposure::Published)
                .flat_map(|one| one.addresses.values());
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
    fn state(service: &str, is_unresponsive: bool) -> Desired {
        let network = Network {
            id: "net".into(),
            name: "net".into(),
            subnet: "10.64.0.0/24".parse().unwrap(),
            gateway: Ipv4Addr::new(10, 64, 0, 1),
            subnet6: None,
            pairs: Default::default(),
            internal: false,
            lan: None,
        };
        let port = PublishedPort {
            protocol: Protocol::Tcp,
            target: 80,
            published: 80,
            host_ip: None,
            mode: PortMode::Ingress,
            proxy_protocol: false,
            span: Default::default(),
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
        let peers = [([192, 0, 2, 2].into(), Peer { port: 2377, is_unresponsive })].into();
        let overlay = Some(Overlay {
            local_addr: [192, 0, 2, 1].into(),
            peers,
            routes: BTreeMap::new(),
            addresses: BTreeMap::new(),
        });
        let (networks, services, containers) = (vec![network], vec![web], vec![container]);
        Desired { networks, services, containers, overlay, ..Desired::default() }
    }

    #[test]
    fn blocks_unresponsive_node_only_from_reassigned_addresses() {
        for (steps, is_blocked) in [
            (&[(0, "web", false), (10, "web", true), (9000, "db", true)][..], true),
            // The address is reassigned before the node is marked unresponsive.
            (&[(0, "web", false), (10, "db", false), (13, "db", true), (9000, "db", true)], true),
            (&[(0, "web", false), (10, "db", false), (100, "db", true)], false),
            (&[(0, "web", true), (10, "db", true), (20, "web", true)], false),
            (&[(0, "db", true), (10, "web", true), (20, "db", true)], false),
            (&[(0, "web", true), (10, "db", true), (20, "db", false)], false),
        ] {
            let (mut history, mut stale) = (EndpointHistory::default(), BTreeSet::new());
            for (seconds, service, is_unresponsive) in steps {
                let desired = state(service, *is_unresponsive);
                let now = SystemTime::UNIX_EPOCH + Duration::from_secs(*seconds);
                history = history.updated(&desired, now);
                stale = history.stale_endpoints(&desired);
            }
            assert_eq!(!stale.is_empty(), is_blocked, "{steps:?}");
        }
    }
}
