//! Decides who holds each published port, and opens the sockets.
//!
//! A port is held if the agent, another service or another container does not hold it
//! ([`crate::model::port_holders`]), and a bind shows that no host process does. The desired state
//! only requests ports. A container claims its host-mode ports before it starts and keeps them
//! until it exits, even while it gets no traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};

use shoal_proto::net::port::addresses_overlap;

use super::Proxy;
use super::published_ports::Backends;
use super::sockets::{ListenAddr, is_in_use};
use crate::error::NetworkError;
use crate::kernel::port_owner::owner_at;
use crate::model::desired::{Desired, HostPorts, PortMode, Protocol, PublishedPort, Service};
use crate::model::port_holders::{Holding, Holdings, PortHolder};
use crate::model::port_range::PortRange;

/// The host-mode ports of one container, each with its sockets.
pub(super) struct Claim {
    holder: PortHolder,
    ports: Vec<(PublishedPort, Vec<ListenAddr>)>,
}

impl Claim {
    pub(super) fn sockets(&self) -> impl Iterator<Item = &ListenAddr> {
        self.ports.iter().flat_map(|(_, sockets)| sockets)
    }
}

/// The result of requesting all ports of a desired state.
#[derive(Default)]
pub(crate) struct PortOutcome {
    /// Held ports that the firewall forwards and that no host process uses.
    pub(crate) forwarded: BTreeSet<HostPorts>,
    pub(crate) refusals: Vec<Refusal>,
}

/// A part of a published port that its service does not hold.
pub(crate) struct Refusal {
    /// ID of the [`Service`] entry.
    pub(crate) service: String,
    pub(crate) requester: PortHolder,
    pub(crate) port: PublishedPort,
    pub(crate) part: PortRange,
    pub(crate) cause: RefusalCause,
}

/// The reason for a [`Refusal`].
pub(crate) enum RefusalCause {
    /// The requester already forwards the port, or the node lacks the address.
    Unneeded,
    Held(Holding),
    Bind(io::Error),
}

impl Refusal {
    /// Returns the error to report, if any.
    pub(crate) fn into_error(self) -> Option<NetworkError> {
        let port = self.port.slice(self.part);
        match self.cause {
            RefusalCause::Unneeded => None,
            RefusalCause::Held(held) => Some(held_error(&port, &held)),
            RefusalCause::Bind(error) => Some(bind_error(&port, error)),
        }
    }
}

impl Proxy {
    /// Keeps one of the agent's own ports from being published.
    pub(crate) fn reserve(&mut self, purpose: &str, port: &PublishedPort) {
        self.reserved.insert(&PortHolder::Agent(purpose.to_owned()), port);
    }

    /// Claims the host-mode ports of the container `owner`, and checks its ingress ports. On
    /// failure, earlier claims are kept.
    pub(crate) fn claim(
        &mut self,
        owner: &str,
        holder: &PortHolder,
        ports: &[PublishedPort],
    ) -> Result<(), NetworkError> {
        let mut ports: Vec<_> = ports.iter().filter(|port| port.published != 0).collect();
        if ports.is_empty() {
            return Ok(());
        }
        ports.sort_by_key(|port| narrowness(port));
        let claimed = self.claimed();
        let result = ports.into_iter().try_for_each(|port| {
            // As in Docker, a container may take the port of another that is between two runs.
            let unclaimed = self.unclaimed.rivals(holder, port).filter(|_| !holder.is_container());
            let rival = claimed.rivals(holder, port).chain(unclaimed).next();
            let is_ingress = port.mode == PortMode::Ingress;
            match rival {
                // The other service may be giving the port up. The node reports the conflict.
                Some(Holding { holder: PortHolder::Service { .. }, .. }) if is_ingress => {
                    return Ok(());
                }
                Some(_) if is_ingress && lacks_address(port) => return Ok(()),
                Some(held) => return Err(held_error(port, held)),
                None => {}
            }
            let sockets = self.bind_claimed(port)?;
            // Ingress ports belong to the desired state, which can change them while tasks run.
            if !is_ingress {
                let new = || Claim { holder: holder.clone(), ports: Vec::new() };
                let claim = self.claims.entry(owner.to_owned()).or_insert_with(new);
                claim.ports.retain(|(earlier, _)| earlier != port);
                claim.ports.push((port.clone(), sockets));
            }
            Ok(())
        });
        // Hand the sockets to the proxy so that clients fail fast until there are backends.
        let _ = self.publish_config();
        result
    }

    /// Binds a port that has no rival. A socket of the same holder, or of an ingress port that
    /// gives way, can prevent that for now. The port is then bound when the desired state has it.
    fn bind_claimed(&mut self, port: &PublishedPort) -> Result<Vec<ListenAddr>, NetworkError> {
        let mut sockets = Vec::new();
        for port in port.individual_ports().take_while(|_| port.is_bound()) {
            match self.listen(&port) {
                Ok(opened) => sockets.extend(opened),
                Err(error) => {
                    let open = self.sockets.all().map(|(listen_addr, _)| listen_addr);
                    let own =
                        open.filter(|one| one.overlaps(&port) && !self.gateways.contains(*one));
                    let own: Vec<_> = own.map(|one| one.port().2).collect();
                    if error.kind() != ErrorKind::AddrInUse || own.is_empty() {
                        return Err(bind_error(&port, error));
                    }
                    // A wider address can also cover the address of a host process.
                    let is_foreign = |at: IpAddr| {
                        port.bind_ip().is_none()
                            && port.host_ip.is_none_or(|ip| ip.is_ipv4() == at.is_ipv4())
                            && own.iter().all(|ip| !addresses_overlap(*ip, Some(at)))
                    };
                    if let Some(owner) = owner_at(port.protocol, port.published, is_foreign) {
                        return Err(port_in_use(&port, Some(owner)));
                    }
                }
            }
        }
        Ok(sockets)
    }

    /// Returns the reserved and the claimed ports.
    fn claimed(&self) -> Holdings {
        let mut claimed = self.reserved.clone();
        for Claim { holder, ports } in self.claims.values() {
            ports.iter().for_each(|(port, _)| claimed.insert(holder, port));
        }
        claimed
    }

    /// Drops the claims of running containers on ports that they no longer publish. Managers before
    /// protocol version 10 change the ports of running tasks.
    pub(super) fn prune_claims(&mut self, desired: &Desired) {
        let mut published: BTreeMap<&str, Vec<&PublishedPort>> = BTreeMap::new();
        for service in &desired.services {
            for endpoint in service.endpoints.iter().filter(|one| one.is_published_locally()) {
                published.entry(&endpoint.task).or_default().extend(&service.ports);
            }
        }
        for (task, ports) in published {
            if let Some(claim) = self.claims.get_mut(task) {
                claim.ports.retain(|(port, _)| ports.contains(&port));
            }
        }
    }

    /// Opens the ports of the desired state that their services may hold.
    pub(super) fn open_ports(&mut self, desired: &Desired) -> PortOutcome {
        self.ports.clear();
        let before = std::mem::take(&mut self.unclaimed);
        self.unbound.retain(desired);
        let (claimed, mut held) = (self.claimed(), Holdings::default());
        let mut outcome = PortOutcome::default();
        let requests = requests(desired);
        // A service keeps an open ingress port against other ingress ports while it requests it.
        let mut kept = claimed.clone();
        for (service, port) in requests.iter().filter(|(_, port)| port.mode == PortMode::Ingress) {
            let holder = service.holder();
            for part in before.parts_of(&holder, port) {
                kept.insert(&holder, &port.slice(part));
            }
        }
        for (service, port) in requests {
            let holder = service.holder();
            let taken = if port.mode == PortMode::Ingress { &kept } else { &claimed };
            let (free, obstacles) = held.split(taken, &holder, port);
            let cause =
                |rival: Option<Holding>| rival.map_or(RefusalCause::Unneeded, RefusalCause::Held);
            let mut refused: Vec<_> =
                obstacles.into_iter().map(|(part, rival)| (part, cause(rival))).collect();
            for (part, opened) in self.open_parts(service, port, free) {
                let is_verified = match opened {
                    Ok(is_verified) => is_verified,
                    Err(error) => {
                        refused.push((part, RefusalCause::Bind(error)));
                        continue;
                    }
                };
                let part = port.slice(part);
                held.insert(&holder, &part);
                if port.mode == PortMode::Ingress || holder.is_container() {
                    self.unclaimed.insert(&holder, &part);
                }
                if is_verified && !port.requires_proxy() {
                    outcome.forwarded.insert(part.host_ports());
                }
            }
            let is_elsewhere = !refused.is_empty() && lacks_address(port);
            outcome.refusals.extend(refused.into_iter().map(|(part, cause)| Refusal {
                service: service.id.clone(),
                requester: holder.clone(),
                port: port.clone(),
                part,
                cause: if is_elsewhere { RefusalCause::Unneeded } else { cause },
            }));
        }
        let here = desired.containers.iter().flat_map(|container| &container.attachments);
        let here: BTreeSet<IpAddr> = here.map(|attachment| attachment.address.into()).collect();
        let mut targets = self.ports.values().flat_map(|backends| &backends.endpoints);
        self.has_remote_backends = targets.any(|one| !here.contains(&one.ip()));
        outcome
    }

    /// Binds the `free` parts of `port`. Each successful result states whether a bind has ruled out
    /// host processes.
    fn open_parts(
        &mut self,
        service: &Service,
        port: &PublishedPort,
        free: Vec<PortRange>,
    ) -> Vec<(PortRange, io::Result<bool>)> {
        let mut results = Vec::new();
        if !port.is_bound() {
            let (in_use, is_here) = (self.unbound.ports_in_use(port), !lacks_address(port));
            for part in free {
                let used = in_use.iter().filter(|used| part.contains(**used));
                let used = used.map(|used| PortRange::from(*used));
                results.extend(used.clone().map(|one| (one, Err(ErrorKind::AddrInUse.into()))));
                results.extend(part.without(used).into_iter().map(|one| (one, Ok(is_here))));
            }
            return results;
        }
        let addresses = service.targets(port);
        for number in free.into_iter().flat_map(PortRange::ports) {
            let port = &port.slice(number.into());
            let opened = match self.listen(port) {
                Ok(Some(listen_addr)) => {
                    let sockets = addresses.iter().map(|(_, to)| (*to, port.target).into());
                    let backends = Backends {
                        endpoints: sockets.collect(),
                        sticky: service.sticky,
                        proxy_protocol: port.proxy_protocol,
                    };
                    self.ports.insert(listen_addr, backends);
                    Ok(true)
                }
                // The rules apply as soon as the host gets the address, such as a floating IP.
                Ok(None) if is_in_use(port.protocol, port.host_ip, number) => {
                    Err(ErrorKind::AddrInUse.into())
                }
                Ok(None) => Ok(false),
                // The port has no rival, so the wildcard socket belongs to the same holder.
                Err(error) if self.ports.keys().any(|open| open.covers(port)) => {
                    if error.kind() == ErrorKind::AddrInUse { Ok(true) } else { Err(error) }
                }
                Err(error) => Err(error),
            };
            results.push((number.into(), opened));
        }
        results
    }

    /// Opens the socket for a published port. Returns `None` if the proxy does not serve it on this
    /// node.
    fn listen(&mut self, port: &PublishedPort) -> io::Result<Option<ListenAddr>> {
        // SCTP is forwarded only by firewall rules.
        if port.protocol == Protocol::Sctp {
            return Ok(None);
        }
        match self.sockets.listen(port.protocol, port.host_ip, port.published) {
            Ok(dns) if self.gateways.contains(&dns) => Err(ErrorKind::AddrInUse.into()),
            // An ingress port with a host IP is opened only on the node that has that address.
            Err(error)
                if error.kind() == ErrorKind::AddrNotAvailable
                    && port.mode == PortMode::Ingress =>
            {
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }
}

/// Returns the ports that the desired state requests on this node. Host-mode ports come first,
/// because their containers claimed them, if only from a previous agent.
fn requests(desired: &Desired) -> Vec<(&Service, &PublishedPort)> {
    let mut requests = Vec::new();
    for service in &desired.services {
        let is_here = |port: &PublishedPort| {
            port.mode == PortMode::Ingress
                || service.port_holder.is_some()
                || service.endpoints.iter().any(|one| one.local)
        };
        let ports = service.ports.iter().filter(|port| port.published != 0 && is_here(port));
        requests.extend(ports.map(|port| (service, port)));
    }
    requests.sort_by_key(|&(service, port)| {
        let is_ingress = port.mode == PortMode::Ingress;
        (is_ingress, narrowness(port), &service.id, port.host_ports(), port.target)
    });
    requests.dedup_by(|(one, port), (other, same)| one.id == other.id && port == same);
    requests
}

/// Returns a sort key that puts wildcard addresses first. Their sockets cover the holder's more
/// specific addresses, which cannot be bound as well.
fn narrowness(port: &PublishedPort) -> (bool, bool) {
    (port.bind_ip().is_some(), port.host_ip.is_some())
}

/// Returns whether the port is published on an address that this host does not have.
fn lacks_address(port: &PublishedPort) -> bool {
    let error = port.bind_ip().and_then(|address| UdpSocket::bind((address, 0)).err());
    error.is_some_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

fn held_error(port: &PublishedPort, held: &Holding) -> NetworkError {
    let first = port.published.max(held.port.published);
    port_in_use(&port.slice(first.into()), Some(held.holder.to_string()))
}

/// Converts a bind error. For a conflict, scans all processes to identify the port's owner.
fn bind_error(port: &PublishedPort, source: io::Error) -> NetworkError {
    let PublishedPort { protocol, published, host_ip, .. } = *port;
    match source.kind() {
        ErrorKind::AddrInUse => {
            let overlaps = |at| addresses_overlap(Some(at), host_ip);
            port_in_use(port, owner_at(protocol, published, overlaps))
        }
        _ => NetworkError::Port { port: published, protocol, address: host_ip, source },
    }
}

fn port_in_use(port: &PublishedPort, owner: Option<String>) -> NetworkError {
    let PublishedPort { protocol, published, host_ip, .. } = *port;
    NetworkError::PortInUse { port: published, protocol, address: host_ip, owner }
}
