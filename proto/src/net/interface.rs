//! Parses Docker's endpoint driver options into interface settings.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::v1::InterfaceSpec;

const IFNAME: &str = "com.docker.network.endpoint.ifname";
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";

/// An invalid interface setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InterfaceError {
    /// The driver option is unknown. Callers prefix the message with the option's name.
    #[error("is unknown; valid options: {IFNAME}, {SYSCTLS}")]
    UnknownOption,
    /// The interface name is malformed or reserved.
    #[error("invalid interface name {0:?}: expected up to 15 letters and digits")]
    Name(String),
    /// The entry does not assign a per-interface sysctl.
    #[error("{0:?} is not of the form net.ipv4.conf.IFNAME.NAME=VALUE")]
    Sysctl(String),
    /// The link-local address is malformed.
    #[error("{0:?} is not an address")]
    LinkLocal(String),
}

/// Applies one endpoint driver option to `interface`.
///
/// # Errors
///
/// Returns an error if the option is unknown or its value is invalid.
pub fn set(interface: &mut InterfaceSpec, option: &str, value: &str) -> Result<(), InterfaceError> {
    match option {
        IFNAME => device_name(value).map(|name| interface.name = name),
        SYSCTLS => sysctls(value).map(|sysctls| interface.sysctls.extend(sysctls)),
        _ => Err(InterfaceError::UnknownOption),
    }
}

/// Returns the endpoint driver options from which [`set`] builds `interface`.
#[must_use]
pub fn options(interface: &InterfaceSpec) -> BTreeMap<&'static str, String> {
    let sysctls = interface.sysctls.iter().map(|(name, value)| format!("{name}={value}"));
    let options = [(IFNAME, interface.name.clone()), (SYSCTLS, Vec::from_iter(sysctls).join(","))];
    options.into_iter().filter(|(_, value)| !value.is_empty()).collect()
}

/// Validates an interface name by the kernel's rules (dev_valid_name).
///
/// # Errors
///
/// Returns an error if the name is empty, too long, reserved or contains invalid characters.
pub fn device_name(text: &str) -> Result<String, InterfaceError> {
    let is_valid = (1..=15).contains(&text.len())
        && !["lo", ".", ".."].contains(&text)
        && !text.contains(|c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control());
    match is_valid {
        true => Ok(text.to_owned()),
        false => Err(InterfaceError::Name(text.to_owned())),
    }
}

/// Parses a comma-separated list such as `net.ipv4.conf.IFNAME.log_martians=1,…`.
fn sysctls(text: &str) -> Result<Vec<(String, String)>, InterfaceError> {
    let parse_entry = |text: &str| match text.split_once('=') {
        Some((name, value)) if name.starts_with("net.") && name.contains(".IFNAME.") => {
            Ok((name.to_owned(), value.to_owned()))
        }
        _ => Err(InterfaceError::Sysctl(text.to_owned())),
    };
    // Docker's CLI converts the value of `--network` to lower case.
    text.replace(".ifname.", ".IFNAME.").split(',').map(parse_entry).collect()
}

/// Validates interface settings.
///
/// # Errors
///
/// Returns an error if the name or a link-local address is invalid.
pub fn check(interface: &InterfaceSpec) -> Result<(), InterfaceError> {
    if !interface.name.is_empty() {
        device_name(&interface.name)?;
    }
    match interface.link_local.iter().find(|text| text.parse::<IpAddr>().is_err()) {
        Some(text) => Err(InterfaceError::LinkLocal(text.clone())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_endpoint_options() {
        let read = |option: &str, value: &str| {
            let mut interface = InterfaceSpec::default();
            set(&mut interface, option, value).map(|()| interface)
        };
        let some = "net.ipv4.conf.IFNAME.log_martians=1,net.ipv6.conf.ifname.mtu=1300";
        assert_eq!(read(SYSCTLS, some).unwrap().sysctls.len(), 2);
        for text in ["", "net.ipv4.ip_forward=1", "kernel.IFNAME.x=1", "net.ipv4.conf.IFNAME.x"] {
            assert!(read(SYSCTLS, text).is_err(), "{text}");
        }
        assert_eq!(read(IFNAME, "eth7").unwrap().name, "eth7");
        assert!(read(IFNAME, "a/b").is_err() && read("mtu", "1400").is_err());
        let link_local = vec!["169.254.1.1".to_owned(), "here".to_owned()];
        assert!(check(&InterfaceSpec { link_local, ..InterfaceSpec::default() }).is_err());
    }
}
