//! Where a container's log goes and how it is labeled. This is saved next to the log, so that
//! shipping can outlive the container and the agent.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use shoal_proto::spec::log::{self, LogConfigError, TagContext};
use shoal_proto::v1::LogDriver;

use super::{fluentd, gelf, journald, loki};

const FILE: &str = "shipping.json";

#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LogSource {
    pub(super) driver: String,
    /// The validated log options. They may contain a password.
    pub(super) options: BTreeMap<String, String>,
    pub(super) container: String,
    pub(super) node: String,
    pub(super) tag: String,
    /// The fields or labels that accompany every line.
    pub(super) fields: BTreeMap<String, String>,
}

impl LogSource {
    /// Describes the log of a container with the environment `env` and the command line `args`.
    pub(crate) fn new(
        driver: LogDriver,
        container: &TagContext,
        env: &[String],
        args: &[String],
    ) -> Result<Self, LogConfigError> {
        let LogDriver { name, options } = driver;
        let tag = container.expand(options.get("tag").map_or("{{.ID}}", String::as_str))?;
        let extra = log::attributes(&options, &container.labels, env);
        let fields = match name.as_str() {
            "gelf" => gelf::fields(container, &tag, args, extra),
            "fluentd" => fluentd::fields(container, extra),
            "journald" => journald::fields(container, &tag, extra),
            "loki" => loki::labels(container, &options, extra)?,
            _ => BTreeMap::new(),
        };
        let (container, node) = (container.name.clone(), container.node.clone());
        Ok(Self { driver: name, options, container, node, tag, fields })
    }

    /// Returns the value of an option, or an empty string if it is not set.
    pub(super) fn option(&self, name: &str) -> &str {
        self.options.get(name).map_or("", String::as_str)
    }

    pub(super) fn load(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(dir.join(FILE)).ok()?).ok()
    }

    pub(super) fn save(&self, dir: &Path) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        shoal_files::atomic::replace(&dir.join(FILE), |file| file.write_all(&json))
    }

    pub(crate) fn remove(dir: &Path) {
        // The file exists only if the log was shipped.
        let _ = fs::remove_file(dir.join(FILE));
    }
}
