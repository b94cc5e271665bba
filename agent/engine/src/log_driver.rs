//! Combines a container's log settings with the node's default log driver.

use shoal_proto::spec::settings::{SettingError, check_log_driver};
use shoal_proto::v1::LogDriver;

/// An invalid log driver or option.
#[derive(Debug, thiserror::Error)]
pub enum LogDriverError {
    #[error(transparent)]
    Invalid(#[from] SettingError),
    #[error("log driver {driver} needs the option {name}")]
    Missing { driver: String, name: &'static str },
}

/// Returns a container's validated driver. As in Docker, it inherits the default's options unless
/// it names another driver.
pub fn effective(
    default: &LogDriver,
    own: Option<&LogDriver>,
) -> Result<LogDriver, LogDriverError> {
    let mut driver = own.cloned().unwrap_or_default();
    check_log_driver(&driver)?;
    if driver.name.is_empty() || driver.name == default.name {
        let own = std::mem::replace(&mut driver, default.clone());
        driver.options.extend(own.options);
    }
    let name = match driver.name.as_str() {
        "gelf" => "gelf-address",
        "loki" => "loki-url",
        _ => return Ok(driver),
    };
    match driver.options.contains_key(name) {
        true => Ok(driver),
        false => Err(LogDriverError::Missing { driver: driver.name, name }),
    }
}
