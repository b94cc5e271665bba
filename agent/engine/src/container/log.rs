//! Maps Docker's log drivers and options to the runtime's log configuration.

use std::path::{Path, PathBuf};

use shoal_proto::spec::label::CLONE_OFFLINE_LABEL;
use shoal_proto::spec::log::{self, LogConfigError, TagContext};
use shoal_proto::v1::{ContainerSpec, LogDriver};
use shoal_runtime::LogConfig;

use super::CreateParams;
use crate::log_driver::{self, LogDriverError};
use crate::log_shipper::{JOURNAL_SOCKET, LogSource};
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
    if driver.name == "journald" && !Path::new(JOURNAL_SOCKET).exists() {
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
    };

    let (context, env) = describe(node, params);
    let is_offline =
        super::drill::is_active(node) || params.spec.labels.contains_key(CLONE_OFFLINE_LABEL);
    let mut source = None;
    match driver.name.as_str() {
        "none" => config.path = PathBuf::new(),
        name if name == "journald" || (log::is_remote(name) && !is_offline) => {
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
