//! Where a container's output goes: the drivers that nodes have, and their options.

use std::collections::BTreeMap;

use crate::ByteSize;

/// By Docker's names.
pub const DRIVERS: [&str; 4] = ["json-file", "local", "journald", "none"];

/// Docker's others, which send a log to another machine.
const SENDING: [&str; 8] =
    ["awslogs", "etwlogs", "fluentd", "gcplogs", "gelf", "logentries", "splunk", "syslog"];

/// Whether a node has that driver; an empty name is the usual one.
///
/// # Errors
/// It has not; names those that it has.
pub fn driver(name: &str) -> Result<(), String> {
    if name.is_empty() || DRIVERS.contains(&name) {
        return Ok(());
    }
    let known = DRIVERS.join(", ");
    if SENDING.contains(&name) {
        let want = "take journald and have the host forward its journal";
        return Err(format!("nodes can't send logs by {name} yet; {want}; there are {known}"));
    }
    Err(format!("log driver {name:?} is unknown; there are {known}"))
}

/// Bytes of one file of a log.
///
/// # Errors
/// The text is no size.
pub fn max_size(text: &str) -> Result<u64, String> {
    let size: ByteSize = text.parse().map_err(|error| format!("{error}"))?;
    Ok(size.0.max(1))
}

/// Files of a log.
///
/// # Errors
/// The text is no number of them.
pub fn max_file(text: &str) -> Result<u32, String> {
    let files = text.parse().ok().filter(|files| (1..=100).contains(files));
    files.ok_or_else(|| format!("{text:?} is not from 1 to 100"))
}

/// Whether a driver takes that option.
///
/// # Errors
/// It does not, or not with that value.
pub fn option(driver: &str, name: &str, value: &str) -> Result<(), String> {
    match name {
        "max-size" => max_size(value).map(drop),
        "max-file" => max_file(value).map(drop),
        "tag" if driver == "journald" => Ok(()),
        "labels" | "env" => Ok(()),
        // What the file is packed in is the node's to choose.
        "compress" if matches!(value, "true" | "false") => Ok(()),
        _ => Err("is unknown; there are max-size, max-file, labels, env, and tag for journald"
            .to_owned()),
    }
}

/// What a log tells of its container besides the lines: the labels and variables that the driver's options `labels`
/// and `env` name, parted by commas, as far as the container has them.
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
    fn drivers_and_options_are_dockers_and_others_refused() {
        assert!(driver("").is_ok() && driver("local").is_ok());
        assert!(driver("pigeon").unwrap_err().contains("json-file"));
        assert!(driver("syslog").unwrap_err().contains("take journald"));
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
            assert_eq!(option(driver, name, value).is_ok(), is_known, "{driver} {name}={value}");
        }
    }

    #[test]
    fn a_log_tells_the_labels_and_variables_that_it_was_asked_for() {
        let map = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
        };
        let labels = map(&[("team", "a"), ("stage", "test")]);
        let env = ["LEVEL=info", "LEVEL=debug", "HOME=/"].map(str::to_owned);
        let told = |options: &[(&str, &str)]| {
            let told = attributes(&map(options), &labels, &env).into_iter();
            told.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(told(&[("labels", "team, other"), ("env", "LEVEL")]), "LEVEL=debug team=a");
        assert_eq!(told(&[("max-size", "team")]), "");
    }
}
