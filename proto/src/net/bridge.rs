//! The options of Docker's bridge driver (Docker docs, "Bridge network driver").

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::v1::{BridgeOptions, NetworkSpec, PortSpec};

const PREFIX: &str = "com.docker.network.bridge.";

/// An invalid or unsupported bridge option.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BridgeError {
    /// The value is not a Boolean.
    #[error("expected true or false, found {0:?}")]
    Flag(String),
    /// The value is not an IP address.
    #[error("{0:?} is not an IP address")]
    Address(String),
    /// Shoal cannot honor the value. Contains the alternative.
    #[error("not supported; {0}")]
    Unsupported(&'static str),
    /// The network's traffic bypasses the host.
    #[error("macvlan and ipvlan networks have no bridge options; remove them")]
    Lan,
}

/// The result of [`set_option`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The network will behave as requested.
    Applied,
    /// The option has no effect, for this reason.
    Ignored(&'static str),
    /// The name is not a known bridge option.
    Unknown,
}

/// Records a driver option in `spec`, whose `internal` field must already be set.
///
/// # Errors
///
/// Returns an error if the value is malformed or cannot be honored.
pub fn set_option(spec: &mut NetworkSpec, name: &str, value: &str) -> Result<Outcome, BridgeError> {
    let mut options = spec.bridge().clone();
    match name.strip_prefix(PREFIX).unwrap_or_default() {
        "name" => {
            return Ok(Outcome::Ignored(
                "networks have no bridge interface; match on the subnet in host firewall rules",
            ));
        }
        "enable_icc" => options.disable_icc = !flag(value)?,
        "enable_ip_masquerade" => options.disable_masquerade = !flag(value)?,
        "host_binding_ipv4" if ["", "0.0.0.0"].contains(&value) => options.host_ip.clear(),
        // Despite its name, the option also takes an IPv6 address.
        "host_binding_ipv4" => options.host_ip = address(value)?.to_string(),
        // Internal networks never reach the host's services.
        "gateway_mode_ipv4" | "gateway_mode_ipv6"
            if value == "nat" || (value == "isolated" && spec.internal) => {}
        // These are accepted only when turned off.
        "default_bridge" | "inhibit_ipv4" if value.is_empty() || !flag(value)? => {}
        "gateway_mode_ipv4" | "gateway_mode_ipv6" | "inhibit_ipv4" => {
            return Err(BridgeError::Unsupported("use an internal, macvlan or ipvlan network"));
        }
        _ => return Ok(Outcome::Unknown),
    }

    spec.bridge = (options != BridgeOptions::default()).then_some(options);
    Ok(Outcome::Applied)
}

/// Validates the bridge options of a spec.
///
/// # Errors
///
/// Returns an error if the host address is malformed, or the network is on a LAN.
pub fn check(spec: &NetworkSpec) -> Result<(), BridgeError> {
    match &spec.bridge {
        Some(_) if spec.lan.is_some() => Err(BridgeError::Lan),
        Some(options) if !options.host_ip.is_empty() => address(&options.host_ip).map(drop),
        _ => Ok(()),
    }
}

/// Gives the ports without a host address the first default among a container's `networks`.
pub fn set_default_host_ip<'a>(
    ports: &mut [PortSpec],
    networks: impl IntoIterator<Item = &'a NetworkSpec>,
) {
    let open = networks.into_iter().filter(|network| !network.internal);
    if let Some(default) = open.map(|network| &network.bridge().host_ip).find(|ip| !ip.is_empty()) {
        for port in ports.iter_mut().filter(|port| port.host_ip.is_empty()) {
            port.host_ip.clone_from(default);
        }
    }
}

impl BridgeOptions {
    /// Returns the driver options that differ from Docker's defaults.
    #[must_use]
    pub fn driver_options(&self) -> BTreeMap<String, String> {
        let all = [
            self.disable_icc.then_some(("enable_icc", "false")),
            self.disable_masquerade.then_some(("enable_ip_masquerade", "false")),
            (!self.host_ip.is_empty()).then_some(("host_binding_ipv4", self.host_ip.as_str())),
        ];
        let set = all.into_iter().flatten();
        set.map(|(name, value)| (format!("{PREFIX}{name}"), value.to_owned())).collect()
    }
}

fn flag(value: &str) -> Result<bool, BridgeError> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err(BridgeError::Flag(value.to_owned())),
    }
}

fn address(value: &str) -> Result<IpAddr, BridgeError> {
    value.parse().map_err(|_| BridgeError::Address(value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(option: &str, value: &str) -> Result<NetworkSpec, BridgeError> {
        let mut spec = NetworkSpec::default();
        set_option(&mut spec, &format!("{PREFIX}{option}"), value).map(|_| spec)
    }

    #[test]
    fn stores_only_options_that_differ_from_the_default() {
        for (option, default, other) in [
            ("enable_icc", "True", "false"),
            ("enable_ip_masquerade", "1", "false"),
            ("host_binding_ipv4", "0.0.0.0", "127.0.0.1"),
        ] {
            assert_eq!(spec(option, default), Ok(NetworkSpec::default()));
            let shown = spec(option, other).unwrap().bridge().driver_options();
            assert_eq!(Vec::from_iter(shown), [(format!("{PREFIX}{option}"), other.to_owned())]);
            assert!(spec(option, "off").is_err());
        }
        assert!(spec("gateway_mode_ipv4", "isolated").is_err());
    }

    #[test]
    fn explicit_host_address_overrides_the_default() {
        let networks = [NetworkSpec::default(), spec("host_binding_ipv4", "127.0.0.1").unwrap()];
        let port = |ip: &str| PortSpec { host_ip: ip.to_owned(), ..PortSpec::default() };
        let mut ports = ["", "0.0.0.0"].map(port);
        set_default_host_ip(&mut ports, &networks);
        assert_eq!(ports, ["127.0.0.1", "0.0.0.0"].map(port));
    }
}
