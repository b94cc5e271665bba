//! Valid flow destinations under the applied rules, and the checks that classify a flow as stale.

mod index;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::ScanScope;
use crate::kernel::conntrack::Flow;
use crate::model::collections::{OrdSet, only_in};
use crate::model::conntrack_marks::{MARK, MARK_MASK};
use crate::model::desired::Protocol;
use crate::model::masquerade::EPHEMERAL;
use crate::model::port_range::PortRange;
pub(crate) use index::DestinationIndex;

/// Snapshot of the addresses and ports that flows may use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Destinations {
    /// Subnets managed by the engine.
    pub(super) subnets: BTreeSet<IpNet>,
    /// Gateway address of each subnet.
    pub(super) gateways: BTreeSet<IpAddr>,
    /// Load balancer backends that accept new connections.
    pub(super) endpoints: OrdSet<IpAddr>,
    /// Endpoints of all services, including those that no rule forwards to.
    pub(super) serving: OrdSet<IpAddr>,
    /// Addresses of all known containers, on any node.
    pub(super) containers: OrdSet<IpAddr>,
    /// Addresses and IDs of local containers.
    pub(super) local: BTreeSet<(IpAddr, String)>,
    /// Addresses of containers on other nodes.
    pub(super) remote: OrdSet<IpAddr>,
    /// Addresses of containers on nodes that have missed their heartbeats.
    pub(super) unresponsive: OrdSet<IpAddr>,
    /// Published ports in the ephemeral range, which older flows may use as their source port.
    pub(super) published: OrdSet<(Protocol, PortRange)>,
    /// (container address, published UDP port) pairs whose source port masquerading preserves.
    pub(super) preserved_ports: OrdSet<(IpAddr, PortRange)>,
    /// Mappings from published UDP ports to endpoints on any node.
    pub(super) udp_mappings: OrdSet<PortMapping>,
    /// The [`PortMapping::frontend`] of each of those mappings.
    pub(super) udp_frontends: OrdSet<UdpFrontend>,
    /// Published TCP and SCTP ports, paired with each of their endpoints.
    pub(super) streams: OrdSet<(PortRange, IpAddr)>,
    /// Conntrack marks of the overlay peers.
    pub(super) marks: BTreeSet<u32>,
}

/// The host address, the published port and whether the address family is IPv4.
pub(super) type UdpFrontend = (Option<IpAddr>, PortRange, bool);

/// A mapping from a published port to an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PortMapping {
    /// Host address, or `None` for all addresses.
    at: Option<IpAddr>,
    /// Published port and target port.
    ports: (PortRange, PortRange),
    to: IpAddr,
}

impl PortMapping {
    /// Returns whether the mapping applies to packets for this host address and port.
    fn receives(&self, address: IpAddr, port: u16) -> bool {
        self.ports.0.contains(port)
            && self.to.is_ipv4() == address.is_ipv4()
            && self.at.is_none_or(|at| at == address)
    }

    fn frontend(&self) -> UdpFrontend {
        (self.at, self.ports.0, self.to.is_ipv4())
    }
}

impl Destinations {
    /// Returns the scope of flows that may have become stale since `before`.
    pub(super) fn stale_since(&self, before: &Self) -> ScanScope {
        let has_other_ports = only_in(&self.published, &before.published).next().is_some()
            || only_in(&self.udp_frontends, &before.udp_frontends).next().is_some()
            || self.preserved_ports != before.preserved_ports;
        if self.subnets != before.subnets || has_other_ports || !before.marks.is_subset(&self.marks)
        {
            return ScanScope::All;
        }

        let removed_endpoints = only_in(&before.endpoints, &self.endpoints);
        let removed_containers = only_in(&before.containers, &self.containers);
        let newly_unresponsive = only_in(&self.unresponsive, &before.unresponsive);
        let lost = removed_endpoints.chain(removed_containers).chain(newly_unresponsive);
        let closed = only_in(&before.udp_mappings, &self.udp_mappings).map(|mapping| &mapping.to);
        let unpublished = self.unpublished_since(before).into_iter().map(|(_, to)| to);
        ScanScope::Addresses(lost.chain(closed).copied().chain(unpublished).collect())
    }

    /// Returns the removed [`Self::streams`] entries whose endpoint is still serving. A stopping
    /// endpoint closes its own connections.
    pub(super) fn unpublished_since(&self, before: &Self) -> Vec<(PortRange, IpAddr)> {
        let gone = only_in(&before.streams, &self.streams);
        gone.filter(|(_, to)| self.serving.contains(to)).copied().collect()
    }

    /// Returns the published port that a DNAT flow was addressed to, or `None` if it used a service
    /// VIP.
    pub(super) fn published_port(&self, flow: &Flow) -> Option<u16> {
        let is_vip = !self.gateways.contains(&flow.original_dst)
            && self.subnets.iter().any(|subnet| subnet.contains(&flow.original_dst));
        flow.ports.filter(|_| !is_vip).map(|(port, _)| port)
    }

    /// Returns the addresses of containers on any node that have exited since `before`, including
    /// reassigned addresses.
    pub(super) fn exited_since(&self, before: &Self) -> BTreeSet<IpAddr> {
        let added = self.local.difference(&before.local).map(|(address, _)| address);
        let replaced = added.filter(|address| before.remote.contains(*address));
        let removed_local = before.local.difference(&self.local).map(|(address, _)| address);
        removed_local
            .chain(replaced)
            .chain(only_in(&before.containers, &self.containers))
            .copied()
            .collect()
    }

    /// Returns whether a masqueraded flow has a source port that the current rules would not
    /// assign. Established connections are exempt: they had the port first and involve only one
    /// peer.
    pub(super) fn has_wrong_port(&self, flow: &Flow) -> bool {
        let Some((source_port, snat_port)) = flow.snat_ports else { return false };
        let is_container = |address| self.subnets.iter().any(|subnet| subnet.contains(address));
        let is_outbound = is_container(&flow.from) && !is_container(&flow.to);
        let is_established = !flow.is_udp && flow.seen_reply;
        if !is_outbound || is_established {
            return false;
        }

        // The container exited while the agent was stopped.
        if flow.is_udp
            && !self.containers.contains(&flow.from)
            && !self.gateways.contains(&flow.from)
        {
            return true;
        }

        let protocols: &[Protocol] =
            if flow.is_udp { &[Protocol::Udp] } else { &[Protocol::Tcp, Protocol::Sctp] };
        let is_published = |protocol: &Protocol| {
            self.published
                .iter()
                .any(|(published, ports)| published == protocol && ports.contains(snat_port))
        };
        let is_preserved = |(address, ports): &(IpAddr, PortRange)| {
            *address == flow.from && ports.contains(source_port)
        };
        match flow.is_udp && self.preserved_ports.iter().any(is_preserved) {
            true => snat_port != source_port,
            false => protocols.iter().any(is_published) || !EPHEMERAL.contains(&snat_port),
        }
    }

    /// Returns whether a local container addresses a container on another network directly.
    pub(super) fn is_between_networks(&self, flow: &Flow) -> bool {
        let network = |address| self.subnets.iter().find(|subnet| subnet.contains(address));
        let is_from_local =
            || self.containers.contains(&flow.from) && !self.remote.contains(&flow.from);
        flow.mark & MARK_MASK != MARK
            && network(&flow.to).is_some_and(|to| !to.contains(&flow.from))
            && is_from_local()
    }

    /// Returns whether a UDP flow is forwarded to an endpoint that its published port no longer
    /// maps to.
    pub(super) fn has_stale_mapping(&self, flow: &Flow) -> bool {
        let Flow { original_dst, to, ports: Some(ports), is_udp: true, .. } = *flow else {
            return false;
        };
        let is_vip = self.published_port(flow).is_none();
        let is_mapped = |mapping: &PortMapping| {
            let (published, targets) = mapping.ports;
            mapping.to == to
                && mapping.receives(original_dst, ports.0)
                && published.translate(ports.0, targets) == ports.1
        };
        self.endpoints.contains(&to) && !is_vip && !self.udp_mappings.iter().any(is_mapped)
    }

    /// Returns whether a UDP flow to one of the node's addresses bypasses DNAT because it started
    /// before the port was published.
    pub(super) fn bypasses_dnat(&self, flow: &Flow, node_addresses: &BTreeSet<IpAddr>) -> bool {
        let Flow { to, ports: Some((port, _)), is_udp: true, .. } = *flow else { return false };
        node_addresses.contains(&to)
            && self.udp_mappings.iter().any(|mapping| mapping.receives(to, port))
    }

    /// Returns whether a flow forwarded to `address` is still valid.
    pub(super) fn should_keep(&self, address: IpAddr, is_udp: bool, is_answered: bool) -> bool {
        if self.endpoints.contains(&address) || self.gateways.contains(&address) {
            return true;
        }
        if !self.containers.contains(&address) {
            // An unknown address in the engine's subnets is stale. Flows to other addresses are not
            // the engine's to delete.
            return !self.subnets.iter().any(|subnet| subnet.contains(&address));
        }
        // Keep established connections until the container exits, and pending ones unless its node
        // is unresponsive.
        !is_udp && (is_answered || !self.unresponsive.contains(&address))
    }
}
