//! The node's default log driver, and how a container's own settings combine with it.

use std::collections::BTreeMap;

use anyhow::Context as _;
use shoal_proto::spec::log::{self, LogConfigError};
use shoal_proto::v1::LogDriver;

#[derive(Debug, thiserror::Error)]
pub(crate) enum LogDriverError {
    #[error(transparent)]
    Driver(#[from] LogConfigError),
    #[error("log option {name}: {error}")]
    Option { name: String, error: LogConfigError },
    #[error("log driver {driver} needs the option {name}")]
    Missing { driver: String, name: &'static str },
}

/// Builds the default from `--log-driver`, the `--log-opt` flags and the `log-opts` table.
pub(super) fn parse(
    name: Option<String>,
    flags: &[String],
    mut options: BTreeMap<String, String>,
) -> anyhow::Result<LogDriver> {
    for flag in flags {
        let (name, value) =
            flag.split_once('=').context("invalid --log-opt: expected NAME=VALUE")?;
        options.insert(name.to_owned(), value.to_owned());
    }
    let built_in = LogDriver { name: "json-file".to_owned(), ..LogDriver::default() };
    Ok(effective(&built_in, Some(&LogDriver { name: name.unwrap_or_default(), options }))?)
}

/// Returns a container's validated driver. As in Docker, it inherits the default's options unless
/// it names another driver.
pub(crate) fn effective(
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
