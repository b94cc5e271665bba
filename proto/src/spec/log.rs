//! Supported log drivers and their options.

mod address;
mod options;
mod retention;
mod tag;

use std::collections::BTreeMap;

use regex::bytes::{Regex, RegexBuilder};

pub use address::{Address, Scheme};
pub use options::{
    OptionAccess, loki_labels, no_effect_reason, option_access, syslog_facility, validate_option,
};
pub use retention::Retention;
pub use tag::TagContext;

use crate::ByteSize;
use crate::units::bytesize::ByteSizeError;

/// Names of the supported log drivers, as in Docker.
pub const DRIVERS: [&str; 8] =
    ["json-file", "local", "journald", "syslog", "gelf", "fluentd", "loki", "none"];

/// The drivers that send logs to a collector.
pub const REMOTE_DRIVERS: [&str; 4] = ["syslog", "gelf", "fluentd", "loki"];

/// Docker's drivers for hosted services and Windows.
const UNSUPPORTED_DRIVERS: [&str; 5] = ["awslogs", "etwlogs", "gcplogs", "logentries", "splunk"];

/// Maximum size of a compiled `labels-regex` or `env-regex` in bytes.
const MAX_PATTERN_SIZE: usize = 256 << 10;

/// An invalid log driver or log option.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogConfigError {
    /// The driver exists in Docker but not in Shoal.
    #[error(
        "log driver {0} is not supported; forward logs through syslog or fluentd; valid \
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
    #[error("is unknown to this log driver")]
    UnknownOption,
    /// A value has the wrong form.
    #[error("invalid value {value:?}: expected {expected}")]
    Invalid {
        /// The invalid input.
        value: String,
        /// The accepted forms.
        expected: &'static str,
    },
    /// A URL is malformed. The message omits the URL, which may contain a password.
    #[error("expected an HTTP or HTTPS URL, such as http://HOST:3100/loki/api/v1/push")]
    Url,
    /// A tag or a Loki label is too long once its placeholders are replaced.
    #[error("a log tag or label expands to more than {max} bytes", max = tag::MAX_TAG_LEN)]
    TagTooLong,
}

impl LogConfigError {
    fn invalid(value: &str, expected: &'static str) -> Self {
        Self::Invalid { value: value.to_owned(), expected }
    }
}

/// Returns whether the driver sends logs to a collector.
#[must_use]
pub fn is_remote(driver: &str) -> bool {
    REMOTE_DRIVERS.contains(&driver)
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
    if UNSUPPORTED_DRIVERS.contains(&name) {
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

fn name_pattern(text: &str) -> Option<Regex> {
    RegexBuilder::new(text).unicode(false).size_limit(MAX_PATTERN_SIZE).build().ok()
}

/// Returns the extra attributes for log entries: the container labels and environment variables
/// that `labels` and `env` list, or that `labels-regex` and `env-regex` match.
#[must_use]
pub fn attributes(
    options: &BTreeMap<String, String>,
    labels: &BTreeMap<String, String>,
    env: &[String],
) -> BTreeMap<String, String> {
    // Builds a filter from the names of two options: a list of names and a regular expression.
    let selector = |list: &str, pattern: &str| {
        let names = options.get(list).map(String::as_str).unwrap_or_default();
        let pattern = options.get(pattern).filter(|text| !text.is_empty());
        let pattern = pattern.and_then(|text| name_pattern(text));
        move |(name, _): &(&str, &str)| {
            names.split_terminator(',').any(|listed| listed.trim() == *name)
                || pattern.as_ref().is_some_and(|pattern| pattern.is_match(name.as_bytes()))
        }
    };

    let labels = labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let env = env.iter().filter_map(|entry| entry.split_once('='));
    let labels = labels.filter(selector("labels", "labels-regex"));
    let selected = labels.chain(env.filter(selector("env", "env-regex")));
    selected.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_drivers_and_options() {
        assert!(validate_driver("").is_ok() && validate_driver("local").is_ok());
        assert!(validate_driver("pigeon").unwrap_err().to_string().contains("json-file"));
        assert!(validate_driver("splunk").unwrap_err().to_string().contains("not supported"));
        for (driver, name, value, is_known) in [
            ("", "max-size", "10m", true),
            ("", "max-size", "much", false),
            ("json-file", "max-file", "3", true),
            ("json-file", "max-file", "0", false),
            ("", "retention-time", "30d", true),
            ("", "retention-time", "30", false),
            ("journald", "tag", "web", true),
            ("syslog", "tag", "{{.Name}}/{{ .ID }}", true),
            ("syslog", "tag", "{{.Nmae}}", false),
            ("syslog", "syslog-facility", "local0", true),
            ("syslog", "gelf-address", "udp://logs", false),
            ("", "syslog-address", "udp://logs", false),
            ("loki", "loki-url", "logs:3100", false),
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
    fn tag_cannot_multiply_a_label() {
        let labels = [("a".to_owned(), "x".repeat(1000))].into();
        let context = TagContext { labels, ..TagContext::default() };
        let placeholder = r#"{{index .ContainerLabels "a"}}"#;
        assert!(context.expand(placeholder).is_ok());
        assert_eq!(context.expand(&placeholder.repeat(1000)), Err(LogConfigError::TagTooLong));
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
        assert_eq!(rendered(&[("env-regex", "^HO")]), "HOME=/");
    }
}
