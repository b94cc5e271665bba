//! Supported log drivers and their options.

use std::collections::BTreeMap;

use crate::ByteSize;
use crate::units::bytesize::ByteSizeError;

/// Names of the supported log drivers, as in Docker.
pub const DRIVERS: [&str; 4] = ["json-file", "local", "journald", "none"];

/// Docker's remote log drivers, which are not supported.
const REMOTE_DRIVERS: [&str; 8] =
    ["awslogs", "etwlogs", "fluentd", "gcplogs", "gelf", "logentries", "splunk", "syslog"];

/// An invalid log driver or log option.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogConfigError {
    /// The driver is one of Docker's remote log drivers.
    #[error(
        "log driver {0} is not supported yet; use journald and forward the host's journal; valid \
         values: {known}",
        known = DRIVERS.join(", ")
    )]
    UnsupportedDriver(String),
    /// No driver has this name.
    #[error("log driver {0:?} is unknown; valid values: {known}", known = DRIVERS.join(", "))]
    UnknownDriver(String),
    /// `max-size` is not a size.
    #[error(transparent)]
    MaxSize(#[from] ByteSizeError),
    /// `max-file` is malformed or out of range.
    #[error("{0:?} must be between 1 and 100")]
    MaxFile(String),
    /// The driver has no such option. Callers prefix the message with the option's name.
    #[error("is unknown; valid options: max-size, max-file, labels, env, and tag for journald")]
    UnknownOption,
}

/// Validates a log driver name. An empty name selects the default driver.
///
/// # Errors
///
/// Returns an error listing the valid drivers if `name` is not supported.
pub fn validate_driver(name: &str) -> Result<(), LogConfigError> {
    if name.is_empty() || DRIVERS.contains(&name) {
        return Ok(());
    }
    if REMOTE_DRIVERS.contains(&name) {
        return Err(LogConfigError::UnsupportedDriver(name.to_owned()));
    }
    Err(LogConfigError::UnknownDriver(name.to_owned()))
}

/// Parses the `max-size` option: the maximum size of a log file in bytes.
///
/// # Errors
///
/// Returns an error if `text` is not a valid size.
pub fn max_size(text: &str) -> Result<u64, LogConfigError> {
    let size: ByteSize = text.parse()?;
    Ok(size.0.max(1))
}

/// Parses the `max-file` option: the number of log files to keep.
///
/// # Errors
///
/// Returns an error unless `text` is a number from 1 to 100.
pub fn max_file(text: &str) -> Result<u32, LogConfigError> {
    let files = text.parse().ok().filter(|files| (1..=100).contains(files));
    files.ok_or_else(|| LogConfigError::MaxFile(text.to_owned()))
}

/// Validates a log driver option.
///
/// # Errors
///
/// Returns an error if the driver does not support the option or the value is invalid.
pub fn validate_option(driver: &str, name: &str, value: &str) -> Result<(), LogConfigError> {
    match name {
        "max-size" => max_size(value).map(drop),
        "max-file" => max_file(value).map(drop),
        "tag" if driver == "journald" => Ok(()),
        "labels" | "env" => Ok(()),
        // Accepted for compatibility; the node decides on compression.
        "compress" if matches!(value, "true" | "false") => Ok(()),
        _ => Err(LogConfigError::UnknownOption),
    }
}

/// Returns the extra attributes for log entries: the container labels and environment variables
/// listed in the comma-separated `labels` and `env` options.
#[must_use]
pub fn attributes(
    options: &BTreeMap<String, String>,
    labels: &BTreeMap<String, String>,
    env: &[String],
) -> BTreeMap<String, String> {
    let named = |option: &str| {
        let names = options.get(option).map(String::as_str).unwrap_or_default();
        names.split(',').map(str::trim).filter(|name| !name.is_empty())
    };
    let label = |name: &str| Some((name.to_owned(), labels.get(name)?.clone()));
    let variable = |name: &str| {
        let mut set = env.iter().rev().filter_map(|entry| entry.split_once('='));
        let (_, value) = set.find(|(own, _)| *own == name)?;
        Some((name.to_owned(), value.to_owned()))
    };
    named("labels").filter_map(label).chain(named("env").filter_map(variable)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_drivers_and_options() {
        assert!(validate_driver("").is_ok() && validate_driver("local").is_ok());
        assert!(validate_driver("pigeon").unwrap_err().to_string().contains("json-file"));
        assert!(validate_driver("syslog").unwrap_err().to_string().contains("use journald"));
        for (driver, name, value, is_known) in [
            ("", "max-size", "10m", true),
            ("", "max-size", "much", false),
            ("json-file", "max-file", "3", true),
            ("json-file", "max-file", "0", false),
            ("journald", "tag", "web", true),
            ("local", "tag", "web", false),
            ("local", "compress", "true", true),
            ("", "labels", "team,com.example.stage", true),
        ] {
            assert_eq!(
                validate_option(driver, name, value).is_ok(),
                is_known,
                "{driver} {name}={value}"
            );
        }
    }

    #[test]
    fn attributes_include_requested_labels_and_env() {
        let map = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let labels = map(&[("team", "a"), ("stage", "test")]);
        let env = ["LEVEL=info", "LEVEL=debug", "HOME=/"].map(str::to_owned);
        let rendered = |options: &[(&str, &str)]| {
            let rendered = attributes(&map(options), &labels, &env).into_iter();
            rendered.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(rendered(&[("labels", "team, other"), ("env", "LEVEL")]), "LEVEL=debug team=a");
        assert_eq!(rendered(&[("max-size", "team")]), "");
    }
}
