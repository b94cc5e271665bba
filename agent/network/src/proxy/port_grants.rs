//! Decides which of its requested ports each service holds, and opens their sockets.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::Proxy;
use super::port_claims::{bind_error, held_error, lacks_address};
use super::port_requests::Request;
use super::published_ports::Backends;
use super::sockets::{ListenAddr, is_in_use};
use crate::error::NetworkError;
use crate::model::collections::OrdSet;
use crate::model::desired::{HostPorts, PortMode, PublishedPort};
use crate::model::port_holders::{Holding, Holdings, PortHolder};
use crate::model::port_range::PortRange;

/// The result of requesting all ports of a desired state.
pub(crate) struct PortOutcome {
    /// Held ports that the firewall forwards and that no host process uses.
    pub(crate) forwarded: OrdSet<HostPorts>,
    pub(crate) refusals: Vec<Refusal>,
}

/// A part of a published port that its service does not hold.
pub(crate) struct Refusal {
    /// ID of the [`crate::Service`] entry.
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
    /// Grants or refuses the requests that were invalidated since the last call. A refused request
    /// is invalidated again, so every call retries and reports it.
    pub(super) fn open_ports(&mut self) -> PortOutcome {
        let (old, new) = self.requests.take_invalid();
        let before = self.revoke(old, &new);
        let claimed = self.claimed();
        let mut held = Holdings::default();

        // A service keeps an open ingress port against other ingress ports while it requests it.
        let mut claimed_or_open = claimed.clone();
        for request in new.iter().filter(|request| request.port.mode == PortMode::Ingress) {
            let holder = request.service.holder();
            for part in before.parts_of(&holder, &request.port) {
                claimed_or_open.insert(&holder, &request.port.slice(part));
            }
        }

        let mut refusals = Vec::new();
        for mut request in new {
            let taken =
                if request.port.mode == PortMode::Ingress { &claimed_or_open } else { &claimed };
            refusals.extend(self.grant(&mut request, taken, &mut held));
            self.requests.insert_decided(request);
        }
        refusals.iter().for_each(|refusal| self.requests.invalidate(&refusal.port));
        PortOutcome { forwarded: self.forwarded.clone(), refusals }
    }

    /// Takes back what the `old` requests were granted, but leaves their sockets open for the `new`
    /// ones. Returns what they held without a claim.
    fn revoke(&mut self, old: Vec<Request>, new: &[Request]) -> Holdings {
        let requested: BTreeSet<HostPorts> =
            new.iter().map(|request| request.port.host_ports()).collect();
        let mut held = Holdings::default();
        for Request { port, sockets, forwarded, .. } in old {
            self.unclaimed.move_to(&mut held, port.index_key());
            sockets.into_iter().for_each(|listen_addr| self.set_backends(listen_addr, None));
            for ports in &forwarded {
                self.forwarded.remove(ports);
            }
            if !requested.contains(&port.host_ports()) {
                self.unbound.remove(&port.host_ports());
            }
        }
        held
    }

    /// Opens the parts of a request that are neither `taken` nor `held`, and adds them to `held`.
    fn grant(
        &mut self,
        request: &mut Request,
        taken: &Holdings,
        held: &mut Holdings,
    ) -> Vec<Refusal> {
        let holder = request.service.holder();
        let port = &request.port.clone();
        let (free, obstacles) = held.split(taken, &holder, port);
        let cause =
            |rival: Option<Holding>| rival.map_or(RefusalCause::Unneeded, RefusalCause::Held);
        let mut refused: Vec<_> =
            obstacles.into_iter().map(|(part, rival)| (part, cause(rival))).collect();

        for (part, opened) in self.open_parts(request, free) {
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
                self.forwarded.insert(part.host_ports());
                request.forwarded.push(part.host_ports());
            }
        }

        // A port on an address that this node lacks is not a conflict here.
        let is_elsewhere = !refused.is_empty() && lacks_address(port);
        let refusals = refused.into_iter().map(|(part, cause)| Refusal {
            service: request.service.id.clone(),
            requester: holder.clone(),
            port: port.clone(),
            part,
            cause: if is_elsewhere { RefusalCause::Unneeded } else { cause },
        });
        refusals.collect()
    }

    /// Binds the `free` parts of a request. Each successful result states whether a bind has ruled out
    /// host processes.
    fn open_parts(
        &mut self,
        request: &mut Request,
        free: Vec<PortRange>,
    ) -> Vec<(PortRange, io::Result<bool>)> {
        let service = &request.service;
        let port = &request.port;
        let mut results = Vec::new();
        if !port.is_bound() {
            let in_use = self.unbound.ports_in_use(port);
            let has_address = !lacks_address(port);
            for part in free {
                let used = in_use.iter().filter(|used| part.contains(**used));
                let used = used.map(|used| PortRange::from(*used));
                results.extend(used.clone().map(|range| (range, Err(ErrorKind::AddrInUse.into()))));
                results
                    .extend(part.without(used).into_iter().map(|range| (range, Ok(has_address))));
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
                    self.set_backends(listen_addr, Some(Arc::new(backends)));
                    request.sockets.push(listen_addr);
                    Ok(true)
                }
                // The rules apply as soon as the host gets the address, such as a floating IP.
                Ok(None) if is_in_use(port.protocol, port.host_ip, number) => {
                    Err(ErrorKind::AddrInUse.into())
                }
                Ok(None) => Ok(false),
                // The port has no rival, so the wildcard socket belongs to the same holder.
                Err(error)
                    if ListenAddr::covering(port)
                        .any(|covering| self.ports.contains_key(&covering)) =>
                {
                    if error.kind() == ErrorKind::AddrInUse { Ok(true) } else { Err(error) }
                }
                Err(error) => Err(error),
            };
            results.push((number.into(), opened));
        }
        results
    }

    fn set_backends(&mut self, listen_addr: ListenAddr, backends: Option<Arc<Backends>>) {
        let old = match backends.clone() {
            Some(backends) => self.ports.insert(listen_addr, backends),
            None => self.ports.remove(&listen_addr),
        };
        let [old, new] = [&old, &backends]
            .map(|side| side.iter().flat_map(|backends| &backends.endpoints).map(|to| to.ip()));
        self.backend_addresses.replace(old, new);
        self.sockets.unsettled.insert(listen_addr);
    }
}

#[cfg(test)]
mod tests;
