//! The context in which a step runs.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use shoal_files::tree_sync::LocalSync;
use shoal_proto::v1::{BackupJob, BackupResult, BackupSecrets, VolumeOperation, VolumeStep};
use shoal_spawn::sync::Mutex;
use tokio::sync::Notify;

use super::StepError;
use super::archive::Upload;
use super::save::Contents;
use crate::node::Node;
use crate::standalone::StandaloneContainers;
use crate::volume::VolumeError;
use crate::volume::mirrored::ReadGuard;

/// The state that the steps of an operation share. It is lost when the agent restarts.
#[derive(Default)]
pub(super) struct OperationState {
    pub(super) progress: Arc<AtomicU64>,
    /// The index that the last complete pass wrote, by volume name.
    pub(super) indexes: Mutex<BTreeMap<String, File>>,
    /// The staged copies of a conversion between its steps, by volume name.
    pub(super) conversions: shoal_lock::Mutex<BTreeMap<String, LocalSync>>,
    pub(super) upload: Mutex<Option<Upload>>,
    pub(super) upload_arrived: Notify,
    /// The captures from the previous step of an offline backup.
    pub(super) contents: Mutex<Option<Contents>>,
    /// Signals that an online backup has its local copy or dump.
    pub(super) captured: Notify,
    /// Keeps the offline copies of mirrors mounted until the operation ends, by volume name.
    pub(super) offline_copies: shoal_lock::Mutex<BTreeMap<String, ReadGuard>>,
    /// The results for the next report, by volume name.
    pub(super) results: shoal_lock::Mutex<BTreeMap<String, BackupResult>>,
}

/// One step of an operation.
#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) standalone: StandaloneContainers,
    pub(crate) step: VolumeStep,
    pub(crate) operation: VolumeOperation,
    /// Number of bytes processed, which clients display.
    pub(crate) progress: Arc<AtomicU64>,
    pub(super) tls: super::ClientTls,
    pub(super) state: Arc<OperationState>,
}

impl Job {
    pub(crate) fn node(&self) -> &Node {
        self.standalone.node()
    }

    /// Returns the parameters and secrets of a backup or restore for one of the volumes.
    pub(crate) fn parameters(&self, name: &str) -> Result<(&BackupJob, &BackupSecrets), StepError> {
        self.operation.job(name).zip(self.step.secrets(name)).ok_or(StepError::NotAssigned)
    }

    /// Adds a volume's result to the step's report, even if the step fails later.
    pub(crate) fn set_result(&self, name: &str, result: BackupResult) {
        self.state.results.lock().insert(name.to_owned(), result);
    }

    /// Returns the name of the first volume.
    pub(crate) fn volume(&self) -> &str {
        self.step.volumes.keys().next().map_or("", String::as_str)
    }

    /// Runs filesystem work on a blocking thread.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, StepError> + Send + 'static,
    ) -> Result<T, StepError> {
        let job = self.clone();
        shoal_spawn::blocking(move || work(&job)).await?
    }
}

/// Returns the directory of a volume that has no driver options.
pub(super) fn data_dir(node: &Node, name: &str) -> Result<PathBuf, StepError> {
    match node.volumes.find(name)?.options.is_empty() {
        true => Ok(node.volumes.path(name)),
        false => Err(VolumeError::HasOptions(name.to_owned()).into()),
    }
}
