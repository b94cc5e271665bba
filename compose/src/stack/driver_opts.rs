//! Converts a network's `driver_opts:`.

use shoal_proto::net::encrypted_option;
use shoal_proto::net::mtu::{self, MtuError};
use shoal_proto::v1::{LanSpec, NetworkSpec};

use crate::diagnostic::Log;
use crate::mapping_reader::Section;

/// Validates the driver options and records them in `spec`, or in `lan` for the options of a
/// macvlan or ipvlan network.
pub(super) fn read(
    network: &mut Section<'_>,
    lan: &mut Option<LanSpec>,
    spec: &mut NetworkSpec,
    log: &mut Log,
) {
    let at = network.key_path("driver_opts");
    let mut requested = 0;
    for (key, value) in network.pairs("driver_opts") {
        let (path, value) = (format!("{at}.{}", key.name), value.unwrap_or_default());
        if lan.as_mut().is_some_and(|lan| lan.set_option(&key.name, value)) {
            continue;
        }
        if let Some(encrypted) = encrypted_option(&key.name, value) {
            spec.encrypted = encrypted;
            continue;
        }
        if let Some(option) = key.name.strip_prefix(BRIDGE_OPTION_PREFIX) {
            match bridge_option_support(option, value) {
                OptionSupport::Default => continue,
                OptionSupport::Ignored(rule) => {
                    log.warn(key.location, format!("{path}: has no effect: {rule}"));
                    continue;
                }
                OptionSupport::Unsupported(rule) => {
                    log.error(key.location, format!("{path}: {rule}"));
                    continue;
                }
                OptionSupport::Unknown => {}
            }
        }
        match mtu::from_option(&key.name, value, spec.enable_ipv6) {
            Ok(mtu) if requested != 0 && requested != mtu => {
                log.error(
                    key.location,
                    format!("{path}: another option already sets the MTU to {requested}"),
                );
            }
            Ok(mtu) => requested = mtu,
            // Docker's drivers also ignore options that they do not know.
            Err(MtuError::Unknown { .. }) => {
                log.warn(key.location, format!("{path}: has no effect: unknown driver option"));
            }
            Err(error) => log.error(key.location, format!("{path}: {error}")),
        }
    }
    spec.mtu = requested;
}

/// Prefix of Docker's bridge options (Docker docs, "Bridge network driver").
const BRIDGE_OPTION_PREFIX: &str = "com.docker.network.bridge.";

/// How a Docker bridge option is handled, given that Shoal networks have no bridge.
enum OptionSupport {
    /// The option matches the default behavior.
    Default,
    /// The option is ignored with this warning.
    Ignored(&'static str),
    /// The option is rejected with this error.
    Unsupported(&'static str),
    Unknown,
}

fn bridge_option_support(option: &str, value: &str) -> OptionSupport {
    let is_on = ["true", "1"].contains(&value);
    match option {
        "name" => OptionSupport::Ignored(
            "networks have no bridge interface; match on the subnet in host firewall rules",
        ),
        "enable_icc" | "enable_ip_masquerade" if is_on => OptionSupport::Default,
        "enable_icc" => OptionSupport::Unsupported(
            "traffic between containers on one network cannot be disabled; use separate \
                 networks",
        ),
        "enable_ip_masquerade" => {
            OptionSupport::Unsupported("masquerading cannot be disabled; remove this option")
        }
        "host_binding_ipv4" if ["", "0.0.0.0"].contains(&value) => OptionSupport::Default,
        "host_binding_ipv4" => OptionSupport::Unsupported(
            "not supported; set the host IP on each published port instead",
        ),
        "gateway_mode_ipv4" | "gateway_mode_ipv6" if value == "nat" => OptionSupport::Default,
        "inhibit_ipv4" if !is_on => OptionSupport::Default,
        "gateway_mode_ipv4" | "gateway_mode_ipv6" | "inhibit_ipv4" => OptionSupport::Unsupported(
            "not supported; use internal: true to disable external connectivity",
        ),
        _ => OptionSupport::Unknown,
    }
}
