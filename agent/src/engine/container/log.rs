//! Maps Docker's log drivers and options to the runtime's log configuration.

use std::path::{Path, PathBuf};

use shoal_proto::spec::log;
use shoal_proto::v1::{ContainerSpec, LogDriver};
use shoal_runtime::LogConfig;

/// Default maximum size of one log file in bytes.
const MAX_SIZE: u64 = 20 << 20;
const MAX_FILES: u32 = 3;

/// Returns the log configuration for a container that logs to `path`.
///
/// # Errors
///
/// Returns an error if the driver or an option is unknown or unsupported on this host.
pub(super) fn config(
    spec: &ContainerSpec,
    id: &str,
    name: &str,
    path: &Path,
) -> Result<LogConfig, String> {
    let driver = spec.log.clone().unwrap_or_default();
    let mut config = LogConfig {
        path: path.to_owned(),
        max_size: MAX_SIZE,
        max_files: MAX_FILES,
        ..LogConfig::default()
    };
    log::validate_driver(&driver.name).map_err(|error| error.to_string())?;
    match driver.name.as_str() {
        "none" => config.path = PathBuf::new(),
        "journald" => {
            if !Path::new("/run/systemd/journal/socket").exists() {
                return Err("log driver journald: this host has no journal".to_owned());
            }
            config.journal = journal_fields(spec, &driver, id, name);
        }
        _ => {}
    }
    for (name, value) in &driver.options {
        let wrong = |error: log::LogConfigError| format!("log option {name}: {error}");
        log::validate_option(&driver.name, name, value).map_err(wrong)?;
        match name.as_str() {
            "max-size" => config.max_size = log::max_size(value).map_err(wrong)?,
            "max-file" => config.max_files = log::max_file(value).map_err(wrong)?,
            _ => {}
        }
    }
    Ok(config)
}

/// Formats the journal fields, using Docker's names (see its "Journald logging driver"
/// documentation).
fn journal_fields(spec: &ContainerSpec, driver: &LogDriver, id: &str, name: &str) -> String {
    let short = super::short_id(id);
    let tag = driver.options.get("tag").cloned().unwrap_or_else(|| short.clone());
    let more = log::attributes(&driver.options, &spec.labels, &spec.env).into_iter();
    let more = more.map(|(name, value)| (journal_name(&name), value));
    let more: Vec<(String, String)> = more.filter(|(name, _)| !name.is_empty()).collect();
    let own = [
        ("CONTAINER_ID", short.as_str()),
        ("CONTAINER_ID_FULL", id),
        ("CONTAINER_NAME", name),
        ("CONTAINER_TAG", &tag),
        ("SYSLOG_IDENTIFIER", &tag),
        ("IMAGE_NAME", &spec.image),
    ];
    own.into_iter()
        .chain(more.iter().map(|(name, value)| (name.as_str(), value.as_str())))
        .map(|(name, value)| format!("{name}={}\n", value.replace('\n', " ")))
        .collect()
}

/// Converts a name to a journal field name: uppercase letters, digits and `_`, with no leading `_`
/// (systemd.journal-fields(7)).
fn journal_name(text: &str) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    text.chars().map(letter).collect::<String>().trim_start_matches('_').to_owned()
}
