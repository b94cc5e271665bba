//! Rules for a container's command, identity, kernel parameters and log.

use super::error::{SettingError, check_range};
use crate::spec::log;
use crate::spec::namespace::NamespaceMode;
use crate::v1::{ContainerSpec, LogDriver};

/// Maximum length of a hostname or a domain name in bytes (sethostname(2), setdomainname(2)).
const MAX_UTS_NAME_LEN: usize = 64;
/// The sysctls of the IPC namespace, besides `kernel.sem`.
const IPC_SYSCTL_PREFIXES: [&str; 3] = ["kernel.shm", "kernel.msg", "fs.mqueue."];

pub(super) fn command(spec: &ContainerSpec) -> Result<(), SettingError> {
    if spec.set_command && spec.command.is_empty() && spec.args.is_empty() {
        return Err(SettingError::NoCommand);
    }
    Ok(())
}

/// Validates the working directory of a container or an image. An empty text selects the default.
///
/// # Errors
///
/// Returns an error if the path is relative.
pub fn check_working_dir(path: &str) -> Result<(), SettingError> {
    if path.is_empty() || path.starts_with('/') {
        return Ok(());
    }
    Err(SettingError::path("working directory", path, "is not an absolute path"))
}

pub(super) fn host_names(spec: &ContainerSpec) -> Result<(), SettingError> {
    // A shared namespace keeps its names.
    if is_shared(&spec.uts_mode) {
        return Ok(());
    }
    for (setting, name) in [("hostname", &spec.hostname), ("domain name", &spec.domainname)] {
        if name.len() > MAX_UTS_NAME_LEN {
            return Err(SettingError::invalid(setting, name, "at most 64 bytes"));
        }
    }
    Ok(())
}

/// Checks the users and groups that are given by number. Names are looked up in the image.
pub(super) fn ids(spec: &ContainerSpec) -> Result<(), SettingError> {
    let named = spec.user.splitn(2, ':').chain(spec.group_add.iter().map(String::as_str));
    let mut numbers = named.filter_map(|text| text.parse::<u32>().ok());
    numbers.try_for_each(|id| check_range("user or group ID", id, (0, i32::MAX.into())))
}

fn is_shared(mode: &str) -> bool {
    !matches!(NamespaceMode::parse(mode), NamespaceMode::Other(_))
}

pub(super) fn sysctls(spec: &ContainerSpec) -> Result<(), SettingError> {
    check_sysctls(spec.sysctls.keys(), is_shared(&spec.network_mode), is_shared(&spec.ipc_mode))
}

/// Checks that the sysctls `names` affect only the container.
///
/// # Errors
///
/// Returns an error if a sysctl is global, or belongs to a namespace that the container shares.
pub fn check_sysctls<'a>(
    names: impl Iterator<Item = &'a String>,
    shares_network: bool,
    shares_ipc: bool,
) -> Result<(), SettingError> {
    for name in names {
        let is_ipc = name == "kernel.sem"
            || IPC_SYSCTL_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let (namespace, is_shared) = if name.starts_with("net.") {
            ("network", shares_network)
        } else if is_ipc {
            ("IPC namespace", shares_ipc)
        } else {
            return Err(SettingError::GlobalSysctl(name.clone()));
        };

        if is_shared {
            return Err(SettingError::SharedSysctl { name: name.clone(), namespace });
        }
    }
    Ok(())
}

/// Validates a log driver and its options. The node's default driver may supply missing options.
///
/// # Errors
///
/// Returns an error if the driver or an option is unknown, or a value is invalid.
pub fn check_log_driver(driver: &LogDriver) -> Result<(), SettingError> {
    log::validate_driver(&driver.name)?;
    for (name, value) in &driver.options {
        log::validate_option(&driver.name, name, value)
            .map_err(|error| SettingError::LogOption { name: name.clone(), error })?;
    }
    Ok(())
}
