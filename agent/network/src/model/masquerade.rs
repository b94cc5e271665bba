//! The ports that containers' connections leave a node by.
//!
//! What comes back to such a port is the connection's, before any rule or socket is asked. A container that could leave by a
//! port that somebody serves at would get what clients send there ("port shadow", CVE-2021-3773). So connections leave by
//! a range where nobody does, with their own port where that is in it. Nor does a server take one for the node's root
//! then, as those of NFS do with ports below 1024.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::model::desired::{Desired, Protocol};
use crate::model::firewall::{Balanced, Front};

/// From where Linux picks ports for its programs, which services therefore avoid, to the last.
pub(crate) const EPHEMERAL: RangeInclusive<u16> = 32_768..=65_535;
/// The conntrack label of a masqueraded connection whose server has answered the handshake.
pub(crate) const AGREED: u8 = 115;
/// Fewer are too few for a node's connections to one server.
const FEWEST: usize = 1024;

/// A node's, for one family of addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourcePorts {
    /// For all but the following.
    pub(crate) range: RangeInclusive<u16>,
    /// Containers that alone are served at a UDP port of their own number. They send from it too, as SIP, STUN and
    /// WireGuard want it.
    pub(crate) own: BTreeSet<(IpAddr, u16)>,
    /// Published ports that connections may have left by before.
    pub(crate) published: BTreeSet<(Protocol, u16)>,
    /// All that a connection may have left by, one of the host's too.
    pub(crate) possible: RangeInclusive<u16>,
}

impl Default for SourcePorts {
    fn default() -> Self {
        Self {
            range: EPHEMERAL,
            own: BTreeSet::new(),
            published: BTreeSet::new(),
            possible: EPHEMERAL,
        }
    }
}

impl SourcePorts {
    /// `reserved`: where the host's own services are. `first_local`: from where its own connections leave.
    pub(crate) fn of(
        desired: &Desired,
        balanced: &[Balanced],
        reserved: &[RangeInclusive<u16>],
        first_local: Option<u16>,
    ) -> Self {
        let (first, last) = EPHEMERAL.into_inner();
        let possible = first_local.map_or(first, |own| own.min(first))..=last;
        let ports = || desired.services.iter().flat_map(|service| &service.ports);
        let published = ports().filter(|port| EPHEMERAL.contains(&port.published));
        let published: BTreeSet<_> =
            published.map(|port| (port.protocol, port.published)).collect();
        let served =
            published.iter().map(|(_, port)| *port..=*port).chain(reserved.iter().cloned());
        let at_one: BTreeSet<u16> =
            ports().filter(|port| port.at().is_some()).map(|port| port.published).collect();
        let own = balanced.iter().filter_map(|one| match (one.front, &one.targets[..]) {
            (Front::Port { protocol: Protocol::Udp, published, target, .. }, [only]) => {
                (published == target && !at_one.contains(&published)).then_some((*only, target))
            }
            _ => None,
        });
        Self { range: widest_beside(served.collect()), own: own.collect(), published, possible }
    }
}

fn widest_beside(mut served: Vec<RangeInclusive<u16>>) -> RangeInclusive<u16> {
    served.sort_by_key(|ports| *ports.start());
    let mut gaps = Vec::new();
    let mut next = Some(*EPHEMERAL.start());
    for ports in served {
        gaps.extend(next.map(|first| first..=ports.start().saturating_sub(1)));
        next = next.zip(ports.end().checked_add(1)).map(|(first, after)| first.max(after));
    }
    gaps.extend(next.map(|first| first..=*EPHEMERAL.end()));
    let widest = gaps.into_iter().max_by_key(ExactSizeIterator::len);
    widest.filter(|gap| gap.len() >= FEWEST).unwrap_or(EPHEMERAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_may_have_left_by_the_hosts_range_and_by_that_of_containers() {
        let possible = |first| SourcePorts::of(&Desired::default(), &[], &[], first).possible;
        assert_eq!(
            [Some(1024), Some(50_000), None].map(possible),
            [1024..=65_535, EPHEMERAL, EPHEMERAL]
        );
    }

    #[test]
    fn connections_leave_by_the_widest_range_where_nobody_serves() {
        for (served, expected) in [
            (vec![], 32_768..=65_535),
            (vec![0..=0, 80..=80, 32_769..=32_769, 32_768..=32_768], 32_770..=65_535),
            (vec![51_820..=51_820], 32_768..=51_819),
            (vec![1000..=40_000, 35_000..=35_000, 60_000..=65_535], 40_001..=59_999),
            (vec![1000..=65_000], EPHEMERAL),
        ] {
            assert_eq!(widest_beside(served), expected);
        }
    }
}
