//! Converts a network's `driver_opts:`.

use shoal_proto::net::mtu::{self, MtuError};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

/// Validates the driver options and returns the requested MTU, or 0 if none is set.
pub(super) fn mtu(network: &mut Section<'_>, has_ipv6: bool, log: &mut Log) -> u32 {
    let at = network.at("driver_opts");
    let mut asked = 0;
    for (key, value) in network.pairs("driver_opts") {
        let (path, value) = (format!("{at}.{}", key.name), value.unwrap_or_default());
        if let Some(option) = key.name.strip_prefix(OF_BRIDGES) {
            match of_bridge(option, value) {
                Bearing::Usual => continue,
                Bearing::Idle(rule) => {
                    log.warn(key.place, format!("{path}: has no effect: {rule}"));
                    continue;
                }
                Bearing::Refused(rule) => {
                    log.error(key.place, format!("{path}: {rule}"));
                    continue;
                }
                Bearing::Unknown => {}
            }
        }
        match mtu::of_option(&key.name, value, has_ipv6) {
            Ok(mtu) if asked != 0 && asked != mtu => {
                log.error(key.place, format!("{path}: another option already sets the MTU to {asked}"));
            }
            Ok(mtu) => asked = mtu,
            Err(error @ MtuError::Unknown { .. }) => {
                log.error(key.place, format!("{at}: {error}"));
            }
            Err(error) => log.error(key.place, format!("{path}: {error}")),
        }
    }
    asked
}

/// Prefix of Docker's bridge options (Docker docs, "Bridge network driver").
const OF_BRIDGES: &str = "com.docker.network.bridge.";

/// How a Docker bridge option is handled, given that Shoal networks have no bridge.
enum Bearing {
    /// The option matches the default behavior.
    Usual,
    /// The option is ignored with this warning.
    Idle(&'static str),
    /// The option is rejected with this error.
    Refused(&'static str),
    Unknown,
}

fn of_bridge(option: &str, value: &str) -> Bearing {
    let is_on = ["true", "1"].contains(&value);
    match option {
        "name" => {
            Bearing::Idle("networks have no bridge interface; match on the subnet in host firewall rules")
        }
        "enable_icc" | "enable_ip_masquerade" if is_on => Bearing::Usual,
        "enable_icc" => {
            Bearing::Refused("traffic between containers on one network cannot be disabled; use separate \
                 networks")
        }
        "enable_ip_masquerade" => {
            Bearing::Refused("masquerading cannot be disabled; remove this option")
        }
        "host_binding_ipv4" if ["", "0.0.0.0"].contains(&value) => Bearing::Usual,
        "host_binding_ipv4" => Bearing::Refused("not supported; set the host IP on each published port instead"),
        _ => Bearing::Unknown,
    }
}
