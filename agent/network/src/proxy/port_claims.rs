//! The claims of containers and of the agent on ports.
//!
//! A port is held if the agent, another service or another container does not hold it
//! ([`crate::model::port_holders`]), and a bind shows that no host process does. The desired state
//! only requests ports. A container claims its host-mode ports before it starts and keeps them
//! until it exits, even while it gets no traffic.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};

use shoal_proto::net::port::addresses_overlap;

use super::sockets::ListenAddr;
use super::{Acknowledgement, Proxy};
use crate::error::NetworkError;
use crate::kernel::port_owner::owner_at;
use crate::model::desired::{Overlay, PortMode, Protocol, PublishedPort};
use crate::model::port_holders::{Holding, Holdings, PortHolder};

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

impl Proxy {
    /// Keeps one of the agent's own ports from being published.
    pub(crate) fn reserve(&mut self, purpose: &str, port: &PublishedPort) {
        self.reserved.insert(&PortHolder::Agent(purpose.to_owned()), port);
        self.requests.invalidate(port);
    }

    /// Keeps the ports of mirrored volumes from being published. DRBD listens only while it is
    /// disconnected, so a bind would not detect the conflict.
    pub(super) fn reserve_mirror_ports(&mut self, overlay: Option<&Overlay>) {
        let numbers = overlay.iter().flat_map(|overlay| overlay.mirrors.keys());
        let ports = Vec::from_iter(numbers.map(|&number| PublishedPort {
            protocol: Protocol::Tcp,
            target: number,
            published: number,
            host_ip: overlay.and_then(Overlay::own_address).map(IpAddr::V4),
            mode: PortMode::Host,
            proxy_protocol: false,
            span: Default::default(),
        }));
        if ports != self.mirror_ports {
            // Refused requests are retried anyway, so released ports need no invalidation.
            ports.iter().for_each(|port| self.requests.invalidate(port));
            self.mirror_ports = ports;
        }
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
        let result =
            ports.into_iter().try_for_each(|port| self.claim_port(owner, holder, port, &claimed));

        // Hand the sockets to the proxy so that clients fail fast until there are backends.
        let _ = self.publish_config();
        result
    }

    fn claim_port(
        &mut self,
        owner: &str,
        holder: &PortHolder,
        port: &PublishedPort,
        claimed: &Holdings,
    ) -> Result<(), NetworkError> {
        // As in Docker, a container may take the port of another that is between two runs.
        let unclaimed = self.unclaimed.rivals(holder, port).filter(|_| !holder.is_container());
        let rival = claimed.rivals(holder, port).chain(unclaimed).next();
        let is_ingress = port.mode == PortMode::Ingress;
        match rival {
            // The other service may be giving the port up. The node reports the conflict.
            Some(Holding { holder: PortHolder::Service { .. }, .. }) if is_ingress => {
                return Ok(());
            }
            // An ingress port with a host IP is opened only on the node that has that address.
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
            self.requests.invalidate(port);
        }
        Ok(())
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
                    let own = open.filter(|listen_addr| {
                        listen_addr.overlaps(&port) && !self.gateways.contains(*listen_addr)
                    });
                    let own_addresses: Vec<Option<IpAddr>> =
                        own.map(|listen_addr| listen_addr.port()).map(|(_, _, ip)| ip).collect();
                    if error.kind() != ErrorKind::AddrInUse || own_addresses.is_empty() {
                        return Err(bind_error(&port, error));
                    }

                    // The proxy's own socket explains the error, but a wildcard port may also
                    // conflict with a host process on another address.
                    let is_foreign = |at: IpAddr| {
                        port.bind_ip().is_none()
                            && port.host_ip.is_none_or(|ip| ip.is_ipv4() == at.is_ipv4())
                            && own_addresses.iter().all(|ip| !addresses_overlap(*ip, Some(at)))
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
    pub(super) fn claimed(&self) -> Holdings {
        let mut claimed = self.reserved.clone();
        for port in &self.mirror_ports {
            claimed.insert(&PortHolder::Agent("mirrored volume".to_owned()), port);
        }
        for Claim { holder, ports } in self.claims.values() {
            ports.iter().for_each(|(port, _)| claimed.insert(holder, port));
        }
        claimed
    }

    /// Drops the claims of running containers on ports that they no longer publish. A stored claim
    /// may list ports that have changed since.
    pub(super) fn prune_claims(&mut self) {
        for (task, claim) in &mut self.claims {
            let services = self.requests.services_of(task);
            let is_published =
                |port: &PublishedPort| services.iter().any(|service| service.ports.contains(port));
            let dropped =
                claim.ports.extract_if(.., |(port, _)| !services.is_empty() && !is_published(port));
            dropped.for_each(|(port, _)| self.requests.invalidate(&port));
        }
    }

    /// Releases the ports claimed by `owner`. Ports in the desired state stay open. Returns whether
    /// any socket was closed.
    pub(crate) fn release(&mut self, owner: &str) -> (bool, Acknowledgement) {
        for (port, _) in self.claims.remove(owner).into_iter().flat_map(|claim| claim.ports) {
            self.requests.invalidate(&port);
        }
        (self.close_unused(), self.publish_config())
    }

    /// Opens the socket for a published port. Returns `None` if the proxy does not serve it on this
    /// node.
    pub(super) fn listen(&mut self, port: &PublishedPort) -> io::Result<Option<ListenAddr>> {
        // SCTP is forwarded only by firewall rules.
        if port.protocol == Protocol::Sctp {
            return Ok(None);
        }
        match self.sockets.listen(port.protocol, port.host_ip, port.published) {
            // The DNS server already has this socket.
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

/// Returns a sort key that puts wildcard addresses first. Their sockets cover the holder's more
/// specific addresses, which cannot be bound as well.
pub(super) fn narrowness(port: &PublishedPort) -> (bool, bool) {
    (port.bind_ip().is_some(), port.host_ip.is_some())
}

/// Returns whether the port is published on an address that this host does not have.
pub(super) fn lacks_address(port: &PublishedPort) -> bool {
    port.bind_ip().is_some_and(is_absent)
}

/// Returns whether this host does not have the address.
pub(super) fn is_absent(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

pub(super) fn held_error(port: &PublishedPort, held: &Holding) -> NetworkError {
    let first = port.published.max(held.port.published);
    port_in_use(&port.slice(first.into()), Some(held.holder.to_string()))
}

/// Converts a bind error. For a conflict, scans all processes to identify the port's owner.
pub(super) fn bind_error(port: &PublishedPort, source: io::Error) -> NetworkError {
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
