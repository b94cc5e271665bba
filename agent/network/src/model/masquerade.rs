//! Source port selection for masqueraded container connections.
//!
//! Conntrack claims packets to a masquerade port before any rule or socket sees them. A container
//! that obtained a listening port as its source port could therefore intercept client traffic
//! ("port shadow", CVE-2021-3773). Connections are restricted to a range without listeners, and
//! keep their own port if it is in that range. This also keeps containers off ports below 1024,
//! which NFS servers trust as root.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::model::desired::{Desired, Protocol};
use crate::model::firewall::{Frontend, LoadBalancer};
use crate::model::port_range::PortRange;

/// Ports from the start of Linux's default ephemeral range upward. Servers usually avoid them.
pub(crate) const EPHEMERAL: RangeInclusive<u16> = 32_768..=65_535;
/// Conntrack label set on a masqueraded connection once the server has sent SYN-ACK.
pub(crate) const SYN_ACK_LABEL: u8 = 115;
/// Minimum size of the port range. A smaller one would allow too few connections to one server.
const MIN_RANGE_LEN: usize = 1024;

/// A node's masquerade port policy for one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourcePorts {
    /// Source port range for all flows except those in `preserved`.
    pub(crate) range: RangeInclusive<u16>,
    /// Containers that are the only backend of a UDP port published under the same number. They
    /// keep it as their source port, as SIP, STUN and WireGuard require.
    pub(crate) preserved: OrdSet<(IpAddr, PortRange)>,
    /// Published ports in the ephemeral range, which older flows may use as their source port.
    pub(crate) published: OrdSet<(Protocol, PortRange)>,
    /// All source ports that a container or host connection may use.
    pub(crate) possible: RangeInclusive<u16>,
}

impl Default for SourcePorts {
    fn default() -> Self {
        Self {
            range: EPHEMERAL,
            preserved: BTreeSet::new(),
            published: BTreeSet::new(),
            possible: EPHEMERAL,
        }
    }
}

impl SourcePorts {
    /// Computes the policy. `reserved` lists the ports reserved for host services, and
    /// `first_local` is the start of the host's ephemeral range.
    pub(crate) fn new(
        desired: &Desired,
        balanced: &[LoadBalancer],
        reserved: &[RangeInclusive<u16>],
        first_local: Option<u16>,
    ) -> Self {
        let (first, last) = EPHEMERAL.into_inner();
        let possible = first_local.map_or(first, |preserved| preserved.min(first))..=last;
        let ports = || desired.services.iter().flat_map(|service| &service.ports);
        let published = ports().filter(|port| EPHEMERAL.contains(&port.host_range().last));
        let published: BTreeSet<_> =
            published.map(|port| (port.protocol, port.host_range())).collect();
        let served =
            published.iter().map(|(_, range)| range.ports()).chain(reserved.iter().cloned());
        let at_one: Vec<PortRange> =
            ports().filter(|port| port.bind_ip().is_some()).map(|port| port.host_range()).collect();
        let preserved = balanced.iter().filter_map(|one| match (one.frontend, &one.targets[..]) {
            (Frontend::Port { protocol: Protocol::Udp, published, target, .. }, [only]) => {
                (published == target && !at_one.iter().any(|ports| ports.overlaps(published)))
                    .then_some((*only, target))
            }
            _ => None,
        });
        Self {
            range: widest_free_range(served.collect()),
            preserved: preserved.collect(),
            published,
            possible,
        }
    }
}

fn widest_free_range(mut served: Vec<RangeInclusive<u16>>) -> RangeInclusive<u16> {
    served.sort_by_key(|ports| *ports.start());
    let mut gaps = Vec::new();
    let mut next = Some(*EPHEMERAL.start());
    for ports in served {
        gaps.extend(next.map(|first| first..=ports.start().saturating_sub(1)));
        next = next.zip(ports.end().checked_add(1)).map(|(first, after)| first.max(after));
    }
    gaps.extend(next.map(|first| first..=*EPHEMERAL.end()));
    let widest = gaps.into_iter().max_by_key(ExactSizeIterator::len);
    widest.filter(|gap| gap.len() >= MIN_RANGE_LEN).unwrap_or(EPHEMERAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_ports_cover_host_and_container_ranges() {
        let possible = |first| SourcePorts::new(&Desired::default(), &[], &[], first).possible;
        assert_eq!(
            [Some(1024), Some(50_000), None].map(possible),
            [1024..=65_535, EPHEMERAL, EPHEMERAL]
        );
    }

    #[test]
    fn selects_widest_range_without_listeners() {
        for (served, expected) in [
            (vec![], 32_768..=65_535),
            (vec![0..=0, 80..=80, 32_769..=32_769, 32_768..=32_768], 32_770..=65_535),
            (vec![51_820..=51_820], 32_768..=51_819),
            (vec![1000..=40_000, 35_000..=35_000, 60_000..=65_535], 40_001..=59_999),
            (vec![1000..=65_000], EPHEMERAL),
        ] {
            assert_eq!(widest_free_range(served), expected);
        }
    }
}
