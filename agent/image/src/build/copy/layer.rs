//! Builds a COPY, ADD or WORKDIR layer or finds it in the cache. Everything from planning to
//! storing runs on one blocking thread.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use serde_json::json;
use shoal_files::SafeDir;
use tokio::sync::Semaphore;

use super::chown;
use super::instruction::CopyRequest;
use super::memory_pool::{CopyMemoryPool, PoolShare};
use super::plan::CopyPlan;
use super::write::PreviousLayer;
use crate::build::SharedState;
use crate::build::cache::remote::{CacheRecord, CacheRecords, ImportedCache};
use crate::build::cache::step_dedup::{BuildInflightSteps, wait};
use crate::build::error::CopyError;
use crate::build::solve::stage_rootfs::{Layer, StageRootfs};
use crate::build::source::context::OpenContext;
use crate::concurrency::cancel::CancelToken;
use crate::oci::digest::Digest;
use crate::store::{Inner, StepResult};

/// Maximum number of files that a layer shares with its previous version through hard links.
const MAX_SHARED_FILES: usize = 100_000;

/// The outcome of a build step.
#[derive(Clone)]
pub(in crate::build) struct StepOutcome {
    /// The identity of the result, from which the keys of later steps derive.
    pub(in crate::build) id: Digest,
    /// The new layer, or `None` if the step changed nothing.
    pub(in crate::build) layer: Option<Arc<Layer>>,
    pub(in crate::build) created: SystemTime,
    /// Whether the result came from the cache or from an identical concurrent step.
    pub(in crate::build) is_cached: bool,
    /// Whether the result is already recorded in the build cache.
    pub(in crate::build) is_recorded: bool,
    /// Whether the step has run here with nothing that a preview lacks.
    pub(in crate::build) is_shareable: bool,
}

/// Builds the layer for one COPY, ADD or WORKDIR step.
#[derive(Clone)]
pub(in crate::build) struct CopyLayerBuilder {
    pub(in crate::build) store: Arc<Inner>,
    pub(in crate::build) stop: CancelToken,
    /// `SOURCE_DATE_EPOCH`, in seconds since the Unix epoch.
    pub(in crate::build) epoch: Option<i64>,
    pub(in crate::build) created: SystemTime,
    /// Whether cached results are ignored.
    pub(in crate::build) no_cache: bool,
    /// The lineage of the files that the step builds on.
    pub(in crate::build) parent: Option<Digest>,
    /// Whether a cached layer must also have the current modification times of its sources.
    pub(in crate::build) needs_current_times: bool,
    /// The cache keys of the step.
    pub(in crate::build) keys: Vec<Digest>,
    /// The cache scope of a preview. Other builds share their layers across all scopes.
    pub(in crate::build) preview_scope: Option<String>,
    pub(in crate::build) cache_records: CacheRecords,
    /// Results imported with `--cache-from`.
    pub(in crate::build) imported: Arc<ImportedCache>,
    pub(in crate::build) inflight: Arc<BuildInflightSteps>,
    pub(in crate::build) shared: Arc<SharedState>,
    pub(in crate::build) hashing: Arc<Semaphore>,
    pub(in crate::build) memory_pool: Option<Arc<CopyMemoryPool>>,
    /// The digest of the instruction, independent of its inputs.
    pub(in crate::build) operation: Digest,
}

impl CopyLayerBuilder {
    /// Looks up the step's keys in the local and imported caches.
    pub(in crate::build) fn find_cached(&self) -> Option<StepOutcome> {
        if self.no_cache || self.keys.is_empty() {
            return None;
        }
        let result = self.store.find_step(&self.keys);
        let result = result.or_else(|| self.imported.find(&self.keys))?;
        let found = self.reuse(result.clone())?;
        self.cache_records.lock().push(CacheRecord { keys: self.keys.clone(), result });
        Some(StepOutcome { is_recorded: true, ..found })
    }

    /// Looks up a shareable result under the `keys` of other scopes. The caller must record it.
    pub(in crate::build) fn find_shareable(&self, keys: &[Digest]) -> Option<StepOutcome> {
        self.reuse(self.store.find_shareable_step(keys)?)
    }

    /// Leases the layer of a cached result.
    fn reuse(&self, result: StepResult) -> Option<StepOutcome> {
        let StepResult { id, layer, created, .. } = result;
        let layer = match layer {
            // The layer may just have been garbage collected.
            Some(layer) => Some(Layer::existing(&self.store, &layer)?),
            None => None,
        };
        Some(StepOutcome {
            id,
            layer,
            created,
            is_cached: true,
            is_recorded: false,
            is_shareable: false,
        })
    }

    /// Builds the layer for COPY or ADD. Archives are keyed by their contents after extraction to a
    /// private directory.
    pub(in crate::build) fn copy(
        mut self,
        request: &CopyRequest,
    ) -> Result<(StepOutcome, Self), CopyError> {
        if request.image.is_none() {
            self.parent = None;
        }
        let share = PoolShare::new(self.memory_pool.clone());
        let planned = request.plan(&self.store, &self.stop, share)?;
        self.build_layer(planned.plan, planned.extracted)
    }

    /// Builds a layer that creates the directory `path`, owned by the image's user `user`.
    pub(in crate::build) fn create_dir(
        self,
        image: &StageRootfs,
        path: &Path,
        user: &str,
        now: i64,
    ) -> Result<(StepOutcome, Self), CopyError> {
        let tree = image.tree(&self.store)?;
        let resolved = tree.root().and_then(|root| root.resolve(path, &tree, true));
        // If the directory exists, the user does not have to exist yet.
        let exists = resolved.is_ok_and(|resolved| resolved.dir.is_some());
        let owner = if user.is_empty() || exists {
            None
        } else {
            Some(chown::resolve(user, &tree).map_err(CopyError::at(path))?.ids)
        };

        let share = PoolShare::new(self.memory_pool.clone());
        let mut plan = CopyPlan::new(Some(tree), self.stop.clone(), share, now)?;
        plan.create_dir(path, owner)?;
        self.build_layer(plan, Vec::new())
    }

    /// Reuses the result of an identical concurrent or cached step, or else writes the planned
    /// layer.
    fn build_layer(
        mut self,
        plan: CopyPlan,
        extracted: Vec<OpenContext>,
    ) -> Result<(StepOutcome, Self), CopyError> {
        if !plan.has_changes() {
            return Ok((self.outcome(self.operation.clone(), None), self));
        }

        let files = plan.key(&self.shared.hashes)?;
        let id = json!({"parent": self.parent, "files": files, "epoch": self.epoch});
        let id = Digest::of(id.to_string().as_bytes());
        let shared_key = match self.needs_current_times {
            true => Digest::of(json!([id, plan.times_key()]).to_string().as_bytes()),
            false => id.clone(),
        };
        let key = match &self.preview_scope {
            Some(scope) => Digest::of(format!("{scope}{shared_key}").as_bytes()),
            None => shared_key.clone(),
        };
        self.keys.push(key.clone());

        let entry = self.inflight.entry(key, self.no_cache, &self.shared.inflight_steps);
        let mut shared_outcome = wait(&entry, &self.stop).map_err(|_| CopyError::Stopped)?;
        if let Some(done) = shared_outcome.clone() {
            return Ok((StepOutcome { is_cached: true, ..done }, self));
        }
        if let Some(done) = self.find_cached() {
            return Ok((done, self));
        }
        // The keys of later steps cover the layer's digest, and so its modification times.
        let may_read_others = self.preview_scope.is_some() && !self.no_cache;
        if may_read_others && let Some(done) = self.find_shareable(&[shared_key]) {
            return Ok((done, self));
        }

        let staging = self.store.content.staging()?;
        let root = staging.path().join("fs");
        let layer =
            self.store.last_layer(&self.operation).and_then(|path| SafeDir::from_path(&path).ok());
        let previous =
            PreviousLayer { layer, hashes: &self.shared.hashes, max_links: MAX_SHARED_FILES };
        plan.write(&root, self.epoch, Some(&previous))?;
        // The plan has read its files from the extracted archives.
        drop(extracted);

        let (name, lease) = self.store.adopt_layer(&root)?;
        let layer = Layer::pending(&self.store, name, lease, Arc::clone(&self.hashing));
        let done = self.outcome(id, Some(layer));
        *shared_outcome = Some(done.clone());
        Ok((done, self))
    }

    fn outcome(&self, id: Digest, layer: Option<Arc<Layer>>) -> StepOutcome {
        StepOutcome {
            id,
            layer,
            created: self.created,
            is_cached: false,
            is_recorded: false,
            is_shareable: true,
        }
    }
}
