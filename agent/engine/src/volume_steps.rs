//! Runs this node's steps of volume operations, and serves volume data to peers and clients.
//!
//! The managers own the state of an operation. A step starts when it appears in the assignments and
//! is canceled when it disappears. New copies are written to a staging directory, which no
//! container can mount, until the managers have committed them.

mod archive;
mod browse;
mod capture;
mod chunks;
mod convert;
mod copy;
mod data;
mod error;
mod job;
mod record;
mod restore;
mod run;
mod save;
mod source;
mod target;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_lock::Mutex;
use shoal_proto::NodeId;
use shoal_proto::v1::VolumeStep;
use shoal_rpc::limit::quota::Quota;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::ClientTlsConfig;

pub(crate) use chunks::Chunks;
pub(crate) use error::StepError;
pub(crate) use job::Job;
use job::OperationState;

use crate::node::Node;
use crate::standalone::StandaloneContainers;
use crate::wal_backup::WalBackups;

/// How long a request waits for its operation, of which the caller may have learned first.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of volumes that peers read concurrently. Each read occupies a thread.
const MAX_READS: usize = 32;
/// One peer's share of [`MAX_READS`].
const MAX_READS_PER_NODE: usize = 8;

/// Returns the current settings for connections to other nodes, or `None` without a certificate.
pub type ClientTls = Arc<dyn Fn() -> Option<ClientTlsConfig> + Send + Sync>;

/// The volume operations in which this node takes part. Clones share their state.
#[derive(Clone)]
pub struct VolumeSteps {
    standalone: StandaloneContainers,
    tls: ClientTls,
    /// State by operation ID.
    states: Arc<Mutex<BTreeMap<String, Arc<OperationState>>>>,
    reads: Quota<NodeId>,
    pub(crate) wal_backups: WalBackups,
}

impl VolumeSteps {
    /// Starts deleting the previous run's leftovers. No step runs before [`Self::spawn`].
    pub fn new(standalone: StandaloneContainers, tls: ClientTls) -> Self {
        crate::helper::scratch::remove_leftovers(&standalone.node().data_dir);
        let reads = Quota::new(MAX_READS, MAX_READS_PER_NODE);
        Self { standalone, tls, states: Arc::default(), reads, wal_backups: WalBackups::default() }
    }

    pub(crate) fn node(&self) -> &Node {
        self.standalone.node()
    }

    fn job(&self, step: VolumeStep) -> Job {
        let operation = step.operation.clone().unwrap_or_default();
        let state = Arc::clone(self.states.lock().entry(operation.id.clone()).or_default());
        Job {
            standalone: self.standalone.clone(),
            tls: Arc::clone(&self.tls),
            progress: Arc::clone(&state.progress),
            step,
            operation,
            state,
        }
    }

    /// Starts the tasks that start and cancel steps and continuous backups as the assignments change.
    pub fn spawn(self) {
        shoal_spawn::task(self.wal_backups.clone().run(self.node().clone()));
        shoal_spawn::task(self.run());
    }

    async fn run(self) {
        let node_id = self.node().id.to_string();
        let mut assigned = self.node().volume_steps.subscribe();
        assigned.mark_changed();
        let _cleanup =
            AbortOnDropHandle::new(shoal_spawn::task(run::clean_up(self.node().clone())));
        let mut running = BTreeMap::new();
        while assigned.changed().await.is_ok() {
            let steps = assigned.borrow_and_update().clone().unwrap_or_default();
            self.states.lock().retain(|id, _| steps.contains_key(id));

            // Steps that remain in `previous` are no longer assigned. Dropping them cancels them.
            let mut previous = std::mem::take(&mut running);
            let jobs = steps.into_values().map(|step| self.job(step));
            for job in jobs.filter(|job| job.operation.acting_node() == Some(&node_id)) {
                let key = (job.operation.id.clone(), job.operation.phase);
                let start = || AbortOnDropHandle::new(shoal_spawn::task(run::run(job)));
                let task = previous.remove(&key).unwrap_or_else(start);
                running.insert(key, task);
            }
        }
    }

    /// Returns the number of bytes that the operation has processed on this node.
    pub(crate) fn progress(&self, id: &str) -> u64 {
        self.states.lock().get(id).map_or(0, |state| state.progress.load(Ordering::Relaxed))
    }

    /// Waits until the operation is assigned to this node.
    async fn assigned_job(&self, id: &str) -> Result<Job, StepError> {
        id.parse::<shoal_proto::VolumeId>().map_err(|_| StepError::NotAssigned)?;
        let mut assigned = self.node().volume_steps.subscribe();
        let wait = async {
            let steps = assigned.wait_for(|steps| steps.iter().any(|all| all.contains_key(id)));
            steps.await.ok()?.as_ref()?.get(id).cloned()
        };
        let step = tokio::time::timeout(ASSIGNMENT_TIMEOUT, wait).await.ok().flatten();
        Ok(self.job(step.ok_or(StepError::NotAssigned)?))
    }
}
