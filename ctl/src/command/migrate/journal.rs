//! The durable record of a migration: `migrations/PROJECT.json` in the agent's data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_files::atomic;
use shoal_proto::spec::volume::is_valid_name;

/// How far a migration has come. A phase is saved before its first step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Phase {
    /// Docker's containers are unchanged or restored.
    #[default]
    InDocker,
    /// Docker's containers may be stopped, and a closed stack may exist.
    Switching,
    /// The stack was healthy. Only the cluster knows whether it was opened.
    Opening,
    Migrated,
    Undoing,
}

/// The state of a Docker container before the migration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Original {
    /// The container's name, which stays the same if Compose recreates the container.
    pub(super) name: String,
    pub(super) was_running: bool,
    /// Docker's `HostConfig.RestartPolicy`.
    pub(super) restart_policy: Value,
    /// Length of the service's longest dependency chain. Lower levels start first and stop last.
    pub(super) level: usize,
    /// The service's `stop_grace_period` in seconds.
    pub(super) grace_seconds: Option<i64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) phase: Phase,
    pub(super) containers: Vec<Original>,
    /// Names of the copied volumes. The first task replaces the labels of a named volume.
    pub(super) volumes: Vec<String>,
    /// The volumes that Docker's containers mounted.
    pub(super) sources: Vec<Source>,
    /// The published TCP ports on which each service listened in Docker, by full service name.
    pub(super) listeners: BTreeMap<String, BTreeSet<u32>>,
    /// Whether clients may have written to Shoal's copies of the volumes.
    pub(super) has_writes: bool,
    /// When the last changes were copied.
    pub(super) copied_at: Option<Timestamp>,
}

/// A volume of a Docker container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) container: String,
    pub(super) volume: String,
    /// Unix time of the volume's creation, which tells it from a later volume of the same name.
    pub(super) created: Option<i64>,
}

impl Journal {
    pub(super) fn is_interrupted(&self) -> bool {
        matches!(self.phase, Phase::Switching | Phase::Opening)
    }
}

#[derive(Debug)]
pub(super) struct JournalFile {
    dir: PathBuf,
    path: PathBuf,
}

impl JournalFile {
    pub(super) fn new(data_dir: &Path, project: &str) -> anyhow::Result<Self> {
        ensure!(
            is_valid_name(project),
            "invalid project name {project:?}; run \"ctl migrate\" to list the projects"
        );
        let dir = data_dir.join("migrations");
        Ok(Self { path: dir.join(format!("{project}.json")), dir })
    }

    /// Excludes other migrations until the file is closed. Projects can share volumes and tags, so
    /// there is one lock for the host.
    pub(super) fn lock(&self) -> anyhow::Result<File> {
        let open = || {
            fs::create_dir_all(&self.dir)?;
            // Make the new directory's entry durable.
            File::open(self.dir.join(".."))?.sync_all()?;
            File::create(self.dir.join("lock"))
        };
        let file = open().with_context(|| format!("cannot write to {}", self.dir.display()))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => {
                bail!("another \"ctl migrate\" is running on this host; wait for it to finish")
            }
            Err(TryLockError::Error(error)) => Err(error.into()),
        }
    }

    pub(super) fn read(&self) -> anyhow::Result<Journal> {
        let Some(text) = atomic::read(&self.path)? else { return Ok(Journal::default()) };
        serde_json::from_str(&text).with_context(|| format!("cannot read {}", self.path.display()))
    }

    pub(super) fn write(&self, journal: &Journal) -> anyhow::Result<()> {
        Ok(atomic::write(&self.path, serde_json::to_vec_pretty(journal)?)?)
    }
}
