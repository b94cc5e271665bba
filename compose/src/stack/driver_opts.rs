//! `driver_opts:` of a network.

use shoal_proto::net::mtu::{self, MtuError};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

/// The MTU that they ask for; 0: none.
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
                log.error(key.place, format!("{path}: the MTU is {asked} by another option"));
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

/// What the names of options for Docker's bridges begin with (Docker's manual, "Bridge network driver").
const OF_BRIDGES: &str = "com.docker.network.bridge.";

/// What an option for bridges is to a network that has none.
enum Bearing {
    /// It is so anyway.
    Usual,
    /// There is nothing that it could be about.
    Idle(&'static str),
    /// It asks for what there is not.
    Refused(&'static str),
    Unknown,
}

fn of_bridge(option: &str, value: &str) -> Bearing {
    let is_on = ["true", "1"].contains(&value);
    match option {
        "name" => {
            Bearing::Idle("networks have no bridge; the host's own rules can name the subnet")
        }
        "enable_icc" | "enable_ip_masquerade" if is_on => Bearing::Usual,
        "enable_icc" => {
            Bearing::Refused("containers of a network reach each other; give them several")
        }
        "enable_ip_masquerade" => {
            Bearing::Refused("others see a container's packets come from its node; leave it out")
        }
        "host_binding_ipv4" if ["", "0.0.0.0"].contains(&value) => Bearing::Usual,
        "host_binding_ipv4" => Bearing::Refused("say the address at each of the services' ports"),
        _ => Bearing::Unknown,
    }
}
