//! The ports that the firewall rules forward. They are saved because the rules outlive the agent.

use std::fs;
use std::path::Path;

use crate::journal::Journal;
use crate::model::collections::OrdSet;
use crate::model::desired::{HostPorts, Protocol, PublishedPort};
use crate::model::port_range::PortRange;

/// The forwarded ports and their file.
pub(crate) struct ForwardedPorts(Journal<HostPorts>);

impl ForwardedPorts {
    pub(crate) fn open(dir: &Path) -> Self {
        let file = dir.join("forwarded-ports");
        let mut ports = Journal::<HostPorts>::open(file.clone());
        if !file.exists() {
            // Release 0.1 also listed single ports that it had taken from host processes.
            let old = fs::read_to_string(dir.join("ports")).unwrap_or_default();
            ports.set(
                old.lines().filter_map(parse).filter(|(_, range, _)| !range.is_single()).collect(),
            );
        }
        Self(ports)
    }

    /// Returns whether a single port is forwarded on exactly its addresses.
    pub(super) fn contains(&self, port: &PublishedPort) -> bool {
        self.0.get().iter().any(|(protocol, ports, address)| {
            (*protocol, *address) == (port.protocol, port.host_ip) && ports.contains(port.published)
        })
    }

    pub(super) fn update(&mut self, ports: OrdSet<HostPorts>) {
        self.0.set(ports);
    }
}

/// Parses a line of release 0.1's file, such as `udp 53-60 192.0.2.1`.
fn parse(line: &str) -> Option<HostPorts> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let all = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp];
    let protocol = all.into_iter().find(|protocol| protocol.to_string() == name)?;
    let ports = words.next()?;
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let ports = PortRange { first: first.parse().ok()?, last: last.parse().ok()? };
    Some((protocol, ports, words.next().and_then(|at| at.parse().ok())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_the_ranges_of_the_previous_release_once() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ports"), "icmp 7\ntcp\ntcp 80\nudp 53-60 192.0.2.1\n").unwrap();
        let at = Some([192, 0, 2, 1].into());
        let range: HostPorts = (Protocol::Udp, PortRange { first: 53, last: 60 }, at);
        for _ in 0..2 {
            assert_eq!(*ForwardedPorts::open(dir.path()).0.get(), OrdSet::unit(range));
        }
        ForwardedPorts::open(dir.path()).update(OrdSet::new());
        assert!(ForwardedPorts::open(dir.path()).0.get().is_empty());
    }
}
