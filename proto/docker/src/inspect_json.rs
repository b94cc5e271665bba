//! Converts Shoal objects to the JSON shape of the Docker Engine API's inspect responses, so that
//! existing scripts work. The specs in them come from [`mapping`](crate::mapping).

mod cluster;
mod container;
mod container_summary;
mod image;
mod network_volume;

pub use cluster::{node, payload, service, task};
pub(crate) use cluster::{previous_spec, resources, swarm_network};
pub use container::container;
pub use container_summary::container_summary;
pub use image::{image, image_summary};
pub use network_volume::{network, volume};

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use shoal_proto::Timestamp;

use crate::text::rfc3339;

/// The names of the network drivers.
pub const NETWORK_DRIVERS: [&str; 6] = ["bridge", "host", "ipvlan", "macvlan", "null", "overlay"];

/// Derives a 64-digit ID for a part of a container that has no ID in Shoal, such as an endpoint.
fn derived_id(container: &str, part: &str) -> String {
    let (hasher, container) =
        (BuildHasherDefault::<DefaultHasher>::new(), shoal_proto::native_id(container));
    [0_u8, 1, 2, 3]
        .map(|word| format!("{:016x}", hasher.hash_one((word, container, part))))
        .concat()
}

/// Formats a timestamp as RFC 3339. An unset value becomes Go's zero time.
fn time(stamp: Option<&Timestamp>) -> String {
    stamp.map_or_else(|| "0001-01-01T00:00:00Z".to_owned(), rfc3339)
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
