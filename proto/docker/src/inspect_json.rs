//! Converts Shoal objects to the JSON shape of the Docker Engine API's inspect responses, so that
//! existing scripts work. Performs no I/O.

mod cluster;
mod container;
mod container_summary;
mod image;
mod network_volume;
mod service_container;
mod service_spec;

pub use cluster::{node, payload, service, task};
pub use container::container;
pub use container_summary::container_summary;
pub use image::{image, image_summary};
pub use network_volume::{network, volume};
pub use service_container::mount_spec;
pub use service_spec::service_spec;

use shoal_proto::{ProtoDuration, Timestamp};

use crate::text::rfc3339;

/// Formats a timestamp as RFC 3339. An unset value becomes Go's zero time.
fn time(stamp: Option<&Timestamp>) -> String {
    stamp.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), rfc3339)
}

/// Converts a duration to nanoseconds, as Go represents it, or 0 if it is unset.
fn nanoseconds(duration: Option<&ProtoDuration>) -> i64 {
    duration.map_or(0, |duration| {
        duration.seconds.saturating_mul(1_000_000_000).saturating_add(duration.nanos.into())
    })
}

/// Strips the port from a node address, so that scripts can pass it to ssh or curl.
pub fn without_port(address: &str) -> String {
    address
        .parse::<std::net::SocketAddr>()
        .map_or_else(|_| address.to_owned(), |at| at.ip().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_port_from_address() {
        let addresses = ["192.0.2.1:2377", "[fd00::1]:2377", ""].map(without_port);
        assert_eq!(addresses, ["192.0.2.1", "fd00::1", ""]);
    }
}
