//! Source port selection for masqueraded container connections.
//!
//! Conntrack claims packets to a masquerade port before any rule or socket sees them. A container
//! that obtained a listening port as its source port could therefore intercept client traffic
//! ("port shadow", CVE-2021-3773). Connections are restricted to a range without listeners, and
//! keep their own port if it is in that range. This also keeps containers off ports below 1024,
//! which NFS servers trust as root.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::model::collections::{CountedSet, OrdSet};
use crate::model::desired::{Protocol, PublishedPort};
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
            preserved: OrdSet::new(),
            published: OrdSet::new(),
            possible: EPHEMERAL,
        }
    }
}

/// The ports and load balancers that affect the [`SourcePorts`]. Most do not.
#[derive(Default)]
pub(crate) struct SourcePortIndex {
    published: CountedSet<(Protocol, PortRange)>,
    /// Ports that are published on a specific address, and therefore never preserved.
    on_one_address: CountedSet<PortRange>,
    /// Candidates for [`SourcePorts::preserved`].
    candidates: CountedSet<(IpAddr, PortRange)>,
    /// Candidates that a change since the last policy may affect.
    unchecked: Vec<(IpAddr, PortRange)>,
    /// The reserved ports of the last policy.
    reserved: Vec<RangeInclusive<u16>>,
    last: SourcePorts,
}

impl SourcePortIndex {
    /// Adds or removes a service's port.
    pub(crate) fn count_port(&mut self, port: &PublishedPort, is_added: bool) {
        let ports = port.host_range();
        if EPHEMERAL.contains(&ports.last) {
            self.published.count((port.protocol, ports), is_added);
        }
        if port.bind_ip().is_some() {
            let before = self.on_one_address.len();
            self.on_one_address.count(ports, is_added);
            if self.on_one_address.len() != before {
                self.unchecked
                    .extend(self.candidates.iter().filter(|(_, own)| own.overlaps(ports)));
            }
        }
    }

    /// Adds or removes a load balancer.
    pub(crate) fn count_balancer(&mut self, balancer: &LoadBalancer, is_added: bool) {
        if let Frontend::Port { protocol: Protocol::Udp, published, target, .. } = balancer.frontend
            && let [only] = balancer.targets[..]
            && published == target
        {
            self.candidates.count((only, target), is_added);
            self.unchecked.push((only, target));
        }
    }

    /// Returns the current policy. `reserved` lists the ports reserved for host services, and
    /// `first_local` is the start of the host's ephemeral range.
    pub(crate) fn policy(
        &mut self,
        reserved: &[RangeInclusive<u16>],
        first_local: Option<u16>,
    ) -> SourcePorts {
        let (first, last) = EPHEMERAL.into_inner();
        self.last.possible = first_local.map_or(first, |local| local.min(first))..=last;
        if self.last.published != *self.published || self.reserved != reserved {
            let served = self.published.iter().map(|(_, range)| range.ports());
            self.last.range = widest_free_range(served.chain(reserved.iter().cloned()).collect());
            self.reserved = reserved.to_vec();
        }
        self.last.published = self.published.snapshot();

        for candidate in self.unchecked.drain(..) {
            let is_excluded = self.on_one_address.iter().any(|ports| ports.overlaps(candidate.1));
            match self.candidates.contains(&candidate) && !is_excluded {
                true => self.last.preserved.insert(candidate),
                false => self.last.preserved.remove(&candidate),
            };
        }
        self.last.clone()
    }
}

/// Returns the largest part of [`EPHEMERAL`] without a `served` port, or the whole range if that
/// part is too small.
fn widest_free_range(mut served: Vec<RangeInclusive<u16>>) -> RangeInclusive<u16> {
    served.sort_by_key(|ports| *ports.start());
    let mut gaps = Vec::new();
    // The first port after the ranges so far, or `None` if they reach the last port.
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
        let possible = |first| SourcePortIndex::default().policy(&[], first).possible;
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
