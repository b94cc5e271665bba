//! Executes the instructions of one stage in order.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::try_join_all;
use serde_json::{Map, Value, json};
use shoal_dockerfile::{
    Add, Copy, CopyArgs as Copied, Ignore, Instruction, Kind, Origin, RunConfig, SourceLocation,
    StageState,
};
use shoal_proto::spec::platform::Platform;
use shoal_proto::v1::BuildWarning;

use super::solver::{FileSource, HistoryEntry, Solver, Stage};
use super::stage_rootfs::StageRootfs;
use crate::build::MAIN_CONTEXT;
use crate::build::cache::remote::{CacheRecord, CacheRecords};
use crate::build::copy::chmod::Chmod;
use crate::build::copy::chown;
use crate::build::copy::instruction::{CopyRequest, CopySource, MAX_OPEN_SOURCES, whole_source};
use crate::build::copy::layer::{CopyLayerBuilder, StepOutcome};
use crate::build::copy::link_flag::PendingStep;
use crate::build::copy::plan::{self, CopyOptions};
use crate::build::error::{BuildError, CopyError, at};
use crate::build::progress::StepReporter;
use crate::build::source::context::OpenContext;
use crate::build::source::fetch;
use crate::build::source::git::{self, Repository};
use crate::concurrency::blocking::run_blocking;
use crate::error::ImageError;
use crate::oci::digest::Digest;
use crate::oci::manifest::MAX_LAYERS;
use crate::store::StepResult;
use crate::store::assemble::base_config;

/// How long a cancelled build waits for layer digests in order to cache its completed steps.
const CACHE_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// An opened source of COPY or ADD.
struct OpenSource {
    from: plan::Origin,
    ignore: Arc<Ignore>,
    /// The context, if the source is a build context. Keeps its files alive.
    storage: Option<OpenContext>,
    /// The layers, if the source is an image or a stage.
    layers: Option<StageRootfs>,
}

/// A stage that is being built.
pub(in crate::build) struct StageBuilder<'a> {
    pub(in crate::build) solver: &'a Arc<Solver>,
    pub(in crate::build) number: usize,
    pub(in crate::build) state: StageState,
    pub(in crate::build) files: StageRootfs,
    pub(in crate::build) platform: Platform,
    /// Whether the stage ignores cached results.
    pub(in crate::build) no_cache: bool,
    /// The platform fields of the image config.
    document: Map<String, Value>,
    history: Vec<HistoryEntry>,
    /// The base's ONBUILD instructions, which run before those of the stage.
    triggers: Vec<Instruction>,
    pub(in crate::build) names: StepNamer,
}

/// Generates step names such as `[build 2/5] RUN make`.
#[derive(Clone)]
pub(in crate::build) struct StepNamer {
    stage: String,
    next: usize,
    total: usize,
}

impl StepNamer {
    pub(in crate::build) fn next(&mut self, text: &str) -> String {
        let Self { stage, next, total } = self;
        *next += 1;
        format!("[{stage}{next}/{total}] {text}")
    }
}

/// Returns whether `instruction` is a build step, meaning that it can change the filesystem.
pub(in crate::build) fn is_step(instruction: &Instruction) -> bool {
    matches!(instruction.kind, Kind::Run(_) | Kind::Copy(_) | Kind::Add(_) | Kind::Workdir(_))
}

fn count_steps(instructions: &[Instruction]) -> usize {
    instructions.iter().filter(|instruction| is_step(instruction)).count()
}

/// Returns whether `--no-cache` or `--no-cache-filter` applies to the stage `number`.
fn ignores_cache(solver: &Solver, number: usize) -> bool {
    let stage = &solver.file.stages[number];
    solver.spec.no_cache
        || solver.spec.no_cache_filter.iter().any(|filter| {
            stage.name.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(filter))
                || filter.parse() == Ok(number)
        })
}

/// Resolves the base of the stage `number`. Loading an image or a context is reported as a step.
async fn initial_state(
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
                    let error = BuildError::of_image(location, &error, similar);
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
fn image_bytes(document: &Map<String, Value>, history: &[HistoryEntry]) -> usize {
    let history_bytes: usize = history.iter().map(HistoryEntry::size).sum();
    shoal_dockerfile::json_object_bytes(document) + history_bytes
}

impl<'a> StageBuilder<'a> {
    /// Resolves the stage's base and creates its initial state.
    pub(in crate::build) async fn begin(
        solver: &'a Arc<Solver>,
        number: usize,
    ) -> Result<Self, BuildError> {
        let stage = &solver.file.stages[number];
        let planned = &solver.plan.stages[number];
        let location = &stage.location;
        let platform = match &planned.platform {
            Some(platform) => platform.parse().map_err(at(location))?,
            None => solver.platform.clone(),
        };

        let has_image = matches!(planned.base, Origin::Image(_) | Origin::Context(_));
        let name = match (&stage.name, solver.file.stages.len()) {
            (Some(name), _) => format!("{name} "),
            (None, 1) => String::new(),
            (None, _) => format!("stage-{number} "),
        };
        let total = count_steps(&stage.instructions) + usize::from(has_image);
        let mut names = StepNamer { stage: name, next: 0, total };
        let no_cache = ignores_cache(solver, number);

        let (mut state, files, document, history) =
            initial_state(solver, number, &platform, &mut names).await?;
        // Charge the base to the memory budget. `initial_state` has already charged a base stage.
        if !matches!(planned.base, Origin::Stage(_)) {
            state.count(image_bytes(&document, &history), location)?;
        }

        let triggers = if planned.is_replaced {
            Vec::new()
        } else {
            run_blocking(|| state.take_triggers(stage))?
        };
        names.total += count_steps(&triggers);

        Ok(Self {
            solver,
            number,
            state,
            files,
            platform,
            no_cache,
            document,
            history,
            triggers,
            names,
        })
    }

    /// Executes all instructions in order, except that `--link` steps start early.
    pub(in crate::build) async fn finish(mut self) -> Result<Stage, BuildError> {
        let solver = self.solver;
        let triggers = std::mem::take(&mut self.triggers);
        let from_dockerfile = match solver.plan.stages[self.number].is_replaced {
            true => &[][..],
            false => &solver.file.stages[self.number].instructions[..],
        };
        let all: Vec<&Instruction> = triggers.iter().chain(from_dockerfile).collect();
        let (mut linked_steps, linked_work) = run_blocking(|| self.start_linked_steps(&all));

        let execute = async {
            for (number, instruction) in all.iter().enumerate() {
                self.execute(instruction, linked_steps.remove(&number)).await?;
            }
            Ok::<_, BuildError>(())
        };
        tokio::try_join!(execute, try_join_all(linked_work))?;

        let Self { state, files, document, history, platform, .. } = self;
        Ok(Stage { state, files, document, history, platform })
    }

    /// Returns a copy of this stage with the given state and no layers.
    pub(in crate::build) fn detached(&self, state: StageState) -> Self {
        Self {
            solver: self.solver,
            number: self.number,
            state,
            files: StageRootfs::default(),
            platform: self.platform.clone(),
            no_cache: self.no_cache,
            document: Map::new(),
            history: Vec::new(),
            triggers: Vec::new(),
            names: self.names.clone(),
        }
    }

    /// Applies one instruction to the stage and adds it to the history. `started_early` is the
    /// pending result of a `--link` step.
    async fn execute(
        &mut self,
        instruction: &Instruction,
        started_early: Option<PendingStep>,
    ) -> Result<(), BuildError> {
        run_blocking(|| self.state.apply(instruction))?;
        // Yield so that a long run of metadata instructions cannot starve other tasks or delay
        // cancellation.
        tokio::task::yield_now().await;
        let created_by = instruction.original.clone();
        if !is_step(instruction) {
            self.history.push(HistoryEntry::Built { created_by, created: None, has_layer: false });
            return Ok(());
        }

        let name = self.names.next(&instruction.original);
        let done = match started_early {
            Some(done) => done.await.map_err(|_| BuildError::Stopped)?,
            None => self.step(instruction, name).await?,
        };

        let has_layer = done.layer.is_some();
        if has_layer && self.files.is_full() {
            let message = format!(
                "an image can have at most {MAX_LAYERS} layers; combine steps, or copy the result \
                 into a new stage"
            );
            return Err(instruction.location.error(message).into());
        }

        self.files = self.files.after(&done.id, done.layer);
        // Except for RUN, a step without changes may not be cached, so a timestamp would give every
        // build a different image ID.
        let is_run = matches!(instruction.kind, Kind::Run(_));
        let created = (has_layer || is_run).then_some(done.created);
        self.history.push(HistoryEntry::Built { created_by, created, has_layer });
        Ok(())
    }

    /// Executes a step and reports its progress.
    pub(in crate::build) async fn step(
        &self,
        instruction: &Instruction,
        name: String,
    ) -> Result<StepOutcome, BuildError> {
        let mut step = self.solver.report.step(name);
        let _start_permit = self.solver.admit(self.number, instruction).await?;
        let done = match &instruction.kind {
            Kind::Run(run) => self.run(instruction, run, &mut step).await,
            Kind::Copy(copy) => self.copy(instruction, copy, &mut step).await,
            Kind::Add(add) => self.add(instruction, add, &mut step).await,
            _ => self.create_working_dir(instruction, &mut step).await,
        };
        match &done {
            Ok(done) => step.finish(done.is_cached).await,
            Err(BuildError::Stopped) => {}
            Err(error) => step.fail(&error.reason()).await,
        }
        done
    }

    async fn copy(
        &self,
        instruction: &Instruction,
        copy: &Copy,
        step: &mut StepReporter,
    ) -> Result<StepOutcome, BuildError> {
        let location = &instruction.location;
        let mut paths = Vec::new();
        for text in &copy.files.sources {
            paths.push(text.expand(self.state.scope())?);
        }
        let resolved = match &copy.from {
            None => self.solver.context(MAIN_CONTEXT, &paths, location).await?,
            Some(from) => self.solver.resolve_from(self.number, from, &paths, location).await?,
        };
        let OpenSource { from, ignore, storage, layers } =
            self.open_source(resolved, location).await?;

        let mut sources = Vec::new();
        for path in paths {
            let from = from.clone();
            let ignore = Arc::clone(&ignore);
            let storage = storage.clone();
            sources.push(CopySource { from, ignore, path, unpacks: false, _storage: storage });
        }

        let request = self.copy_request(&copy.files, sources, copy.parents, location).await?;
        self.copy_files(instruction, request, layers, step).await
    }

    async fn add(
        &self,
        instruction: &Instruction,
        add: &Add,
        step: &mut StepReporter,
    ) -> Result<StepOutcome, BuildError> {
        let location = &instruction.location;
        let scope = self.state.scope();
        let checksum = add.checksum.as_ref().map(|text| text.expand(scope)).transpose()?;

        let mut sources = Vec::new();
        let mut fetched = 0;
        for text in &add.files.sources {
            if fetched == MAX_OPEN_SOURCES {
                let message = format!(
                    "ADD supports at most {MAX_OPEN_SOURCES} URLs; split it into several instructions"
                );
                return Err(at(text.location())(message));
            }
            let path = text.expand(scope)?;
            let failed = |error: std::io::Error| text.location().error(format!("{path}: {error}"));

            if let Some(mut repository) = Repository::parse(&path) {
                // Only a deployer's build has a cache scope.
                let is_deployer = !self.solver.spec.cache_scope.is_empty();
                // SSH would authenticate with the keys of the node's root user.
                if is_deployer && !path.starts_with("http") {
                    let reason = "a deployer's build can clone only over HTTP or HTTPS";
                    return Err(failed(std::io::Error::other(reason)).into());
                }
                step.start().await;
                if let Some(commit) = &checksum {
                    repository.commit.clone_from(commit);
                }
                let keep_git = add.keep_git_dir.unwrap_or(false);
                let cloned = self.clone_source(&repository, keep_git).await;
                sources.push(cloned.map_err(failed)?);
                fetched += 1;
                continue;
            }

            if fetch::is_remote(&path) {
                step.start().await;
                let checksum: Option<Digest> = match &checksum {
                    Some(text) => Some(text.parse().map_err(at(location))?),
                    None => None,
                };
                let unpacks = add.unpack.unwrap_or(false);
                let downloaded = self.download_source(&path, checksum.as_ref(), unpacks).await;
                sources.push(downloaded.map_err(failed)?);
                fetched += 1;
                continue;
            }

            if checksum.is_some() {
                let message = "--checksum is only supported for URL and Git sources";
                return Err(at(text.location())(message));
            }
            let resolved =
                self.solver.context(MAIN_CONTEXT, std::slice::from_ref(&path), location).await?;
            let OpenSource { from, ignore, storage, .. } =
                self.open_source(resolved, location).await?;
            let unpacks = add.unpack.unwrap_or(true);
            sources.push(CopySource { from, ignore, path, unpacks, _storage: storage });
        }

        let keeps_parents = false;
        let request = self.copy_request(&add.files, sources, keeps_parents, location).await?;
        self.copy_files(instruction, request, None, step).await
    }

    /// Clones a Git repository as a source of ADD.
    async fn clone_source(
        &self,
        repository: &Repository,
        keep_git: bool,
    ) -> std::io::Result<CopySource> {
        let store = &self.solver.store;
        let ssrf_guard = &self.solver.ssrf_guard;
        let _permit = self.solver.fetches.acquire().await;
        let memory = self.solver.runner.git_memory_limit();
        let cloned = git::clone(store, repository, keep_git, ssrf_guard, &memory).await;
        cloned.map(whole_source)
    }

    /// Downloads a file as a source of ADD.
    async fn download_source(
        &self,
        url: &str,
        checksum: Option<&Digest>,
        unpacks: bool,
    ) -> std::io::Result<CopySource> {
        let store = &self.solver.store;
        let ssrf_guard = &self.solver.ssrf_guard;
        let _permit = self.solver.fetches.acquire().await;
        let (opened, name) = fetch::download(store, url, None, checksum, ssrf_guard).await?;

        // The path is used as a glob. Replace each special character with `?`, which matches it.
        let path = name.replace(['*', '?', '[', '\\'], "?");
        Ok(CopySource { path, unpacks, ..whole_source(opened) })
    }

    /// Creates the WORKDIR directory, owned by the current user.
    async fn create_working_dir(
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

    async fn open_source(
        &self,
        resolved: FileSource,
        location: &SourceLocation,
    ) -> Result<OpenSource, BuildError> {
        match resolved {
            FileSource::Context(context) => {
                let from = context.origin.clone();
                let ignore = Arc::clone(&context.ignore);
                Ok(OpenSource { from, ignore, storage: Some(context), layers: None })
            }
            FileSource::Files(files) => {
                let tree = files.tree(&self.solver.store).map_err(at(location))?;
                let from = plan::Origin { tree, keeps_owners: true, replaces: false };
                Ok(OpenSource { from, ignore: Arc::default(), storage: None, layers: Some(files) })
            }
        }
    }

    /// Expands the destination, options and heredocs of COPY or ADD into a request.
    async fn copy_request(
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
    async fn copy_files(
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
        self.build_layer(instruction, keys, step, move |builder| builder.copy(&request)).await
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
            cache_records: Arc::clone(&self.solver.cache_records),
            imported: Arc::clone(&self.solver.imported),
            inflight: Arc::clone(&self.solver.inflight),
            shared: Arc::clone(&self.solver.shared),
            hashing: Arc::clone(&self.solver.hashing),
            memory_pool: self.solver.runner.copy_memory_pool(),
            operation: Digest::of(operation.as_bytes()),
        }
    }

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
        let work = async move {
            let layer = match layer {
                Some(layer) => Some(layer.diff_id().await?),
                None => None,
            };
            let keys = keys.await?;
            let result = StepResult { id, description, layer, created, about: operation };
            let record = CacheRecord { keys: keys.clone(), result: result.clone() };
            cache_records.lock().push(record);
            store.blocking("the build cache", move |store| store.cache_step(&keys, result)).await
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
        let base = base.map_err(|error| BuildError::of_image(location, &error, None))?;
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
type InitialState = (StageState, StageRootfs, Map<String, Value>, Vec<HistoryEntry>);
