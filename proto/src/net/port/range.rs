//! Port specs that publish several consecutive ports.

use std::ops::RangeInclusive;

use crate::v1::PortSpec;

/// Minimum number of consecutive ports that form a range. Two are usually unrelated.
const MIN_RANGE_LEN: usize = 3;
const MAX_PORT: u32 = u16::MAX as u32;

impl PortSpec {
    /// Returns the host ports.
    #[must_use]
    pub fn published_ports(&self) -> RangeInclusive<u32> {
        self.published_port..=self.published_port.saturating_add(self.extra_ports)
    }

    /// Returns the container ports.
    #[must_use]
    pub fn target_ports(&self) -> RangeInclusive<u32> {
        let extra = if self.single_target { 0 } else { self.extra_ports };
        self.target_port..=self.target_port.saturating_add(extra)
    }

    /// Returns whether all numbers are valid ports. A range must have explicit host ports.
    #[must_use]
    pub fn has_valid_numbers(&self) -> bool {
        self.target_port != 0
            && (self.published_port != 0 || self.extra_ports == 0)
            && *self.target_ports().end() <= MAX_PORT
            && *self.published_ports().end() <= MAX_PORT
    }

    /// Returns whether both specs have the same protocol and a host port in common.
    #[must_use]
    pub fn shares_number(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && (self.published_ports().contains(&other.published_port)
                || other.published_ports().contains(&self.published_port))
    }

    /// Returns one spec per host port, which is how Docker represents a range.
    pub fn individual_ports(&self) -> impl Iterator<Item = Self> {
        (0..=self.extra_ports.min(MAX_PORT)).map(|offset| self.nth(offset, self.single_target))
    }

    fn nth(&self, offset: u32, single_target: bool) -> Self {
        Self {
            published_port: self.published_port.saturating_add(offset),
            target_port: self.target_port.saturating_add(if single_target { 0 } else { offset }),
            extra_ports: 0,
            single_target: false,
            ..self.clone()
        }
    }
}

/// Replaces each run of consecutive individual ports with one range. The order is preserved.
#[must_use]
pub fn coalesce(mut ports: &[PortSpec]) -> Vec<PortSpec> {
    let mut coalesced = Vec::new();
    while let Some(first) = ports.first() {
        let single_target = ports.get(1).is_some_and(|next| next.target_port == first.target_port);
        let run = ports.iter().zip(0..);
        let len =
            run.take_while(|(port, offset)| **port == first.nth(*offset, single_target)).count();

        if first.published_port != 0 && len >= MIN_RANGE_LEN {
            coalesced.push(PortSpec {
                extra_ports: len as u32 - 1,
                single_target,
                ..first.clone()
            });
            ports = &ports[len..];
        } else {
            coalesced.push(first.clone());
            ports = &ports[1..];
        }
    }
    coalesced
}

/// Formats ports as `80` or `8000-8010`.
#[must_use]
pub fn format_range(ports: RangeInclusive<u32>) -> String {
    match ports.into_inner() {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port((published_port, target_port): (u32, u32)) -> PortSpec {
        PortSpec { published_port, target_port, ..PortSpec::default() }
    }

    #[test]
    fn coalesces_runs_without_changing_any_mapping() {
        let pairs =
            [(0, 1), (1, 2), (2, 3), (10, 20), (11, 21), (12, 22), (13, 8), (14, 8), (15, 8)];
        let ports = pairs.map(port);
        let ranges = coalesce(&ports);
        let show = |port: &PortSpec| {
            [port.published_ports(), port.target_ports()].map(format_range).join(":")
        };
        let shown: Vec<String> = ranges.iter().map(show).collect();
        assert_eq!(shown, ["0:1", "1:2", "2:3", "10-12:20-22", "13-15:8"]);
        assert_eq!(ranges.iter().flat_map(PortSpec::individual_ports).collect::<Vec<_>>(), ports);
        assert_eq!(coalesce(&ranges), ranges);
    }

    #[test]
    fn range_overlaps_exactly_its_ports() {
        let range = PortSpec { extra_ports: 10, ..port((100, 100)) };
        for (number, overlaps) in [(99, false), (100, true), (110, true), (111, false)] {
            let other = port((number, 80));
            assert_eq!([range.overlaps(&other), other.overlaps(&range)], [overlaps; 2], "{number}");
        }
    }

    #[test]
    fn rejects_ranges_beyond_the_last_port() {
        let is_valid =
            |pair, extra_ports| PortSpec { extra_ports, ..port(pair) }.has_valid_numbers();
        assert!(is_valid((1, 1), 65_534) && is_valid((0, 80), 0));
        assert!(!is_valid((2, 1), 65_534) && !is_valid((1, 2), 65_534));
        assert!(!is_valid((0, 80), 1) && !is_valid((1, 1), u32::MAX));
    }
}
