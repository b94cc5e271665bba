//! The table of log options, with the names and values that Docker's drivers accept.

use tonic::codegen::http::Uri;

use super::{
    Address, LogConfigError, TagContext, is_remote, max_file, max_size, name_pattern, retention,
};
use crate::units::duration;

/// Syslog facilities in the order of their codes (RFC 5424, section 6.2.1).
const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv",
    "ftp", "ntp", "audit", "alert", "clock", "local0", "local1", "local2", "local3", "local4",
    "local5", "local6", "local7",
];

/// The access that a log option grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionAccess {
    /// The option affects only the container's own log.
    Harmless,
    /// The option decides where the agent connects from the host's network, or whom it trusts.
    Destination,
    /// The option names a file or socket on the host, or is unknown.
    HostFile,
}

/// The type of an option's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Value {
    Text,
    Size,
    FileCount,
    Flag,
    Duration,
    Pattern,
    Template,
    Facility,
    LokiLabels,
    OneOf(&'static str),
    Address,
    Url,
    File,
    /// Tunes the in-memory buffer of Docker's driver. In Shoal the log file is the buffer.
    Buffering,
}

fn value_type(name: &str) -> Option<Value> {
    Some(match name {
        "labels" | "env" | "loki-tenant-id" => Value::Text,
        "max-size" | "cache-max-size" | retention::SIZE => Value::Size,
        "max-file" | "cache-max-file" => Value::FileCount,
        "compress" | "syslog-tls-skip-verify" | "loki-tls-insecure-skip-verify" => Value::Flag,
        "fluentd-sub-second-precision" | "fluentd-request-ack" => Value::Flag,
        "loki-timeout" | retention::TIME => Value::Duration,
        "labels-regex" | "env-regex" => Value::Pattern,
        "tag" => Value::Template,
        "syslog-facility" => Value::Facility,
        "loki-external-labels" => Value::LokiLabels,
        "syslog-format" => Value::OneOf("rfc3164, rfc5424, rfc5424micro"),
        "gelf-compression-type" => Value::OneOf("gzip, zlib, none"),
        "gelf-compression-level" => Value::OneOf("-1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9"),
        "syslog-address" | "gelf-address" | "fluentd-address" => Value::Address,
        "loki-url" | "loki-proxy-url" => Value::Url,
        "syslog-tls-ca-cert" | "syslog-tls-cert" | "syslog-tls-key" => Value::File,
        "loki-tls-ca-file" | "loki-tls-cert-file" | "loki-tls-key-file" => Value::File,
        "mode" | "max-buffer-size" | "no-file" | "keep-file" => Value::Buffering,
        "cache-disabled" | "cache-compress" => Value::Buffering,
        "gelf-tcp-max-reconnect" | "gelf-tcp-reconnect-delay" => Value::Buffering,
        "fluentd-async" | "fluentd-async-connect" | "fluentd-buffer-limit" => Value::Buffering,
        "fluentd-async-reconnect-interval" | "fluentd-write-timeout" => Value::Buffering,
        "fluentd-retry-wait" | "fluentd-max-retries" => Value::Buffering,
        "loki-batch-size" | "loki-batch-wait" | "loki-retries" => Value::Buffering,
        "loki-min-backoff" | "loki-max-backoff" => Value::Buffering,
        _ => return None,
    })
}

/// Validates an option of `driver`. The default driver, whose name is empty, accepts only the
/// options that all drivers share.
///
/// # Errors
///
/// Returns an error if the driver does not support the option or the value is invalid.
pub fn validate_option(driver: &str, name: &str, text: &str) -> Result<(), LogConfigError> {
    let prefix = name.split('-').next().unwrap_or_default();
    // An option such as `syslog-address` is valid only for the driver that it is named after.
    let is_for_other_driver = is_remote(prefix) && prefix != driver;
    let value = if is_for_other_driver { None } else { value_type(name) };

    let expect = |is_valid: bool, expected| match is_valid {
        true => Ok(()),
        false => Err(LogConfigError::invalid(text, expected)),
    };
    match value.ok_or(LogConfigError::UnknownOption)? {
        Value::Text | Value::Buffering => Ok(()),
        Value::Size => max_size(text).map(drop),
        Value::FileCount => max_file(text).map(drop),
        Value::Flag => expect(matches!(text, "true" | "false"), "true or false"),
        Value::Duration => expect(duration::parse(text).is_ok(), "a duration such as 10s"),
        Value::Pattern => expect(name_pattern(text).is_some(), "a regular expression"),
        Value::Template => TagContext::default().expand(text).map(drop),
        Value::Facility => syslog_facility(text).map(drop),
        Value::LokiLabels => loki_labels(text, &TagContext::default()).map(drop),
        Value::OneOf(values) => expect(values.split(", ").any(|value| value == text), values),
        Value::Address => Address::parse(driver, text).map(drop),
        Value::File => expect(text.starts_with('/'), "an absolute path on the node"),
        Value::Url => match text.parse::<Uri>() {
            Ok(url) if matches!(url.scheme_str(), Some("http" | "https")) => Ok(()),
            _ => Err(LogConfigError::Url),
        },
    }
}

/// Returns why an option that is accepted for compatibility with Docker has no effect, or `None`
/// if it has one.
#[must_use]
pub fn no_effect_reason(driver: &str, name: &str) -> Option<&'static str> {
    match (driver, value_type(name)?) {
        (_, Value::Buffering) => Some("logs are always buffered on disk and never block"),
        ("json-file" | "local" | "loki", Value::Template) => Some("this log driver has no tag"),
        _ => None,
    }
}

/// Classifies an option for access control.
#[must_use]
pub fn option_access(name: &str, text: &str) -> OptionAccess {
    match value_type(name) {
        None | Some(Value::File) => OptionAccess::HostFile,
        Some(Value::Address) if text.starts_with("unix://") || text.starts_with("unixgram://") => {
            OptionAccess::HostFile
        }
        Some(Value::Address | Value::Url) => OptionAccess::Destination,
        _ if name.ends_with("-skip-verify") || name == "loki-tenant-id" => {
            OptionAccess::Destination
        }
        _ => OptionAccess::Harmless,
    }
}

/// Parses `syslog-facility`, a name or a number, into the facility's code.
///
/// # Errors
///
/// Returns an error if there is no such facility.
pub fn syslog_facility(text: &str) -> Result<usize, LogConfigError> {
    let code = FACILITIES.iter().position(|name| *name == text).or(text.parse().ok());
    let code = code.filter(|code| *code < FACILITIES.len());
    code.ok_or_else(|| LogConfigError::invalid(text, "a facility such as daemon or local0"))
}

/// Parses `loki-external-labels` and expands the placeholders in its values.
///
/// # Errors
///
/// Returns an error unless `text` is a comma-separated list of `NAME=VALUE`.
pub fn loki_labels(
    text: &str,
    context: &TagContext,
) -> Result<Vec<(String, String)>, LogConfigError> {
    let pair = |pair: &str| match pair.trim().split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), context.expand(value)?)),
        _ => Err(LogConfigError::invalid(pair, "NAME=VALUE")),
    };
    text.split_terminator(',').map(pair).collect()
}
