//! Builds the layers of the steps that run no command: COPY, ADD and WORKDIR.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use shoal_dockerfile::{CopyArgs as Copied, Instruction, SourceLocation};
use shoal_proto::v1::BuildWarning;

use super::StageBuilder;
use crate::build::cache::preview;
use crate::build::copy::chmod::Chmod;
use crate::build::copy::chown;
use crate::build::copy::instruction::{CopyRequest, CopySource};
use crate::build::copy::layer::{CopyLayerBuilder, StepOutcome};
use crate::build::copy::plan::CopyOptions;
use crate::build::error::{BuildError, CopyError, at};
use crate::build::progress::StepReporter;
use crate::build::solve::builtin_args::uses_inline_cache;
use crate::build::solve::solver::Solver;
use crate::build::solve::stage_rootfs::StageRootfs;
use crate::oci::digest::Digest;

impl<'a> StageBuilder<'a> {
    /// Creates the WORKDIR directory, owned by the current user.
    pub(super) async fn create_working_dir(
        &self,
        instruction: &Instruction,
        step: &mut StepReporter,
    ) -> Result<StepOutcome, BuildError> {
        let path = self.state.working_dir().to_owned();
        let user = self.state.config().get("User").and_then(Value::as_str).unwrap_or_default();
        let user = user.to_owned();
        let files = self.files.clone();
        let now = self.default_mtime();
        let work = move |builder: CopyLayerBuilder| {
            builder.create_dir(&files, Path::new(&path), &user, now)
        };
        self.build_layer(instruction, Vec::new(), step, work).await
    }

    /// Expands the destination, options and heredocs of COPY or ADD into a request.
    pub(super) async fn copy_request(
        &self,
        files: &Copied,
        sources: Vec<CopySource>,
        parents: bool,
        location: &SourceLocation,
    ) -> Result<CopyRequest, BuildError> {
        let scope = self.state.scope();
        let written = files.destination.expand(scope)?;
        // As in BuildKit, `..` is removed before symlinks are followed.
        let mut destination = shoal_dockerfile::join_path(self.state.working_dir(), &written);
        let names_directory = matches!(written.rsplit('/').next(), Some("" | "." | ".."));
        if names_directory && destination != "/" {
            destination.push('/');
        }

        let tree = self.files.tree(&self.solver.store).map_err(at(location))?;
        let owner = match &files.chown {
            None => None,
            Some(text) => {
                let found = chown::resolve(&text.expand(scope)?, &tree);
                let found = found.map_err(at(text.location()))?;
                for message in found.warnings {
                    let warning = BuildWarning { message, ..BuildWarning::default() };
                    self.solver.report.warn(warning).await;
                }
                Some(found.ids)
            }
        };

        let chmod = match &files.chmod {
            None => None,
            Some(text) => Some(text.expand(scope)?.parse::<Chmod>().map_err(at(text.location()))?),
        };

        let texts =
            files.heredocs.iter().map(|heredoc| Ok((heredoc.name.clone(), heredoc.expand(scope)?)));
        Ok(CopyRequest {
            image: (!files.link).then_some(tree),
            sources,
            heredocs: texts.collect::<Result<_, BuildError>>()?,
            destination,
            options: CopyOptions { owner, chmod },
            exclude: Arc::new(files.exclude.clone()),
            parents,
            now: self.default_mtime(),
        })
    }

    /// Executes COPY or ADD. `source_layers` is set when copying from an image or a stage.
    pub(super) async fn copy_files(
        &self,
        instruction: &Instruction,
        request: CopyRequest,
        source_layers: Option<StageRootfs>,
        step: &mut StepReporter,
    ) -> Result<StepOutcome, BuildError> {
        // Keep the source layers leased in case their image is removed.
        let _source_lease = source_layers.clone();

        // If the source and destination digests are known, the cache can be checked without reading
        // any files.
        let mut keys = Vec::new();
        let image =
            if request.image.is_none() { StageRootfs::default() } else { self.files.clone() };
        if let Some(source_layers) = source_layers.filter(StageRootfs::is_hashed)
            && image.is_hashed()
        {
            let (from, to) = (source_layers.diff_ids().await?, image.key().await?);
            let paths: Vec<&String> = request.sources.iter().map(|source| &source.path).collect();
            let key = json!({
                "from": from, "to": to, "paths": paths, "at": request.destination, "texts": request.heredocs,
                "manner": format!("{:?} {:?} {}", request.options, request.exclude, request.parents),
                "epoch": self.solver.spec.source_date_epoch,
            });
            keys.push(Digest::of(format!("{}{key}", self.solver.spec.cache_scope).as_bytes()));
        }

        if let Some(found) = self.find_cached(keys.clone()).await? {
            return Ok(found);
        }

        // Another build of the batch may already have read the same files for the same step.
        let Solver { inflight, shared, .. } = &**self.solver;
        let key = self.batch_key(instruction, &request, &image);
        let entry = key.map(|key| inflight.entry(key, self.no_cache, &shared.inflight_steps));
        let entry = entry.unwrap_or_default();
        let mut outcome = entry.lock().await;
        if let Some(done) = outcome.clone() {
            return Ok(StepOutcome { is_cached: true, ..done });
        }

        let work = move |builder: CopyLayerBuilder| builder.copy(&request);
        let done = self.build_layer(instruction, keys, step, work).await?;
        *outcome = Some(done.clone());
        Ok(done)
    }

    /// Identifies a copy from local contexts onto `image` within a batch of builds, without reading
    /// any file. Returns `None` if the build must do the copy itself.
    fn batch_key(
        &self,
        instruction: &Instruction,
        request: &CopyRequest,
        image: &StageRootfs,
    ) -> Option<Digest> {
        let spec = &self.solver.spec;
        // An exported cache needs the key of the files' contents.
        let exports_cache = !spec.cache_to.is_empty() || uses_inline_cache(spec);
        if request.sources.is_empty() || exports_cache {
            return None;
        }

        let mut sources = Vec::new();
        for source in &request.sources {
            let context = source.storage.as_ref()?.batch_key.as_ref()?;
            sources.push(json!([context, source.path, source.unpacks]));
        }
        let key = json!({
            "sources": sources,
            "instruction": instruction.original,
            "to": [image.lineage(), image.names()],
            "at": request.destination,
            "texts": request.heredocs,
            "manner": format!("{:?} {:?}", request.options, request.exclude),
            "epoch": spec.source_date_epoch,
            "caches": [spec.cache_scope, spec.cache_from],
        });
        Some(Digest::of(key.to_string().as_bytes()))
    }

    /// Creates a layer builder for a step with the cache `keys`. `operation` is the text that
    /// identifies the step regardless of its inputs.
    pub(in crate::build) fn layer_builder(
        &self,
        keys: Vec<Digest>,
        operation: &str,
    ) -> CopyLayerBuilder {
        CopyLayerBuilder {
            store: Arc::clone(&self.solver.store),
            stop: self.solver.stop.clone(),
            epoch: self.solver.spec.source_date_epoch,
            created: self.created(),
            no_cache: self.no_cache,
            parent: self.files.lineage().cloned(),
            needs_current_times: false,
            keys,
            preview_scope: preview::scope(&self.solver.spec).map(str::to_owned),
            cache_records: Arc::clone(&self.solver.cache_records),
            imported: Arc::clone(&self.solver.imported),
            inflight: Arc::clone(&self.solver.inflight),
            shared: Arc::clone(&self.solver.shared),
            hashing: Arc::clone(&self.solver.hashing),
            memory_pool: self.solver.runner.copy_memory_pool(),
            operation: Digest::of(operation.as_bytes()),
        }
    }

    /// Builds a layer on a blocking thread and caches the result.
    async fn build_layer(
        &self,
        instruction: &Instruction,
        keys: Vec<Digest>,
        step: &mut StepReporter,
        work: impl FnOnce(CopyLayerBuilder) -> Result<(StepOutcome, CopyLayerBuilder), CopyError>
        + Send
        + 'static,
    ) -> Result<StepOutcome, BuildError> {
        step.start().await;
        let _permit = self.solver.work_permits.acquire().await;
        let builder = self.layer_builder(keys, &instruction.original);
        let built = self.solver.store.spawn(move |_| work(builder)).await;
        let built = built.map_err(|_| BuildError::Stopped)?;
        let (done, builder) =
            built.map_err(|error| BuildError::of_copy(&instruction.location, &error))?;
        if done.layer.is_some() && !done.is_recorded {
            let operation = builder.operation;
            let keys = builder.keys;
            let keys = async move { Ok(keys) };
            self.cache_result(instruction, operation, &done, keys);
        }
        Ok(done)
    }

    /// Returns the creation time for new layers: `SOURCE_DATE_EPOCH` if set, otherwise the current
    /// time.
    pub(in crate::build) fn created(&self) -> SystemTime {
        match self.solver.spec.source_date_epoch.map(u64::try_from) {
            Some(Ok(epoch)) => UNIX_EPOCH + Duration::from_secs(epoch),
            _ => SystemTime::now(),
        }
    }

    /// Returns the mtime for files that have none, in seconds since the Unix epoch:
    /// `SOURCE_DATE_EPOCH` if set, otherwise the start of the build.
    fn default_mtime(&self) -> i64 {
        let now = self.solver.spec.source_date_epoch.map_or(self.solver.now, |_| self.created());
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        i64::try_from(now).unwrap_or(0)
    }
}
