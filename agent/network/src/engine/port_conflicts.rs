//! Conflicts between published ports and other processes on the node.
//!
//! A process that bound the port first keeps it for all clients, and the conflict is reported on
//! the service. A process that binds it later, or only on loopback, gets no remote traffic.
//! Otherwise any local user could hijack a port during an agent restart.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use tokio::sync::watch;

use super::Engine;
use crate::error::NetworkError;
use crate::kernel::port_owner;
use crate::model::desired::{Desired, HostPort, HostPorts, Protocol};
use crate::model::firewall::{FirewallModel, Frontend};
use crate::model::port_range::PortRange;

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
}

/// Ports that the firewall rules forward. Persisted because the rules outlive the agent.
pub(super) struct ForwardedPorts {
    file: PathBuf,
    ports: BTreeSet<HostPorts>,
}

impl ForwardedPorts {
    pub(super) fn open(file: PathBuf) -> Self {
        let ports = parse(&fs::read_to_string(&file).unwrap_or_default());
        Self { file, ports }
    }

    pub(super) fn update(&mut self, views: &[FirewallModel]) {
        let fronts = views.iter().flat_map(|view| &view.balancers).map(|one| one.frontend);
        let ports: BTreeSet<HostPorts> = fronts
            .filter_map(|front| match front {
                Frontend::Port { address, protocol, published, .. } => {
                    Some((protocol, published, address))
                }
                Frontend::Vip(_) => None,
            })
            .collect();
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

    /// Publishes the port conflicts in `errors`. Returns the ports that the firewall must not
    /// forward because another process owns them.
    pub(super) fn report_conflicts(
        &self,
        desired: &Desired,
        errors: &[NetworkError],
        forwarded: &ForwardedPorts,
    ) -> BTreeSet<HostPort> {
        let mut own = desired.host_ports();
        // Unbound ranges were never claimed, so a host process may own any of their ports.
        let ports = desired.services.iter().flat_map(|service| &service.ports);
        for port in ports.filter(|port| !port.is_bound()) {
            own.remove(&port.host_ports());
        }
        let (mut excluded, mut conflicts) = (BTreeSet::new(), Vec::new());
        for error in errors {
            let NetworkError::PortInUse { port, protocol, address, owner } = error else {
                continue;
            };
            let (port, protocol) = (*port, *protocol);
            let at = address.filter(|address: &IpAddr| !address.is_unspecified());
            // If another container has the port, the rules must keep forwarding to that container.
            let covers = |(of, ports, _): &HostPorts| *of == protocol && ports.contains(port);
            let is_own = own.iter().any(covers);
            let loopback = !is_own
                && (forwarded.ports.iter().any(|one| covers(one) && one.2 == at)
                    || port_owner::is_loopback_only(protocol, port));
            if !is_own && !loopback {
                excluded.insert((protocol, port, at));
            }
            conflicts.push(PortConflict { port, protocol, holder: owner.clone(), loopback });
        }
        self.shared
            .port_conflicts
            .send_if_modified(|known| std::mem::replace(known, conflicts.clone()) != conflicts);
        excluded
    }
}

#[cfg(test)]
mod tests {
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
