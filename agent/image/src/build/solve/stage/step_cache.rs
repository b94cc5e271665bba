//! Looks up the results of steps in the build cache, and stores new results in the background.

use std::sync::Arc;
use std::time::Duration;

use shoal_dockerfile::Instruction;

use super::StageBuilder;
use crate::build::cache::preview;
use crate::build::cache::remote::{CacheRecord, CacheRecords};
use crate::build::copy::layer::StepOutcome;
use crate::build::error::BuildError;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::store::{StepOrigin, StepResult};

/// How long a cancelled build waits for layer digests in order to cache its completed steps.
const CACHE_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

impl<'a> StageBuilder<'a> {
    /// Looks up a cached step result.
    pub(in crate::build) async fn find_cached(
        &self,
        keys: Vec<Digest>,
    ) -> Result<Option<StepOutcome>, BuildError> {
        let builder = self.layer_builder(keys, "");
        let store = &self.solver.store;
        // The lookup is cheaper than a thread handoff unless a cache write is in progress.
        if !store.is_build_cache_busy() {
            return Ok(builder.find_cached());
        }
        Ok(store.blocking("the build cache", move |_| Ok(builder.find_cached())).await?)
    }

    /// Caches a result in the background once its digest is known. The build waits for this before
    /// it returns.
    pub(in crate::build) fn cache_result(
        &self,
        instruction: &Instruction,
        operation: Digest,
        done: &StepOutcome,
        keys: impl Future<Output = Result<Vec<Digest>, ImageError>> + Send + 'static,
    ) {
        let cache_records = Arc::clone(&self.solver.cache_records);
        self.cache_result_as(instruction.original.clone(), cache_records, operation, done, keys);
    }

    /// Caches a result in the background under a custom description, and adds its record to
    /// `cache_records`.
    pub(in crate::build) fn cache_result_as(
        &self,
        description: String,
        cache_records: CacheRecords,
        operation: Digest,
        done: &StepOutcome,
        keys: impl Future<Output = Result<Vec<Digest>, ImageError>> + Send + 'static,
    ) {
        let store = Arc::clone(&self.solver.store);
        let StepOutcome { id, layer, created, .. } = done.clone();
        let spec = &self.solver.spec;
        let is_shareable = done.is_shareable && preview::scope(spec).is_none();
        let origin = StepOrigin { scope: spec.cache_scope.clone(), is_shareable };

        let work = async move {
            let layer = match layer {
                Some(layer) => Some(layer.diff_id().await?),
                None => None,
            };
            let keys = keys.await?;
            let result = StepResult { id, description, layer, created, about: operation };
            let record = CacheRecord { keys: keys.clone(), result: result.clone() };
            cache_records.lock().push(record);
            store
                .blocking("the build cache", move |store| store.cache_step(&keys, result, origin))
                .await
        };

        let mut alive = self.solver.alive.clone();
        // Nothing is sent on this channel. It closes when the build ends.
        let deadline = async move {
            while alive.changed().await.is_ok() {}
            tokio::time::sleep(CACHE_WRITE_TIMEOUT).await;
        };
        let task = shoal_spawn::task(async move {
            tokio::select! {
                done = work => {
                    if let Err(error) = done {
                        tracing::warn!(%error, "cannot cache build step result");
                    }
                }
                () = deadline => {}
            }
        });
        self.solver.cache_writes.lock().push(task);
    }
}
