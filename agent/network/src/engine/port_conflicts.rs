//! Reports published ports that their services do not hold, and keeps the firewall from forwarding
//! them.
//!
//! There are two exceptions, in which only clients on the node itself miss the service: the other
//! party listens only on loopback, or a host process bound the port after it was forwarded.
//! Otherwise any local user could hijack a port during an agent restart.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use tokio::sync::watch;

use super::{Applied, Engine};
use crate::error::NetworkError;
use crate::kernel::port_owner;
use crate::model::desired::{HostPorts, Protocol, PublishedPort};
use crate::model::port_holders::PortHolder;
use crate::model::port_range::PortRange;
use crate::proxy::{PortOutcome, RefusalCause};

/// A published port that is unavailable to some or all clients because it is already in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortConflict {
    /// Port number.
    pub port: u16,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Description of the process or container that uses the port, if known.
    pub holder: Option<String>,
    /// Whether the conflict affects only clients on the node itself.
    pub loopback: bool,
    /// ID of the service that does not get the port.
    pub service_id: String,
}

/// Ports that the firewall rules forward. Persisted because the rules outlive the agent.
pub(super) struct ForwardedPorts {
    file: PathBuf,
    ports: BTreeSet<HostPorts>,
}

impl ForwardedPorts {
    pub(super) fn open(dir: &Path) -> Self {
        let file = dir.join("held-ports");
        let ports = fs::read_to_string(&file).map(|text| parse(&text)).unwrap_or_else(|_| {
            // Release 0.1 also listed single ports that it had taken from host processes.
            let mut ports = parse(&fs::read_to_string(dir.join("ports")).unwrap_or_default());
            ports.retain(|(_, range, _)| !range.is_single());
            ports
        });
        Self { file, ports }
    }

    /// Returns whether a single port is forwarded on exactly its addresses.
    fn contains(&self, port: &PublishedPort) -> bool {
        self.ports.iter().any(|(protocol, ports, address)| {
            (*protocol, *address) == (port.protocol, port.host_ip) && ports.contains(port.published)
        })
    }

    fn update(&mut self, ports: BTreeSet<HostPorts>) {
        if ports == self.ports {
            return;
        }
        if let Err(error) = fs::write(&self.file, serialize(&ports)) {
            tracing::warn!(%error, "cannot save the list of published ports; other processes may take them over if \
                 the agent restarts");
        }
        self.ports = ports;
    }
}

fn serialize(ports: &BTreeSet<HostPorts>) -> String {
    let line = |(protocol, port, at): &HostPorts| {
        let at = at.map(|at| format!(" {at}")).unwrap_or_default();
        format!("{protocol} {port}{at}\n")
    };
    ports.iter().map(line).collect()
}

fn parse(text: &str) -> BTreeSet<HostPorts> {
    let line = |line: &str| {
        let mut words = line.split(' ');
        let name = words.next()?;
        let all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
        let protocol = all.into_iter().find(|one| one.to_string() == name)?;
        let ports = words.next()?;
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        let ports = PortRange { first: first.parse().ok()?, last: last.parse().ok()? };
        Some((protocol, ports, words.next().and_then(|at| at.parse().ok())))
    };
    text.lines().filter_map(line).collect()
}

impl Engine {
    /// Subscribes to the list of port conflicts on this node.
    #[must_use]
    pub fn port_conflicts(&self) -> watch::Receiver<Vec<PortConflict>> {
        self.shared.port_conflicts.subscribe()
    }

    /// Records which ports the firewall may forward, and publishes the conflicts. Returns the
    /// errors for the ports that could not be opened.
    pub(super) fn record_ports(
        &self,
        applied: &mut Applied,
        outcome: PortOutcome,
    ) -> Vec<NetworkError> {
        let PortOutcome { mut forwarded, refusals } = outcome;
        let (mut errors, mut conflicts) = (Vec::new(), Vec::new());
        applied.host.unheld_ports.clear();
        for refusal in refusals {
            let port = refusal.port.slice(refusal.part);
            let loopback = affects_only_loopback(&port, &refusal.cause, &applied.forwarded_ports);
            if loopback {
                forwarded.insert(port.host_ports());
            } else {
                let unheld = applied.host.unheld_ports.entry(refusal.service.clone()).or_default();
                unheld.push((refusal.port.clone(), refusal.part));
            }
            let requester = refusal.requester.clone();
            let error = refusal.into_error();
            if let Some(NetworkError::PortInUse { port, protocol, owner, .. }) = &error
                && let PortHolder::Service { id: service_id, .. } = requester
            {
                let (port, protocol, holder) = (*port, *protocol, owner.clone());
                conflicts.push(PortConflict { port, protocol, holder, loopback, service_id });
            }
            errors.extend(error);
        }
        applied.forwarded_ports.update(forwarded);
        self.shared
            .port_conflicts
            .send_if_modified(|known| std::mem::replace(known, conflicts.clone()) != conflicts);
        errors
    }
}

/// Returns whether the firewall forwards remote clients although the service cannot bind `port`.
fn affects_only_loopback(
    port: &PublishedPort,
    cause: &RefusalCause,
    before: &ForwardedPorts,
) -> bool {
    if port.requires_proxy() || !port.host_range().is_single() {
        return false;
    }
    let is_free_elsewhere =
        || port.bind_ip().is_none() && port_owner::is_loopback_only(port.protocol, port.published);
    match cause {
        RefusalCause::Unneeded => false,
        RefusalCause::Held(held) => {
            !matches!(held.holder, PortHolder::Agent(_))
                && held.port.is_on_loopback()
                && is_free_elsewhere()
        }
        RefusalCause::Bind(_) => before.contains(port) || is_free_elsewhere(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn ports_round_trip_through_text() {
        let at = Some(IpAddr::from([192, 0, 2, 1]));
        let ports = BTreeSet::from([
            (Protocol::Tcp, 80.into(), None),
            (Protocol::Udp, PortRange { first: 53, last: 60 }, at),
        ]);
        assert_eq!(parse(&serialize(&ports)), ports);
        assert!(parse("").is_empty() && parse("icmp 7\ntcp\n").is_empty());
    }
}
