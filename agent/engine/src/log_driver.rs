//! Combines a container's log settings with the node's default log driver.

use shoal_proto::spec::log::{self, LogConfigError};
use shoal_proto::v1::LogDriver;

/// An invalid log driver or option.
#[derive(Debug, thiserror::Error)]
pub enum LogDriverError {
    #[error(transparent)]
    Driver(#[from] LogConfigError),
    #[error("log option {name}: {error}")]
    Option { name: String, error: LogConfigError },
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
    log::validate_driver(&driver.name)?;
    for (name, value) in &driver.options {
        log::validate_option(&driver.name, name, value)
            .map_err(|error| LogDriverError::Option { name: name.clone(), error })?;
    }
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
