//! Ranges of published ports.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::model::desired::PublishedPort;

/// Size of the largest range for which the proxy holds a socket per port.
const MAX_BOUND_PORTS: u16 = 256;

/// The extent of a published port range. The default is a single port.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PortSpan {
    /// Number of consecutive host ports after the first.
    pub extra: u16,
    /// Whether all host ports forward to one container port rather than to consecutive ports.
    pub single_target: bool,
}

/// One port or several consecutive ports. Displayed as `80` or `8000-8010`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PortRange {
    pub(crate) first: u16,
    pub(crate) last: u16,
}

impl From<u16> for PortRange {
    fn from(port: u16) -> Self {
        Self { first: port, last: port }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_single() {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}

impl PortRange {
    pub(crate) fn is_single(self) -> bool {
        self.first == self.last
    }

    pub(crate) fn ports(self) -> RangeInclusive<u16> {
        self.first..=self.last
    }

    pub(crate) fn contains(self, port: u16) -> bool {
        self.ports().contains(&port)
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    pub(crate) fn intersection(self, other: Self) -> Option<Self> {
        let first = self.first.max(other.first);
        let last = self.last.min(other.last);
        (first <= last).then_some(Self { first, last })
    }

    /// Formats the range for an iptables match.
    pub(crate) fn iptables(self) -> String {
        self.to_string().replace('-', ":")
    }

    /// Returns the port of `targets` that `port` of this range forwards to.
    pub(crate) fn translate(self, port: u16, targets: Self) -> u16 {
        targets.first.saturating_add(port.saturating_sub(self.first)).min(targets.last)
    }

    /// Returns the parts of the range that are in none of the `holes`, in ascending order.
    pub(crate) fn without(self, holes: impl Iterator<Item = Self>) -> Vec<Self> {
        let mut holes: Vec<Self> = holes.filter(|hole| self.overlaps(*hole)).collect();
        holes.sort();
        let mut parts = Vec::new();
        let mut first = self.first;
        for hole in holes {
            if hole.first > first {
                parts.push(Self { first, last: hole.first - 1 });
            }
            if hole.last >= self.last {
                return parts;
            }
            first = first.max(hole.last + 1);
        }
        parts.push(Self { first, ..self });
        parts
    }

    /// Joins consecutive ports that have the same key.
    pub(crate) fn join<K: PartialEq>(ports: impl IntoIterator<Item = (K, u16)>) -> Vec<(K, Self)> {
        let mut ranges: Vec<(K, Self)> = Vec::new();
        for (key, port) in ports {
            match ranges.last_mut() {
                Some((same, range)) if *same == key && range.last.checked_add(1) == Some(port) => {
                    range.last = port
                }
                _ => ranges.push((key, port.into())),
            }
        }
        ranges
    }
}

impl PublishedPort {
    /// Returns the node's ports.
    pub(crate) fn host_range(&self) -> PortRange {
        PortRange { first: self.published, last: self.published.saturating_add(self.span.extra) }
    }

    /// Returns the container's ports.
    pub(crate) fn target_range(&self) -> PortRange {
        let extra = if self.span.single_target { 0 } else { self.span.extra };
        PortRange { first: self.target, last: self.target.saturating_add(extra) }
    }

    /// Returns the mapping of `part`, which must be within the node's ports.
    pub(crate) fn slice(&self, part: PortRange) -> Self {
        Self {
            published: part.first,
            target: self.host_range().translate(part.first, self.target_range()),
            span: PortSpan { extra: part.last - part.first, ..self.span },
            ..self.clone()
        }
    }

    /// Returns one mapping per port.
    pub(crate) fn individual_ports(&self) -> impl Iterator<Item = Self> {
        self.host_range().ports().map(|port| self.slice(port.into()))
    }

    /// Returns whether the proxy binds the ports. Large ranges are left to the firewall rules where
    /// possible, because they would exhaust the file descriptors.
    pub(crate) fn is_bound(&self) -> bool {
        self.span.extra < MAX_BOUND_PORTS || self.requires_proxy()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range((first, last): (u16, u16)) -> PortRange {
        PortRange { first, last }
    }

    #[test]
    fn subtracts_overlapping_and_unordered_holes() {
        let holes = [(60_000, 65_535), (25, 26), (20, 30), (1, 10), (32, 32)].map(range);
        let parts = range((10, 65_535)).without(holes.into_iter());
        assert_eq!(parts, [(11, 19), (31, 31), (33, 59_999)].map(range));
        assert!(range((20, 20)).without(holes.into_iter()).is_empty());
    }

    #[test]
    fn translates_by_offset_or_to_a_single_port() {
        assert_eq!(range((10, 20)).translate(15, range((110, 120))), 115);
        assert_eq!(range((10, 20)).translate(15, 80.into()), 80);
    }
}
