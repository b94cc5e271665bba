//! Resolves the base of a stage: scratch, another stage, an image or a named context.

use std::sync::Arc;

use serde_json::{Map, Value};
use shoal_dockerfile::{Origin, RunConfig, SourceLocation, StageState};
use shoal_proto::spec::platform::Platform;

use super::StepNamer;
use crate::build::cache::preview;
use crate::build::copy::instruction::CopyRequest;
use crate::build::copy::layer::CopyLayerBuilder;
use crate::build::error::BuildError;
use crate::build::solve::solver::{FileSource, HistoryEntry, Solver};
use crate::build::solve::stage_rootfs::StageRootfs;
use crate::oci::digest::Digest;
use crate::store::assemble::base_config;

/// Resolves the base of the stage `number`. Loading an image or a context is reported as a step.
pub(super) async fn initial_state(
    solver: &Arc<Solver>,
    number: usize,
    platform: &Platform,
    names: &mut StepNamer,
) -> Result<InitialState, BuildError> {
    let stage = &solver.file.stages[number];
    let location = &stage.location;
    let globals = &solver.plan.globals;

    let initial: InitialState = match &solver.plan.stages[number].base {
        Origin::Scratch => {
            let state = StageState::new(globals, RunConfig::new());
            (state, StageRootfs::default(), base_config(platform), Vec::new())
        }
        Origin::Stage(base) => {
            let base = solver.wait_for_stage(*base).await?;
            base.state.reserve(image_bytes(&base.document, &base.history), location)?;
            let state = base.state.inherit(stage)?;
            (state, base.files.clone(), base.document.clone(), base.history.clone())
        }
        Origin::Image(name) => {
            let mut step = solver.report.step(names.next(&stage.original));
            step.start().await;
            let image = solver.load_image(name, platform, step.pull_progress()).await;
            let base = match image {
                Ok(base) => base,
                Err(error) => {
                    let similar = solver.plan.similar_stage(name);
                    let error = BuildError::of_pull(location, name, &error, similar);
                    step.fail(&error.reason()).await;
                    return Err(error);
                }
            };

            step.finish(false).await;
            (StageState::new(globals, base.config), base.files, base.document, base.history)
        }
        Origin::Context(name) => {
            let step = solver.report.step(names.next(&stage.original));
            let begun = begin_with_context(solver, name, platform, location).await;
            match begun {
                Ok(begun) => {
                    step.finish(false).await;
                    begun
                }
                Err(error) => {
                    step.fail(&error.reason()).await;
                    return Err(error);
                }
            }
        }
    };
    Ok(initial)
}

/// Estimates the memory of the parts of an image config that [`StageState`] does not hold.
pub(super) fn image_bytes(document: &Map<String, Value>, history: &[HistoryEntry]) -> usize {
    let history_bytes: usize = history.iter().map(HistoryEntry::size).sum();
    shoal_dockerfile::json_object_bytes(document) + history_bytes
}

/// Creates a stage base from a named context: either an image, or a directory that is copied into a
/// layer.
async fn begin_with_context(
    solver: &Arc<Solver>,
    name: &str,
    platform: &Platform,
    location: &SourceLocation,
) -> Result<InitialState, BuildError> {
    let globals = &solver.plan.globals;
    if let Some(image) = solver.images.get(name) {
        let base = solver.load_image(image, platform, |_| {}).await;
        let base = base.map_err(|error| BuildError::of_pull(location, image, &error, None))?;
        let state = StageState::new(globals, base.config);
        return Ok((state, base.files, base.document, base.history));
    }

    let FileSource::Context(context) = solver.context(name, &[String::new()], location).await?
    else {
        return Err(BuildError::Stopped);
    };

    let store = Arc::clone(&solver.store);
    let stop = solver.stop.clone();
    let request = CopyRequest::whole_context(context, solver.now);
    let builder = CopyLayerBuilder {
        store,
        stop,
        epoch: solver.spec.source_date_epoch,
        created: solver.now,
        no_cache: false,
        parent: None,
        needs_current_times: true,
        keys: Vec::new(),
        preview_scope: preview::scope(&solver.spec).map(str::to_owned),
        cache_records: Arc::clone(&solver.cache_records),
        imported: Arc::clone(&solver.imported),
        inflight: Arc::clone(&solver.inflight),
        shared: Arc::clone(&solver.shared),
        hashing: Arc::clone(&solver.hashing),
        memory_pool: solver.runner.copy_memory_pool(),
        operation: Digest::of(name.as_bytes()),
    };

    let _permit = solver.work_permits.acquire().await;
    let built = solver.store.spawn(move |_| builder.copy(&request)).await;
    let built = built.map_err(|_| BuildError::Stopped)?;
    let (done, _) = built.map_err(|error| BuildError::of_copy(location, &error))?;

    let has_layer = done.layer.is_some();
    let files = StageRootfs::default().after(&done.id, done.layer);
    let state = StageState::new(globals, RunConfig::new());
    let created_by = format!("FROM {name}");
    let entry =
        HistoryEntry::Built { created_by, created: has_layer.then_some(done.created), has_layer };
    Ok((state, files, base_config(platform), vec![entry]))
}

/// The state, filesystem, platform fields and history that a stage starts with.
pub(super) type InitialState = (StageState, StageRootfs, Map<String, Value>, Vec<HistoryEntry>);
