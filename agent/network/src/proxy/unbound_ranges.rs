//! Conflict detection for port ranges that are too large for a socket per port.

use std::collections::BTreeMap;

use super::sockets::is_in_use;
use crate::model::desired::{HostPorts, PublishedPort};

/// For each range, the ports that another process has had bound since the range was published.
#[derive(Default)]
pub(super) struct UnboundRanges(BTreeMap<HostPorts, Vec<u16>>);

impl UnboundRanges {
    /// Drops a range that is no longer published.
    pub(super) fn remove(&mut self, range: &HostPorts) {
        self.0.remove(range);
    }

    /// Returns the ports of `range` that the firewall must leave to their owners. The first call
    /// briefly binds every port, and later calls check only the ports that were in use.
    pub(super) fn ports_in_use(&mut self, range: &PublishedPort) -> &[u16] {
        let ports = self.0.entry(range.host_ports());
        let ports = ports.or_insert_with(|| range.host_range().ports().collect());
        ports.retain(|port| is_in_use(range.protocol, range.host_ip, *port));
        ports
    }
}
