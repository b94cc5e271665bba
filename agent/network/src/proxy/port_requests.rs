//! Tracks the ports that the desired state requests, and which requests must be decided again.
//!
//! A request can affect only those with which it shares a port number. Deciding a group that shares
//! no port with any other request therefore gives the same result as deciding all requests.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::port_claims::{is_absent, narrowness};
use super::sockets::ListenAddr;
use crate::model::collections::{CountedSet, OrdMap, map_changes};
use crate::model::desired::{HostPorts, PortMode, Protocol, PublishedPort, Service};
use crate::model::port_index::{PortIndex, Ports};
use crate::model::port_range::PortRange;

/// A service's request for a port on this node, and what it was granted.
pub(super) struct Request {
    pub(super) service: Arc<Service>,
    pub(super) port: PublishedPort,
    pub(super) sockets: Vec<ListenAddr>,
    pub(super) forwarded: Vec<HostPorts>,
}

/// The requests of all services.
#[derive(Default)]
pub(super) struct Requests {
    services: OrdMap<String, Arc<Service>>,
    decided: PortIndex<Request>,
    /// IDs of the services that have changed since their requests were decided.
    changed: BTreeSet<String>,
    /// Ports whose requests must be decided again.
    invalid: BTreeSet<Ports>,
    /// Pairs of a local task and the ID of a service whose ports forward to it.
    local_tasks: BTreeSet<(String, String)>,
    /// The specific host addresses of all requests.
    addresses: CountedSet<IpAddr>,
    /// Whether the host lacked each of these addresses at the last update.
    was_absent: BTreeMap<IpAddr, bool>,
}

impl Requests {
    /// Replaces the services, and invalidates the ports of those that have changed.
    pub(super) fn update(&mut self, services: &OrdMap<String, Arc<Service>>) {
        let before = std::mem::replace(&mut self.services, services.clone());
        for (id, old, new) in map_changes(&before, services) {
            self.changed.insert(id.clone());
            old.into_iter().for_each(|service| self.count(service, false));
            new.into_iter().for_each(|service| self.count(service, true));
        }

        // When the host gains or loses a requested address, all requests are decided again.
        let now: BTreeMap<_, _> = self.addresses.iter().map(|ip| (*ip, is_absent(*ip))).collect();
        if now.iter().any(|(ip, now)| self.was_absent.get(ip).is_some_and(|was| was != now)) {
            self.invalidate_all();
        }
        self.was_absent = now;
    }

    fn count(&mut self, service: &Service, is_added: bool) {
        for port in requested_ports(service) {
            self.invalidate(port);
            if let Some(address) = port.bind_ip() {
                self.addresses.count(address, is_added);
            }
        }
        for endpoint in service.endpoints.iter().filter(|endpoint| endpoint.is_published_locally())
        {
            let pair = (endpoint.task.clone(), service.id.clone());
            match is_added {
                true => self.local_tasks.insert(pair),
                false => self.local_tasks.remove(&pair),
            };
        }
    }

    /// Returns the services whose ports forward to a local task.
    pub(super) fn services_of(&self, task: &str) -> Vec<Arc<Service>> {
        let pairs = self.local_tasks.range((task.to_owned(), String::new())..);
        let pairs = pairs.take_while(|(other, _)| other == task);
        pairs.filter_map(|(_, id)| self.services.get(id).cloned()).collect()
    }

    /// Marks the requests that share a port number with `port` to be decided again.
    pub(super) fn invalidate(&mut self, port: &PublishedPort) {
        self.invalid.insert(port.index_key());
    }

    fn invalidate_all(&mut self) {
        let all = PortRange { first: 0, last: u16::MAX };
        self.invalid
            .extend([Protocol::Tcp, Protocol::Udp, Protocol::Sctp].map(|protocol| (protocol, all)));
    }

    /// Removes the invalid requests, and all that overlap them directly or indirectly. Returns
    /// them, and the undecided requests that replace them, in order of precedence.
    pub(super) fn take_invalid(&mut self) -> (Vec<Request>, Vec<Request>) {
        let mut old = Vec::new();
        while let Some(ports) = self.invalid.pop_first() {
            for request in self.decided.take_overlapping(ports) {
                self.invalidate(&request.port);
                old.push(request);
            }
        }

        let changed = std::mem::take(&mut self.changed);
        let unchanged = old.iter().filter(|request| !changed.contains(&request.service.id));
        let mut new: Vec<_> = unchanged.map(|request| (&request.service, &request.port)).collect();
        for service in changed.iter().filter_map(|id| self.services.get(id)) {
            new.extend(requested_ports(service).map(|port| (service, port)));
        }

        // Host-mode ports come first, because their containers claimed them, if only from a previous
        // agent.
        new.sort_by_key(|&(service, port)| {
            let is_ingress = port.mode == PortMode::Ingress;
            (is_ingress, narrowness(port), &service.id, port.host_ports(), port.target)
        });
        new.dedup_by(|(service, port), (other, other_port)| {
            service.id == other.id && port == other_port
        });

        let new = new.into_iter().map(|(service, port)| Request {
            service: Arc::clone(service),
            port: port.clone(),
            sockets: Vec::new(),
            forwarded: Vec::new(),
        });
        let new = new.collect();
        (old, new)
    }

    pub(super) fn insert_decided(&mut self, request: Request) {
        self.decided.insert(request.port.index_key(), request);
    }

    /// Discards the incremental state, so that the next update decides all requests.
    #[cfg(test)]
    pub(super) fn reset(&mut self) {
        let decided = std::mem::take(&mut self.decided);
        *self =
            Self { decided, changed: self.services.keys().cloned().collect(), ..Self::default() };
        self.invalidate_all();
    }
}

/// Returns the ports that a service requests on this node.
fn requested_ports(service: &Service) -> impl Iterator<Item = &PublishedPort> {
    let is_here =
        service.port_holder.is_some() || service.endpoints.iter().any(|endpoint| endpoint.local);
    let ports = service.ports.iter().filter(|port| port.published != 0);
    ports.filter(move |port| is_here || port.mode == PortMode::Ingress)
}
