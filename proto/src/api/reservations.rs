//! Names of the host names and ports that a stack reserves.

use std::ops::RangeInclusive;

use crate::net::port::format_range;
use crate::v1::{PortSpec, StackReservations};

impl PortSpec {
    /// Returns the host ports that the spec's author chose, either all of them or as a range to pick
    /// from. Returns `None` for a port from the default range.
    #[must_use]
    pub fn chosen_ports(&self) -> Option<RangeInclusive<u32>> {
        match (self.published_port, self.published_from) {
            (0, 0) => None,
            (0, from) => Some(from..=self.published_to),
            _ => Some(self.published_ports()),
        }
    }

    /// Formats the chosen host ports as `8080/tcp` or `8000-8010/udp`.
    #[must_use]
    pub fn reservation_name(&self) -> String {
        format!("{}/{}", format_range(self.chosen_ports().unwrap_or(0..=0)), self.protocol())
    }
}

impl StackReservations {
    /// Returns the host names, followed by the ports.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let ports = self.ports.iter().map(PortSpec::reservation_name);
        let mut names: Vec<String> = self.hosts.iter().cloned().chain(ports).collect();
        // A port may be reserved for several addresses.
        names.dedup();
        names
    }
}
