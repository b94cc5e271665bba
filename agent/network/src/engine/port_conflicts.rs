//! Published ports that somebody else has on this node. A program that was there first keeps its port, for clients
//! from everywhere; the node's owner knows of it, and the service that is published there says so. Who comes later, or
//! listens on loopback alone, takes nothing from clients elsewhere: any login could do that while an agent starts anew.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use tokio::sync::watch;

use super::Engine;
use crate::error::NetworkError;
use crate::kernel::port_owner;
use crate::model::desired::{Desired, OwnPort, Protocol};
use crate::model::firewall::{Front, View};

/// A published port that does not lead to its service, or not for everybody.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakenPort {
    /// The port.
    pub port: u16,
    /// Its protocol.
    pub protocol: Protocol,
    /// Who has it, as far as that is known.
    pub holder: Option<String>,
    /// Only for programs on the node itself.
    pub loopback: bool,
}

/// Ports that the rules lead somewhere; kept in a file, as rules outlive their engine.
pub(super) struct Led {
    file: PathBuf,
    ports: BTreeSet<OwnPort>,
}

impl Led {
    pub(super) fn open(file: PathBuf) -> Self {
        let ports = parse(&fs::read_to_string(&file).unwrap_or_default());
        Self { file, ports }
    }

    pub(super) fn follow(&mut self, views: &[View]) {
        let fronts = views.iter().flat_map(|view| &view.balanced).map(|one| one.front);
        let ports: BTreeSet<OwnPort> = fronts
            .filter_map(|front| match front {
                Front::Port { address, protocol, published, .. } => {
                    Some((protocol, published, address))
                }
                Front::Vip(_) => None,
            })
            .collect();
        if ports == self.ports {
            return;
        }
        if let Err(error) = fs::write(&self.file, text(&ports)) {
            tracing::warn!(%error, "an agent that starts anew may leave published ports to other programs");
        }
        self.ports = ports;
    }
}

fn text(ports: &BTreeSet<OwnPort>) -> String {
    let line = |(protocol, port, at): &OwnPort| {
        let at = at.map(|at| format!(" {at}")).unwrap_or_default();
        format!("{protocol} {port}{at}\n")
    };
    ports.iter().map(line).collect()
}

fn parse(text: &str) -> BTreeSet<OwnPort> {
    let line = |line: &str| {
        let mut words = line.split(' ');
        let name = words.next()?;
        let all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
        let protocol = all.into_iter().find(|one| one.to_string() == name)?;
        Some((protocol, words.next()?.parse().ok()?, words.next().and_then(|at| at.parse().ok())))
    };
    text.lines().filter_map(line).collect()
}

impl Engine {
    /// What others have of the ports that are published here.
    #[must_use]
    pub fn taken_ports(&self) -> watch::Receiver<Vec<TakenPort>> {
        self.shared.taken.subscribe()
    }

    /// Tells what could not be opened; returns the ports that the rules are to leave to whoever has them.
    pub(super) fn tell_taken(
        &self,
        desired: &Desired,
        errors: &[NetworkError],
        led: &Led,
    ) -> BTreeSet<OwnPort> {
        let own = desired.own_ports();
        let (mut left, mut taken) = (BTreeSet::new(), Vec::new());
        for error in errors {
            let NetworkError::PortTaken { port, protocol, address, owner } = error else {
                continue;
            };
            let (port, protocol) = (*port, *protocol);
            let at = address.filter(|address: &IpAddr| !address.is_unspecified());
            // Another container's: the rules lead there, and keep others out.
            let is_own = own.iter().any(|(its, number, _)| (*its, *number) == (protocol, port));
            let loopback = !is_own
                && (led.ports.contains(&(protocol, port, at))
                    || port_owner::is_on_loopback_alone(protocol, port));
            if !is_own && !loopback {
                left.insert((protocol, port, at));
            }
            taken.push(TakenPort { port, protocol, holder: owner.clone(), loopback });
        }
        self.shared
            .taken
            .send_if_modified(|known| std::mem::replace(known, taken.clone()) != taken);
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        let at = Some(IpAddr::from([192, 0, 2, 1]));
        let ports = BTreeSet::from([(Protocol::Tcp, 80, None), (Protocol::Udp, 53, at)]);
        assert_eq!(parse(&text(&ports)), ports);
        assert!(parse("").is_empty() && parse("icmp 7\ntcp\n").is_empty());
    }
}
