//! Computes the keys under which a RUN instruction is cached and deduplicated.

use std::fmt::Write as _;
use std::sync::Arc;

use serde_json::{Value, json};
use shoal_dockerfile::{Instruction, Process, Run};

use super::NetworkMode;
use super::inputs::Inputs;
use crate::build::cache::step_dedup::InflightStep;
use crate::build::copy::layer::StepOutcome;
use crate::build::solve::builtin_args;
use crate::build::solve::stage::StageBuilder;
use crate::build::solve::stage_rootfs::StageRootfs;
use crate::error::ImageError;
use crate::oci::digest::{Algorithm, Digest, Hasher};

/// Identifies the command `description` in a cache scope, regardless of its input files.
pub(super) fn operation_digest(scope: &str, description: &Value) -> Digest {
    Digest::of(format!("{scope}{description}").as_bytes())
}

/// Computes a command's cache key from its operation digest, rootfs and mounted files.
pub(super) async fn cache_key(
    operation: Digest,
    image: StageRootfs,
    inputs: Vec<StageRootfs>,
) -> Result<Vec<Digest>, ImageError> {
    let mut hasher = Hasher::new(Algorithm::Sha256);
    hasher.update(operation.as_str().as_bytes());
    for files in std::iter::once(image).chain(inputs) {
        // Spaces and newlines are unambiguous separators, because digests contain neither.
        hasher.update(b"\n");
        for part in files.key().await? {
            hasher.update(b" ");
            hasher.update(part.as_str().as_bytes());
        }
    }
    Ok(vec![hasher.finish()])
}

impl StageBuilder<'_> {
    /// Describes everything that affects the command's result, except for the contents of files.
    pub(super) fn describe_operation(
        &self,
        instruction: &Instruction,
        run: &Run,
        process: &Process,
        inputs: &Inputs,
        network: &NetworkMode,
    ) -> Value {
        let scope = self.state.scope();
        let script = process.script.as_ref().map(|script| &script.content);
        json!({
            "args": process.args, "script": script,
            "env": scope.used(instruction), "in": self.state.working_dir(), "as": self.user(),
            "mounts": inputs.key_parts, "network": format!("{network:?}"), "insecure": run.insecure,
            "hosts": self.solver.spec.extra_hosts, "platform": self.platform.to_string(),
            "epoch": self.solver.spec.source_date_epoch,
            "hostname": builtin_args::hostname(&self.solver.spec),
        })
    }

    /// Looks up the result that a readable cache scope has for the command `description`.
    pub(super) async fn find_in_readable_scopes(
        &self,
        description: &Value,
        inputs: &[StageRootfs],
    ) -> Result<Option<StepOutcome>, ImageError> {
        let store = &self.solver.store;
        let mut keys = Vec::new();
        for scope in &self.solver.spec.readable_cache_scopes {
            let operation = operation_digest(scope, description);
            // A key waits for pending layer digests, so it is only computed if a hit is possible.
            if store.knows_step(&operation) {
                keys.extend(cache_key(operation, self.files.clone(), inputs.to_vec()).await?);
            }
        }
        if keys.is_empty() {
            return Ok(None);
        }

        let builder = self.layer_builder(Vec::new(), "");
        store.blocking("the build cache", move |_| Ok(builder.find_shareable(&keys))).await
    }

    /// Returns the dedup entry for this command and its inputs, shared across builds. Layers are
    /// identified by directory because their digests may still be pending.
    pub(super) fn dedup_entry(
        &self,
        operation: &Digest,
        inputs: &[StageRootfs],
    ) -> Result<Arc<InflightStep>, ImageError> {
        let store = &self.solver.store;
        let mut key = operation.to_string();
        for files in std::iter::once(&self.files).chain(inputs) {
            let _ = write!(key, " {:?} {:?}", files.lineage(), files.dirs(store)?);
        }
        let inflight = &self.solver.shared.inflight_steps;
        Ok(self.solver.inflight.entry(Digest::of(key.as_bytes()), self.no_cache, inflight))
    }

    /// Returns whether this operation has been cached for any inputs.
    pub(super) fn knows_step(&self, operation: &Digest) -> bool {
        self.solver.store.knows_step(operation) || self.solver.imported.knows_step(operation)
    }
}
