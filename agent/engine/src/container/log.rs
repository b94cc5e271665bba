//! Maps Docker's log drivers and options to the runtime's log configuration.

use std::path::{Path, PathBuf};

use shoal_proto::spec::log::{self, LogConfigError, TagContext};
use shoal_proto::v1::{ContainerSpec, LogDriver};
use shoal_runtime::LogConfig;

use super::CreateParams;
use crate::log_driver::{self, LogDriverError};
use crate::log_shipper::LogSource;
use crate::node::Node;

/// Default maximum size of one log file in bytes.
const MAX_SIZE: u64 = 20 << 20;
const MAX_FILES: u32 = 3;

#[derive(Debug, thiserror::Error)]
pub(super) enum LogError {
    #[error(transparent)]
    Driver(#[from] LogDriverError),
    #[error(transparent)]
    Option(#[from] LogConfigError),
    #[error("log driver journald: this host has no journal")]
    NoJournal,
}

/// Returns the container's validated log driver, with the node's default applied.
pub(super) fn driver(node: &Node, spec: &ContainerSpec) -> Result<LogDriver, LogError> {
    let driver = log_driver::effective(&node.log_driver, spec.log.as_ref())?;
    if driver.name == "journald" && !Path::new("/run/systemd/journal/socket").exists() {
        return Err(LogError::NoJournal);
    }
    Ok(driver)
}

/// Returns the log configuration of a container that is about to run `args`, and starts shipping
/// its log if the driver has a collector.
pub(super) fn prepare(
    node: &Node,
    params: &CreateParams<'_>,
    args: &[String],
) -> Result<LogConfig, LogError> {
    let driver = driver(node, params.spec)?;
    // Docker calls the local copy of a shipped log its cache.
    let option = |name: &str| {
        let options = &driver.options;
        options.get(&format!("cache-{name}")).or(options.get(name)).map(String::as_str)
    };
    let mut config = LogConfig {
        path: node.log_path(params.id),
        max_size: option("max-size").map_or(Ok(MAX_SIZE), log::max_size)?,
        max_files: option("max-file").map_or(Ok(MAX_FILES), log::max_file)?,
        ..LogConfig::default()
    };

    let (context, env) = describe(node, params);
    let mut source = None;
    match driver.name.as_str() {
        "none" => config.path = PathBuf::new(),
        "journald" => config.journal = journal_fields(&driver, &context, &env)?,
        name if log::is_remote(name) && !super::drill::is_active(node) => {
            source = Some(LogSource::new(driver, &context, &env, args)?)
        }
        _ => {}
    }
    node.log_shipper.container_starting(params.id, source);
    Ok(config)
}

/// Returns what log options can refer to: the container and its environment.
fn describe(node: &Node, params: &CreateParams<'_>) -> (TagContext, Vec<String>) {
    let context = TagContext {
        id: params.id.to_owned(),
        name: params.name.to_owned(),
        image_id: params.image_id.to_owned(),
        image: params.spec.image.clone(),
        node: node.name.clone(),
        labels: params.labels.clone(),
    };
    let image_env = params.image.config().iter().flat_map(|config| config.env()).flatten();
    (context, image_env.chain(&params.spec.env).cloned().collect())
}

/// Formats the journal fields, using Docker's names (see its "Journald logging driver"
/// documentation).
fn journal_fields(
    driver: &LogDriver,
    container: &TagContext,
    env: &[String],
) -> Result<String, LogConfigError> {
    let short = super::short_id(&container.id);
    let tag = container.expand(driver.options.get("tag").unwrap_or(&short))?;
    let more = log::attributes(&driver.options, &container.labels, env).into_iter();
    let more = more.map(|(name, value)| (journal_name(&name), value));
    let more: Vec<(String, String)> = more.filter(|(name, _)| !name.is_empty()).collect();
    let standard = [
        ("CONTAINER_ID", short.as_str()),
        ("CONTAINER_ID_FULL", &container.id),
        ("CONTAINER_NAME", &container.name),
        ("CONTAINER_TAG", &tag),
        ("SYSLOG_IDENTIFIER", &tag),
        ("IMAGE_NAME", &container.image),
    ];
    Ok(standard
        .into_iter()
        .chain(more.iter().map(|(name, value)| (name.as_str(), value.as_str())))
        .map(|(name, value)| format!("{name}={}\n", value.replace('\n', " ")))
        .collect())
}

/// Converts a name to a journal field name: uppercase letters, digits and `_`, with no leading `_`
/// (systemd.journal-fields(7)).
fn journal_name(text: &str) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    text.chars().map(letter).collect::<String>().trim_start_matches('_').to_owned()
}
