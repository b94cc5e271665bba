//! Shoal's things in the shape that Docker's API gives them (Docker Engine API, the answers to "Inspect …"): what
//! scripts and tools look for is found under its name. Pure.

mod cluster;
mod container;
mod image;
mod network_volume;

pub use cluster::{node, payload, service, task};
pub use container::container;
pub use image::image;
pub use network_volume::{network, node_network, volume};

use shoal_proto::{ProtoDuration, Timestamp};

use crate::text::rfc3339;

/// RFC 3339; what has not been yet has Go's first moment.
fn time(stamp: Option<&Timestamp>) -> String {
    stamp.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), rfc3339)
}

/// Nanoseconds, as Go has durations; 0 when unset.
fn nanoseconds(duration: Option<&ProtoDuration>) -> i64 {
    duration.map_or(0, |duration| {
        duration.seconds.saturating_mul(1_000_000_000).saturating_add(duration.nanos.into())
    })
}

/// A node's address as scripts want it, for ssh or curl.
pub fn without_port(address: &str) -> String {
    address
        .parse::<std::net::SocketAddr>()
        .map_or_else(|_| address.to_owned(), |at| at.ip().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_loses_its_port() {
        let addresses = ["192.0.2.1:2377", "[fd00::1]:2377", ""].map(without_port);
        assert_eq!(addresses, ["192.0.2.1", "fd00::1", ""]);
    }
}
